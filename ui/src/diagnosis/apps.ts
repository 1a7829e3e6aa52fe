/** Diagnoses an App from the reason codes of its conditions, and from its last run. Its pods are diagnosed like any others. */
import { APPS, apiVersion } from "../api/resources";
import type { AppObject } from "../releases/types";
import { type Finding, referenceTo, toSentence } from "./finding";
import { findCondition } from "./objects";

/** The reasons of the Ready condition that no pod reveals. */
const BLOCKERS: Record<string, Pick<Finding, "title" | "advice">> = {
  Rejected: { title: "Object rejected", advice: "Change the settings, or the quota or policy that rejects them." },
  InvalidSettings: { title: "Invalid settings", advice: "Change the settings to suit the image." },
  NameConflict: { title: "Name conflict", advice: "Delete the other object, or deploy under a different name." },
};

/** Returns an App's findings. A failed release is a problem only if no other release is serving. */
export function diagnoseApp(app: AppObject): Finding[] {
  const { conditions, release, servingRelease, type, lastRun, hosts = [] } = app.status ?? {};
  const object = referenceTo(apiVersion(APPS), APPS.kind, app);
  const findings: Finding[] = [];

  const failure = findCondition(conditions, "Released", "False");
  const notReady = findCondition(conditions, "Ready", "False");
  const blocker = BLOCKERS[notReady?.reason ?? ""];
  if (failure && !servingRelease) {
    findings.push({
      severity: "error",
      title: release ? `Release ${release} failed` : "Failed to create a release",
      cause: toSentence(failure.message ?? ""),
      advice: "Fix the code or the settings, then deploy again.",
      object,
      field: "spec",
    });
  } else if (blocker && notReady?.reason !== failure?.reason) {
    findings.push({ severity: "error", ...blocker, cause: toSentence(notReady?.message ?? ""), object, field: "spec" });
  }

  // A sandbox runs the code of its clients, whose failures are no problem of the application.
  if (type === "Job" && lastRun?.result === "Failed" && !app.spec?.sandbox) {
    findings.push({
      severity: "error",
      title: `Run ${lastRun.job} failed`,
      cause: toSentence(lastRun.message ?? "the last run of the job failed"),
      advice: "Check the run's output, then fix the job or its input.",
      object,
      field: "spec",
    });
  }

  for (const host of hosts) {
    const unrouted = findCondition(host.conditions, "Routed", "False");
    if (unrouted?.reason !== "HostConflict") continue;
    findings.push({
      severity: "warning",
      title: `Host ${host.name} is in use`,
      cause: toSentence(unrouted.message ?? ""),
      advice: "Use a different host, or remove it from the other application.",
      object,
      field: app.spec?.hosts ? "spec.hosts" : "spec",
    });
  }
  return findings;
}
