/** Diagnoses pods and workloads. */
import { diagnoseAdmissionError } from "./admission";
import { diagnoseContainer } from "./containers";
import { type Context, containerPath, type Finding, type PodSpecOrigin, podSpecFinding, toSentence } from "./finding";
import { diagnoseNode } from "./nodes";
import { eventTimestamp, findCondition, type Pod, type Workload } from "./objects";
import { diagnoseScheduling } from "./scheduling";
import { diagnoseMounts, diagnosePodClaims } from "./volumes";

/** Maximum number of unhealthy pods diagnosed per workload. The rest usually have the same problems. */
const MAX_PODS_DIAGNOSED = 20;
/** How long failed requests are reported after the last `RequestsFailed` event. */
const FAILED_REQUESTS_MS = 120_000;

/** Whether a pod is ready and not terminating. */
export function isPodReady(pod: Pod): boolean {
  return !pod.metadata.deletionTimestamp && findCondition(pod.status?.conditions, "Ready", "True") !== undefined;
}

/** Whether a pod is in a terminal phase. */
export function isPodFinished(pod: Pod): boolean {
  return pod.status?.phase === "Succeeded" || pod.status?.phase === "Failed";
}

/** Returns deduplicated findings for a set of pods. */
export function diagnosePods(pods: readonly Pod[], origin: PodSpecOrigin, context: Context): Finding[] {
  const findings = new Map<string, Finding>();
  let unhealthy = 0;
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
    if (found.length > 0 && ++unhealthy === MAX_PODS_DIAGNOSED) break;
  }
  return [...findings.values()];
}

/** Diagnoses a workload and its pods. `desired` is the desired pod count. */
export function diagnoseWorkload(
  workload: Workload,
  pods: readonly Pod[],
  desired: number,
  origin: PodSpecOrigin,
  context: Context,
): Finding[] {
  const conditions = workload.status?.conditions;
  if (findCondition(conditions, "Complete", "True")) return [];
  const isJob = origin.object.kind.endsWith("Job");
  const live = pods.filter((it) => !isPodFinished(it));
  // Failed pods matter only for Jobs. Other controllers replace them.
  const findings = diagnosePods(isJob ? pods : live, origin, context);

  // Only Deployments report pod creation failures in a condition. Use events for other kinds.
  const isMissingPods =
    origin.object.kind !== "Deployment" && live.length < desired && !findCondition(conditions, "Failed", "True");
  const newestPod = () => Math.max(0, ...pods.map((it) => Date.parse(it.metadata.creationTimestamp ?? "") || 0));
  const event = isMissingPods
    ? context.events(workload).find((it) => it.reason === "FailedCreate" && eventTimestamp(it) >= newestPod())
    : undefined;
  const createError = findCondition(conditions, "ReplicaFailure", "True")?.message ?? event?.message;
  if (createError) findings.unshift(diagnoseAdmissionError(createError, origin));
  if (findings.length > 0) return findings;

  const found = (title: string, cause: string, advice: string, field: string): Finding[] => [
    { severity: "error", title, cause, advice, object: origin.object, field },
  ];
  const failed = findCondition(conditions, "Failed", "True");
  if (failed) {
    const limit = failed.reason === "DeadlineExceeded" ? "activeDeadlineSeconds" : "backoffLimit";
    const field = origin.path.replace(/template\.spec$/, limit);
    return found(
      "Job failed",
      toSentence(failed.message ?? "The Job failed"),
      "Increase the limit and run the Job again.",
      field,
    );
  }
  if (findCondition(conditions, "Progressing", "False")) {
    return found(
      "Rollout stalled",
      "The new pods did not become ready in time.",
      "Roll back or increase progressDeadlineSeconds.",
      "spec.progressDeadlineSeconds",
    );
  }
  return [];
}

function diagnosePod(pod: Pod, origin: PodSpecOrigin, context: Context): Finding[] {
  const { phase, reason, message, conditions, initContainerStatuses = [], containerStatuses = [] } = pod.status ?? {};
  if (pod.metadata.deletionTimestamp || phase === "Succeeded") return [];
  if (phase === "Failed" && reason) {
    const isEvicted = reason === "Evicted";
    const advice = isEvicted
      ? "Set resource requests that match the pod's actual usage."
      : "Fix the pod spec and recreate the pod.";
    const text = { title: isEvicted ? "Pod evicted" : "Pod failed", cause: toSentence(message ?? reason), advice };
    return [podSpecFinding(origin, isEvicted ? "containers[0].resources" : "", text)];
  }
  const unscheduled = findCondition(conditions, "PodScheduled", "False");
  if (unscheduled?.reason === "SchedulingGated") {
    const cause = `The pod is blocked by scheduling gates: ${pod.spec.schedulingGates?.map((it) => it.name).join(", ")}.`;
    const text = {
      title: "Scheduling is gated",
      cause,
      advice: "Remove the gates when the pod is ready to be scheduled.",
    };
    return [{ ...podSpecFinding(origin, "schedulingGates", text), severity: "warning" }];
  }
  if (unscheduled) {
    const details = unscheduled.message ?? "";
    return [diagnosePodClaims(pod, details, origin, context) ?? diagnoseScheduling(pod, details, origin, context)];
  }
  const node = context.nodes.get(pod.spec.nodeName ?? "");
  const nodeFinding = node && !isPodReady(pod) ? diagnoseNode(node) : undefined;
  if (nodeFinding?.severity === "error") return [nodeFinding];

  const statuses = [...initContainerStatuses, ...containerStatuses];
  const findings = statuses.flatMap((it) => diagnoseContainer(pod, it, origin, context) ?? []);
  if (findings.length > 0) return findings;
  const isCreating = statuses.every((it) =>
    /^(ContainerCreating|PodInitializing)$/.test(it.state?.waiting?.reason ?? ""),
  );
  const finding = isCreating ? diagnoseMounts(pod, origin, context) : failedRequests(pod, origin, context);
  return finding ? [finding] : [];
}

/**
 * A component that traps or runs out of memory fails the request but stays ready, so only events reveal the problem.
 */
function failedRequests(pod: Pod, origin: PodSpecOrigin, context: Context): Finding | undefined {
  const event = context
    .events(pod)
    .find((it) => it.reason === "RequestsFailed" && context.now - eventTimestamp(it) < FAILED_REQUESTS_MS);
  if (!event) return undefined;
  const container = /\{(.+)\}/.exec(event.involvedObject.fieldPath ?? "")?.[1] ?? "";
  const finding = podSpecFinding(origin, `${containerPath(origin.spec, container)}.image`, {
    title: "Requests failing",
    cause: `Requests to container ${container} are failing with traps, timeouts or out-of-memory errors.`,
    advice: "Check the logs for details.",
  });
  return { ...finding, severity: "warning", log: { pod: pod.metadata.name, container, previous: false } };
}
