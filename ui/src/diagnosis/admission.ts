/** Why the API server refuses to create a workload's pods. */
import { containerPath, type Finding, inSpec, type Origin, sentence } from "./finding";
import { largestDemand } from "./quantity";

/** Explains the error that a controller got when it created a pod. */
export function diagnoseRefusal(message: string, origin: Origin): Finding {
  const found = (title: string, cause: string, advice: string, field: string) =>
    inSpec(origin, field, { title, cause, advice, evidence: message });
  const verdict = policy(message, origin);
  if (verdict) return verdict;

  const exceeded =
    /exceeded quota: (\S+), requested: ([^=]+)=([^,]+).*? used: [^=]+=([^,]+).*? limited: [^=]+=([^,\s]+)/.exec(
      message,
    );
  if (exceeded) {
    const [, quota = "", resource = "", requested, used, limited] = exceeded;
    const cause = `A pod needs ${requested} of ${resource}; the quota ${quota} allows ${limited}, of which ${used} is used.`;
    if (/^(count\/)?pods$/.test(resource)) {
      const object = { apiVersion: "v1", kind: "ResourceQuota", namespace: origin.object.namespace, name: quota };
      return {
        ...found("Quota exceeded", cause, "Raise the quota, or run fewer pods.", ""),
        object,
        field: `spec.hard.${resource}`,
      };
    }
    const { field } = largestDemand(origin.spec, ...sideOf(resource));
    return found("Quota exceeded", cause, "Ask for less, run fewer pods, or have the quota raised.", field);
  }
  const [, quota, unset, container = ""] =
    /failed quota: (\S+): must specify (\S+) for: ([^,;\s]+)/.exec(message) ?? [];
  if (unset) {
    const [resource, side] = sideOf(unset);
    const field = `${containerPath(origin.spec, container)}.resources.${side}.${resource}`;
    return found(
      "Quota needs a value",
      `The quota ${quota} counts ${unset}, which the container ${container} does not set.`,
      "Set it.",
      field,
    );
  }
  const range = /(maximum|minimum) (\S+) usage per \w+ is [^\]]*/.exec(message);
  if (range) {
    const { field } = largestDemand(origin.spec, range[2] ?? "", range[1] === "maximum" ? "limits" : "requests");
    return found(
      "Outside the limit range",
      sentence(`The ${range[0]}`),
      "Keep within the namespace's LimitRange.",
      field,
    );
  }
  const account = /serviceaccount "(.+?)" not found/.exec(message)?.[1];
  if (account) {
    const cause = `The pods run as the ServiceAccount ${account}, which does not exist.`;
    return found(
      "Missing ServiceAccount",
      cause,
      "Create it in this namespace, or name another.",
      "serviceAccountName",
    );
  }
  const [, level, violator = ""] = /violates PodSecurity "([^":]+)(?:.*?containers? "(.+?)")?/.exec(message) ?? [];
  if (level) {
    const field = violator ? `${containerPath(origin.spec, violator)}.securityContext` : "";
    const cause = `The namespace admits only pods that meet the security standard “${level}”.`;
    return found("Pod security refuses", cause, "Set what the server's message lists.", field);
  }
  return found(
    "Pods are refused",
    sentence(message.replace(/^.*? is (forbidden|invalid): /, "")),
    "Correct the pod's template.",
    "",
  );
}

/** Webhooks and policies say what they like, so their words are looked at before any others. */
function policy(evidence: string, origin: Origin): Finding | undefined {
  const template = origin.path.replace(/\.?spec$/, "") || "spec";
  const found = (title: string, cause: string, advice: string, field = template): Finding => ({
    ...inSpec(origin, "", { title, cause, advice, evidence }),
    field,
  });
  const [, type, judge, why = ""] =
    /(webhook|Policy) ["'](.+?)["'].*? denied (?:the )?request:? ?(.*)/s.exec(evidence) ?? [];
  if (judge) {
    const part = /\blabel/i.test(why) ? `${template}.metadata.labels` : undefined;
    const field = /\bimage/i.test(why) ? `${origin.path}.containers[${imageNamed(origin, why)}].image` : part;
    const what = type === "webhook" ? "Webhook" : "Policy";
    const cause = sentence(`The admission ${what.toLowerCase()} ${judge} refuses the pods${why ? `: ${why}` : ""}`);
    return found(`${what} refuses`, cause, "Give the pods what it demands, or ask who runs it.", field);
  }
  const [, webhook, failure = ""] = /failed calling webhook "(.+?)": (.*)/s.exec(evidence) ?? [];
  if (!webhook) return undefined;
  const cause = sentence(
    `The admission webhook ${webhook} must approve the pods and cannot be asked: ${failure.split('": ').at(-1)}`,
  );
  return found(
    "Webhook does not answer",
    cause,
    "Bring its server back, or correct its clientConfig or failurePolicy.",
  );
}

function imageNamed(origin: Origin, text: string): number {
  return Math.max(
    0,
    origin.spec.containers.findIndex((it) => it.image && text.includes(it.image)),
  );
}

/** A quota's `limits.memory`, `requests.memory` or `memory`, in parts. */
function sideOf(name: string): [resource: string, side: "requests" | "limits"] {
  return [name.replace(/^(requests|limits)\./, ""), name.startsWith("limits.") ? "limits" : "requests"];
}
