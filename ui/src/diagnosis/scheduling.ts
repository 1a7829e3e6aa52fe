/** Diagnoses unschedulable pods from the scheduler's summary of nodes rejected by each filter. */
import { type Context, type Finding, type PodSpecOrigin, podSpecFinding, toSentence } from "./finding";
import { formatLabels, type Pod } from "./objects";
import { largestRequirement, parseQuantity } from "./quantity";

type Explanation = [cause: string, advice: string, field: string];

/**
 * Message pattern, cause, advice and field. Later filters come first because nodes that fail them passed the earlier
 * ones.
 */
const FILTER_EXPLANATIONS: [RegExp, ...Explanation][] = [
  [
    /anti-affinity/,
    "No node satisfies the pod anti-affinity rules.",
    "Use preferred instead of required anti-affinity, or add nodes.",
    "affinity.podAntiAffinity",
  ],
  [
    /pod affinity/,
    "No node satisfies the pod affinity rules.",
    "Start a matching pod or relax the rules.",
    "affinity.podAffinity",
  ],
  [
    /topology spread/,
    "No node satisfies the topology spread constraints.",
    "Increase maxSkew or use ScheduleAnyway.",
    "topologySpreadConstraints",
  ],
  [
    /volume node affinity|PersistentVolume's node affinity/,
    "The pod's volume is on a node that cannot run the pod.",
    "Make that node available or use a different PersistentVolumeClaim.",
    "volumes",
  ],
  [
    /PersistentVolumeClaim|persistent volumes|free storage/,
    "One of the pod's PersistentVolumeClaims cannot be bound.",
    "Check the storage class, size and access modes of each claim.",
    "volumes",
  ],
  [/Too many pods/, "The nodes have reached their pod limit.", "Add a node, or run fewer pods.", ""],
  [
    /free ports/,
    "The host port is in use on every node.",
    "Remove hostPort and use a Service instead.",
    "containers[0].ports",
  ],
];

/** Explains the message in a pod's `PodScheduled` condition. */
export function diagnoseScheduling(pod: Pod, message: string, origin: PodSpecOrigin, context: Context): Finding {
  // Drop the preemption details, which repeat the filter messages.
  const filters = message.split(/ preemption:/)[0] ?? "";
  const known = FILTER_EXPLANATIONS.find(([pattern]) => pattern.test(filters))?.slice(1) as Explanation | undefined;
  const [cause, advice, field] = explainInsufficientResources(filters, origin, context) ??
    known ??
    explainPlacement(pod, filters, context) ?? [
      toSentence(filters),
      "Add a node that meets the pod's requirements.",
      "",
    ];
  return podSpecFinding(origin, field, { title: "Pod unschedulable", cause, advice, evidence: message });
}

function explainInsufficientResources(
  filters: string,
  origin: PodSpecOrigin,
  context: Context,
): Explanation | undefined {
  const resource = /Insufficient ([\w./-]*\w)/.exec(filters)?.[1];
  if (!resource) return undefined;
  const { field, value } = largestRequirement(origin.spec, resource);
  const sizes = [...context.nodes.values()].map((it) => it.status?.allocatable?.[resource] ?? "0");
  const largest = sizes.sort((a, b) => parseQuantity(b) - parseQuantity(a))[0];
  const amount = (quantity?: string) =>
    resource === "cpu" ? `${parseQuantity(quantity)} CPU` : `${quantity} of ${resource}`;
  const requested = `The pod requests ${value ? amount(value) : resource}`;
  return largest !== undefined && parseQuantity(largest) < parseQuantity(value)
    ? [`${requested}, but the largest node has ${amount(largest)}.`, "Reduce the request or add a larger node.", field]
    : [`${requested}, more than any node has available.`, "Reduce the request, stop other pods, or add a node.", field];
}

function explainPlacement(pod: Pod, filters: string, context: Context): Explanation | undefined {
  const { nodeSelector, affinity } = pod.spec;
  if (/node affinity\/selector/.test(filters)) {
    const nodes = /taint|unschedulable/.test(filters) ? "No schedulable node" : "No node";
    return nodeSelector && !affinity?.nodeAffinity
      ? [
          `${nodes} has the labels ${formatLabels(nodeSelector)}.`,
          "Fix the node selector or label a node.",
          "nodeSelector",
        ]
      : [
          `${nodes} matches the pod's node affinity.`,
          "Relax the node affinity or label a node.",
          "affinity.nodeAffinity",
        ];
  }
  if (/taint/.test(filters)) {
    const taints = [...context.nodes.values()].flatMap((it) => it.spec?.taints ?? []);
    const keys = new Set(taints.filter((it) => it.effect !== "PreferNoSchedule").map((it) => it.key));
    const which = keys.size > 0 ? ` (${[...keys].slice(0, 3).join(", ")})` : "";
    return [
      `The nodes have taints that the pod does not tolerate${which}.`,
      "Add a toleration or remove the taint from a node.",
      "tolerations",
    ];
  }
  if (/unschedulable/.test(filters))
    return ["Every node is cordoned.", "Uncordon a node or add a toleration.", "tolerations"];
  return undefined;
}
