/** Diagnoses node conditions. */
import { type Finding, referenceTo } from "./finding";
import { findCondition, type Node } from "./objects";

const PRESSURES = { MemoryPressure: "memory", DiskPressure: "disk space", PIDPressure: "process IDs" };

/** Whether the node's Ready condition is true. */
export function isNodeReady(node: Node): boolean {
  return findCondition(node.status?.conditions, "Ready", "True") !== undefined;
}

/** Node problems cannot be fixed by editing a field, so findings link to `status.conditions`. */
export function diagnoseNode(node: Node): Finding | undefined {
  const { name } = node.metadata;
  const conditions = node.status?.conditions;
  const at = { object: referenceTo("v1", "Node", node), field: "status.conditions" };
  const ready = conditions?.find((it) => it.type === "Ready");
  if (ready && ready.status !== "True") {
    return {
      severity: "error",
      title: "Node not ready",
      cause:
        ready.status === "Unknown" ? `Node ${name} has stopped reporting its status.` : `Node ${name} cannot run pods.`,
      advice:
        "Check that the agent is running and can reach the API server. Run coracle doctor on the node for details.",
      evidence: ready.message,
      ...at,
    };
  }
  for (const [type, what] of Object.entries(PRESSURES)) {
    const pressure = findCondition(conditions, type, "True");
    if (!pressure) continue;
    const cause = `Node ${name} is low on ${what} and is evicting pods.`;
    return {
      severity: "warning",
      title: "Node under pressure",
      cause,
      advice: `Free up ${what} on the node.`,
      evidence: pressure.message,
      ...at,
    };
  }
  return undefined;
}
