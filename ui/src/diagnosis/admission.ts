/** Diagnoses admission errors that prevent a workload from creating pods. */
import { containerPath, type Finding, type PodSpecOrigin, podSpecFinding, toSentence } from "./finding";
import { largestRequirement } from "./quantity";

/** Explains a controller's pod creation error. */
export function diagnoseAdmissionError(message: string, origin: PodSpecOrigin): Finding {
  const toFinding = (title: string, cause: string, advice: string, field: string) =>
    podSpecFinding(origin, field, { title, cause, advice, evidence: message });
  const policyFinding = diagnosePolicy(message, origin);
  if (policyFinding) return policyFinding;

  const exceeded =
    /exceeded quota: (\S+), requested: ([^=]+)=([^,]+).*? used: [^=]+=([^,]+).*? limited: [^=]+=([^,\s]+)/.exec(
      message,
    );
  if (exceeded) {
    const [, quota = "", resource = "", requested, used, limited] = exceeded;
    const cause = `The pod needs ${requested} of ${resource}, but quota ${quota} allows ${limited} and ${used} is already used.`;
    if (/^(count\/)?pods$/.test(resource)) {
      const object = { apiVersion: "v1", kind: "ResourceQuota", namespace: origin.object.namespace, name: quota };
      return {
        ...toFinding("Quota exceeded", cause, "Increase the quota or run fewer pods.", ""),
        object,
        field: `spec.hard.${resource}`,
      };
    }
    const { field } = largestRequirement(origin.spec, ...parseQuotaResource(resource));
    return toFinding(
      "Quota exceeded",
      cause,
      "Reduce the pod's resources, run fewer pods, or increase the quota.",
      field,
    );
  }
  const [, quota, unset, container = ""] =
    /failed quota: (\S+): must specify (\S+) for: ([^,;\s]+)/.exec(message) ?? [];
  if (unset) {
    const [resource, section] = parseQuotaResource(unset);
    const field = `${containerPath(origin.spec, container)}.resources.${section}.${resource}`;
    return toFinding(
      "Missing request or limit",
      `Quota ${quota} requires ${unset}, which container ${container} does not set.`,
      "Set this value in the container's resources.",
      field,
    );
  }
  const range = /(maximum|minimum) (\S+) usage per \w+ is [^\]]*/.exec(message);
  if (range) {
    const { field } = largestRequirement(origin.spec, range[2] ?? "", range[1] === "maximum" ? "limits" : "requests");
    return toFinding(
      "LimitRange violation",
      toSentence(`The ${range[0]}`),
      "Adjust the resources to satisfy the namespace's LimitRange.",
      field,
    );
  }
  const account = /serviceaccount "(.+?)" not found/.exec(message)?.[1];
  if (account) {
    const cause = `The pods use ServiceAccount ${account}, which does not exist.`;
    return toFinding(
      "Missing ServiceAccount",
      cause,
      "Create the ServiceAccount in this namespace or use a different one.",
      "serviceAccountName",
    );
  }
  const [, level, violator = ""] = /violates PodSecurity "([^":]+)(?:.*?containers? "(.+?)")?/.exec(message) ?? [];
  if (level) {
    const field = violator ? `${containerPath(origin.spec, violator)}.securityContext` : "";
    const cause = `The namespace enforces the “${level}” Pod Security Standard.`;
    return toFinding("Pod Security violation", cause, "Set the fields listed in the original message.", field);
  }
  return toFinding(
    "Pod creation failed",
    toSentence(message.replace(/^.*? is (forbidden|invalid): /, "")),
    "Fix the pod template.",
    "",
  );
}

/** Webhook and policy messages are arbitrary text that could match other patterns, so they are checked first. */
function diagnosePolicy(evidence: string, origin: PodSpecOrigin): Finding | undefined {
  const template = origin.path.replace(/\.?spec$/, "") || "spec";
  const toFinding = (title: string, cause: string, advice: string, field = template): Finding => ({
    ...podSpecFinding(origin, "", { title, cause, advice, evidence }),
    field,
  });
  const [, type, policyName, details = ""] =
    /(webhook|Policy) ["'](.+?)["'].*? denied (?:the )?request:? ?(.*)/s.exec(evidence) ?? [];
  if (policyName) {
    const part = /\blabel/i.test(details) ? `${template}.metadata.labels` : undefined;
    const field = /\bimage/i.test(details)
      ? `${origin.path}.containers[${containerIndexByImage(origin, details)}].image`
      : part;
    const what = type === "webhook" ? "Webhook" : "Policy";
    const cause = toSentence(
      `Admission ${what.toLowerCase()} ${policyName} denied pod creation${details ? `: ${details}` : ""}`,
    );
    return toFinding(
      `${what} denied the request`,
      cause,
      "Update the pod template to comply, or contact your cluster administrator.",
      field,
    );
  }
  const [, webhook, failure = ""] = /failed calling webhook "(.+?)": (.*)/s.exec(evidence) ?? [];
  if (!webhook) return undefined;
  const cause = toSentence(`Failed to call admission webhook ${webhook}: ${failure.split('": ').at(-1)}`);
  return toFinding(
    "Webhook unavailable",
    cause,
    "Restore the webhook server, or fix the webhook's clientConfig or failurePolicy.",
  );
}

function containerIndexByImage(origin: PodSpecOrigin, text: string): number {
  return Math.max(
    0,
    origin.spec.containers.findIndex((it) => it.image && text.includes(it.image)),
  );
}

/** Parses a quota resource name such as `limits.memory`, `requests.memory` or `memory`. */
function parseQuotaResource(name: string): [resource: string, section: "requests" | "limits"] {
  return [name.replace(/^(requests|limits)\./, ""), name.startsWith("limits.") ? "limits" : "requests"];
}
