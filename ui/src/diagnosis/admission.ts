/** Diagnoses admission errors that prevent a workload from creating pods. */
import { containerPath, type Finding, inSpec, type Origin, sentence } from "./finding";
import { largestDemand } from "./quantity";

/** Explains a controller's pod creation error. */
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
    const cause = `The pod needs ${requested} of ${resource}, but quota ${quota} allows ${limited} and ${used} is already used.`;
    if (/^(count\/)?pods$/.test(resource)) {
      const object = { apiVersion: "v1", kind: "ResourceQuota", namespace: origin.object.namespace, name: quota };
      return {
        ...found("Quota exceeded", cause, "Increase the quota or run fewer pods.", ""),
        object,
        field: `spec.hard.${resource}`,
      };
    }
    const { field } = largestDemand(origin.spec, ...sideOf(resource));
    return found("Quota exceeded", cause, "Reduce the pod's resources, run fewer pods, or increase the quota.", field);
  }
  const [, quota, unset, container = ""] =
    /failed quota: (\S+): must specify (\S+) for: ([^,;\s]+)/.exec(message) ?? [];
  if (unset) {
    const [resource, side] = sideOf(unset);
    const field = `${containerPath(origin.spec, container)}.resources.${side}.${resource}`;
    return found(
      "Missing request or limit",
      `Quota ${quota} requires ${unset}, which container ${container} does not set.`,
      "Set this value in the container's resources.",
      field,
    );
  }
  const range = /(maximum|minimum) (\S+) usage per \w+ is [^\]]*/.exec(message);
  if (range) {
    const { field } = largestDemand(origin.spec, range[2] ?? "", range[1] === "maximum" ? "limits" : "requests");
    return found(
      "LimitRange violation",
      sentence(`The ${range[0]}`),
      "Adjust the resources to satisfy the namespace's LimitRange.",
      field,
    );
  }
  const account = /serviceaccount "(.+?)" not found/.exec(message)?.[1];
  if (account) {
    const cause = `The pods use ServiceAccount ${account}, which does not exist.`;
    return found(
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
    return found("Pod Security violation", cause, "Set the fields listed in the original message.", field);
  }
  return found(
    "Pod creation failed",
    sentence(message.replace(/^.*? is (forbidden|invalid): /, "")),
    "Fix the pod template.",
    "",
  );
}

/** Webhook and policy messages are arbitrary text that could match other patterns, so they are checked first. */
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
    const cause = sentence(`Admission ${what.toLowerCase()} ${judge} denied pod creation${why ? `: ${why}` : ""}`);
    return found(
      `${what} denied the request`,
      cause,
      "Update the pod template to comply, or contact your cluster administrator.",
      field,
    );
  }
  const [, webhook, failure = ""] = /failed calling webhook "(.+?)": (.*)/s.exec(evidence) ?? [];
  if (!webhook) return undefined;
  const cause = sentence(`Failed to call admission webhook ${webhook}: ${failure.split('": ').at(-1)}`);
  return found(
    "Webhook unavailable",
    cause,
    "Restore the webhook server, or fix the webhook's clientConfig or failurePolicy.",
  );
}

function imageNamed(origin: Origin, text: string): number {
  return Math.max(
    0,
    origin.spec.containers.findIndex((it) => it.image && text.includes(it.image)),
  );
}

/** Parses a quota resource name such as `limits.memory`, `requests.memory` or `memory`. */
function sideOf(name: string): [resource: string, side: "requests" | "limits"] {
  return [name.replace(/^(requests|limits)\./, ""), name.startsWith("limits.") ? "limits" : "requests"];
}
