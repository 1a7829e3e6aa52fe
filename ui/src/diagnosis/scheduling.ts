/** Why no node takes a pod, from the scheduler's count of the nodes that each of its filters has refused. */
import { type Context, type Finding, inSpec, type Origin, sentence } from "./finding";
import { labelText, type Pod } from "./objects";
import { largestDemand, parseQuantity } from "./quantity";

type Obstacle = [cause: string, advice: string, field: string];

/** The scheduler's words, the reason, the advice and the field. Its later filters come first: who fails there passed the rest. */
const OBSTACLES: [RegExp, ...Obstacle][] = [
  [
    /anti-affinity/,
    "Every node has a pod that this one must keep away from.",
    "Prefer it rather than require it, or add nodes.",
    "affinity.podAntiAffinity",
  ],
  [
    /pod affinity/,
    "No node has a pod that this one must be near.",
    "Start that pod, or loosen the rule.",
    "affinity.podAffinity",
  ],
  [
    /topology spread/,
    "No node keeps the pods spread as evenly as demanded.",
    "Raise maxSkew, or use ScheduleAnyway.",
    "topologySpreadConstraints",
  ],
  [
    /volume node affinity|PersistentVolume's node affinity/,
    "The pod's volume is on a node where it cannot run.",
    "Free that node, or use another claim.",
    "volumes",
  ],
  [
    /PersistentVolumeClaim|persistent volumes|free storage/,
    "A claim of the pod cannot be bound.",
    "Check the class, the size and the access modes of its claims.",
    "volumes",
  ],
  [/Too many pods/, "The nodes run as many pods as they may.", "Add a node, or run fewer pods.", ""],
  [
    /free ports/,
    "The host port is taken on every node.",
    "Take hostPort out, and use a Service.",
    "containers[0].ports",
  ],
];

/** Explains the message of a pod's condition `PodScheduled`. */
export function diagnoseScheduling(pod: Pod, message: string, origin: Origin, context: Context): Finding {
  // What follows is about preemption, and repeats the words of the filters.
  const filters = message.split(/ preemption:/)[0] ?? "";
  const known = OBSTACLES.find(([pattern]) => pattern.test(filters))?.slice(1) as Obstacle | undefined;
  const [cause, advice, field] = shortage(filters, origin, context) ??
    known ??
    placement(pod, filters, context) ?? [sentence(filters), "Add a node that can run it.", ""];
  return inSpec(origin, field, { title: "No node fits", cause, advice, evidence: message });
}

function shortage(filters: string, origin: Origin, context: Context): Obstacle | undefined {
  const resource = /Insufficient ([\w./-]*\w)/.exec(filters)?.[1];
  if (!resource) return undefined;
  const { field, value } = largestDemand(origin.spec, resource);
  const sizes = [...context.nodes.values()].map((it) => it.status?.allocatable?.[resource] ?? "0");
  const largest = sizes.sort((a, b) => parseQuantity(b) - parseQuantity(a))[0];
  const amount = (quantity?: string) =>
    resource === "cpu" ? `${parseQuantity(quantity)} CPU` : `${quantity} of ${resource}`;
  const asked = `The pod requests ${value ? amount(value) : resource}`;
  return largest !== undefined && parseQuantity(largest) < parseQuantity(value)
    ? [`${asked}, and the largest node has ${amount(largest)}.`, "Request less, or add a larger node.", field]
    : [`${asked}, more than any node has left.`, "Request less, stop other pods, or add a node.", field];
}

function placement(pod: Pod, filters: string, context: Context): Obstacle | undefined {
  const { nodeSelector, affinity } = pod.spec;
  if (/node affinity\/selector/.test(filters)) {
    const nodes = /taint|unschedulable/.test(filters) ? "No node that takes pods" : "No node";
    return nodeSelector && !affinity?.nodeAffinity
      ? [
          `${nodes} has the labels ${labelText(nodeSelector)}.`,
          "Correct the selector, or label a node.",
          "nodeSelector",
        ]
      : [`${nodes} matches the pod's node affinity.`, "Loosen it, or label a node.", "affinity.nodeAffinity"];
  }
  if (/taint/.test(filters)) {
    const taints = [...context.nodes.values()].flatMap((it) => it.spec?.taints ?? []);
    const keys = new Set(taints.filter((it) => it.effect !== "PreferNoSchedule").map((it) => it.key));
    const which = keys.size > 0 ? ` (${[...keys].slice(0, 3).join(", ")})` : "";
    return [
      `The nodes have taints that the pod does not tolerate${which}.`,
      "Tolerate the taint, or take it off a node.",
      "tolerations",
    ];
  }
  if (/unschedulable/.test(filters))
    return ["Every node is cordoned.", "Uncordon a node, or tolerate that.", "tolerations"];
  return undefined;
}
