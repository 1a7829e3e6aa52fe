/** Diagnoses pods and workloads. */
import { diagnoseRefusal } from "./admission";
import { diagnoseContainer } from "./containers";
import { type Context, containerPath, type Finding, inSpec, type Origin, sentence } from "./finding";
import { diagnoseNode } from "./nodes";
import { conditionOf, type Pod, timeOf, type Workload } from "./objects";
import { diagnoseScheduling } from "./scheduling";
import { diagnoseClaimsOf, diagnoseMounts } from "./volumes";

/** Maximum number of unhealthy pods diagnosed per workload. The rest usually have the same problems. */
const PODS_DIAGNOSED_MAX = 20;
/** How long failed requests are reported after the last `RequestsFailed` event. */
const FAILED_REQUESTS_MS = 120_000;

/** Whether a pod is ready and not terminating. */
export function isPodReady(pod: Pod): boolean {
  return !pod.metadata.deletionTimestamp && conditionOf(pod.status?.conditions, "Ready", "True") !== undefined;
}

/** Whether a pod is in a terminal phase. */
export function isPodFinished(pod: Pod): boolean {
  return pod.status?.phase === "Succeeded" || pod.status?.phase === "Failed";
}

/** Returns deduplicated findings for a set of pods. */
export function diagnosePods(pods: readonly Pod[], origin: Origin, context: Context): Finding[] {
  const findings = new Map<string, Finding>();
  let unwell = 0;
  for (const pod of pods) {
    if (
      isPodReady(pod) &&
      !pod.status?.containerStatuses?.some((it) => it.restartCount) &&
      context.events(pod).length === 0
    )
      continue;
    const found = diagnosePod(pod, origin, context);
    for (const finding of found) {
      const key = `${finding.title} ${finding.object.name} ${finding.field}`;
      if (findings.get(key)?.severity !== "error") findings.set(key, finding);
    }
    if (found.length > 0 && ++unwell === PODS_DIAGNOSED_MAX) break;
  }
  return [...findings.values()];
}

/** Diagnoses a workload and its pods. `desired` is the desired pod count. */
export function diagnoseWorkload(
  workload: Workload,
  pods: readonly Pod[],
  desired: number,
  origin: Origin,
  context: Context,
): Finding[] {
  const conditions = workload.status?.conditions;
  if (conditionOf(conditions, "Complete", "True")) return [];
  const isJob = origin.object.kind.endsWith("Job");
  const live = pods.filter((it) => !isPodFinished(it));
  // Failed pods matter only for Jobs. Other controllers replace them.
  const findings = diagnosePods(isJob ? pods : live, origin, context);

  // Only Deployments report pod creation failures in a condition. Use events for other kinds.
  const hasGap =
    origin.object.kind !== "Deployment" && live.length < desired && !conditionOf(conditions, "Failed", "True");
  const newestPod = () => Math.max(0, ...pods.map((it) => Date.parse(it.metadata.creationTimestamp ?? "") || 0));
  const event = hasGap
    ? context.events(workload).find((it) => it.reason === "FailedCreate" && timeOf(it) >= newestPod())
    : undefined;
  const refusal = conditionOf(conditions, "ReplicaFailure", "True")?.message ?? event?.message;
  if (refusal) findings.unshift(diagnoseRefusal(refusal, origin));
  if (findings.length > 0) return findings;

  const found = (title: string, cause: string, advice: string, field: string): Finding[] => [
    { severity: "error", title, cause, advice, object: origin.object, field },
  ];
  const failed = conditionOf(conditions, "Failed", "True");
  if (failed) {
    const limit = failed.reason === "DeadlineExceeded" ? "activeDeadlineSeconds" : "backoffLimit";
    const field = origin.path.replace(/template\.spec$/, limit);
    return found(
      "Job failed",
      sentence(failed.message ?? "The Job failed"),
      "Increase the limit and run the Job again.",
      field,
    );
  }
  if (conditionOf(conditions, "Progressing", "False")) {
    return found(
      "Rollout stalled",
      "The new pods did not become ready in time.",
      "Roll back or increase progressDeadlineSeconds.",
      "spec.progressDeadlineSeconds",
    );
  }
  return [];
}

function diagnosePod(pod: Pod, origin: Origin, context: Context): Finding[] {
  const { phase, reason, message, conditions, initContainerStatuses = [], containerStatuses = [] } = pod.status ?? {};
  if (pod.metadata.deletionTimestamp || phase === "Succeeded") return [];
  if (phase === "Failed" && reason) {
    const isEvicted = reason === "Evicted";
    const advice = isEvicted
      ? "Set resource requests that match the pod's actual usage."
      : "Fix the pod spec and recreate the pod.";
    const text = { title: isEvicted ? "Pod evicted" : "Pod failed", cause: sentence(message ?? reason), advice };
    return [inSpec(origin, isEvicted ? "containers[0].resources" : "", text)];
  }
  const unscheduled = conditionOf(conditions, "PodScheduled", "False");
  if (unscheduled?.reason === "SchedulingGated") {
    const cause = `The pod is blocked by scheduling gates: ${pod.spec.schedulingGates?.map((it) => it.name).join(", ")}.`;
    const text = {
      title: "Scheduling is gated",
      cause,
      advice: "Remove the gates when the pod is ready to be scheduled.",
    };
    return [{ ...inSpec(origin, "schedulingGates", text), severity: "warning" }];
  }
  if (unscheduled) {
    const why = unscheduled.message ?? "";
    return [diagnoseClaimsOf(pod, why, origin, context) ?? diagnoseScheduling(pod, why, origin, context)];
  }
  const node = context.nodes.get(pod.spec.nodeName ?? "");
  const ofNode = node && !isPodReady(pod) ? diagnoseNode(node) : undefined;
  if (ofNode?.severity === "error") return [ofNode];

  const statuses = [...initContainerStatuses, ...containerStatuses];
  const findings = statuses.flatMap((it) => diagnoseContainer(pod, it, origin, context) ?? []);
  if (findings.length > 0) return findings;
  const hasNotBegun = statuses.every((it) =>
    /^(ContainerCreating|PodInitializing)$/.test(it.state?.waiting?.reason ?? ""),
  );
  const finding = hasNotBegun ? diagnoseMounts(pod, origin, context) : failedRequests(pod, origin, context);
  return finding ? [finding] : [];
}

/**
 * A component that traps or runs out of memory fails the request but stays ready, so only events reveal the problem.
 */
function failedRequests(pod: Pod, origin: Origin, context: Context): Finding | undefined {
  const event = context
    .events(pod)
    .find((it) => it.reason === "RequestsFailed" && context.now - timeOf(it) < FAILED_REQUESTS_MS);
  if (!event) return undefined;
  const container = /\{(.+)\}/.exec(event.involvedObject.fieldPath ?? "")?.[1] ?? "";
  const finding = inSpec(origin, `${containerPath(origin.spec, container)}.image`, {
    title: "Requests failing",
    cause: `Requests to container ${container} are failing with traps, timeouts or out-of-memory errors.`,
    advice: "Check the logs for details.",
  });
  return { ...finding, severity: "warning", log: { pod: pod.metadata.name, container, previous: false } };
}
