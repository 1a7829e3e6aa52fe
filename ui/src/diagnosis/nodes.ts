/** What is wrong with a node. */
import { type Finding, referenceTo } from "./finding";
import { conditionOf, type Node } from "./objects";

const PRESSURES = { MemoryPressure: "memory", DiskPressure: "disk space", PIDPressure: "process ids" };

/** Whether a node reports that it can run pods. */
export function isNodeReady(node: Node): boolean {
  return conditionOf(node.status?.conditions, "Ready", "True") !== undefined;
}

/** No field mends a node's machine, so the finding points at where the node reports. */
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
        ready.status === "Unknown" ? `The node ${name} has stopped reporting.` : `The node ${name} cannot run pods.`,
      advice: "Check that its agent runs and reaches the API server; coracle doctor on its machine tells more.",
      evidence: ready.message,
      ...at,
    };
  }
  for (const [type, what] of Object.entries(PRESSURES)) {
    const pressure = conditionOf(conditions, type, "True");
    if (!pressure) continue;
    const cause = `The node ${name} is short of ${what}, and evicts pods.`;
    return {
      severity: "warning",
      title: "Node under pressure",
      cause,
      advice: `Free ${what} on its machine.`,
      evidence: pressure.message,
      ...at,
    };
  }
  return undefined;
}
