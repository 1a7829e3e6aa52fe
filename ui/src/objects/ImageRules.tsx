/** Shows that image rules replaced or simulate containers, so that a Ready pod is not mistaken for the real thing. */
import { Notice } from "../components";
import type { Pod } from "../diagnosis/objects";

/** The pod condition in which the kubelet lists the rules, separated by semicolons. */
const CONDITION = "coracle.dev/ImageRuleApplied";

/** A notice with one line per affected container. Renders nothing if no rule applies. */
export function ImageRules({ pods }: { pods: readonly Pod[] }) {
  const conditions = pods
    .flatMap((pod) => pod.status?.conditions ?? [])
    .filter(({ type, status }) => type === CONDITION && status === "True");
  if (conditions.length === 0) return null;
  const lines = new Set(conditions.flatMap(({ message = "" }) => message.split("; ")));
  const onlySubstitutes = conditions.every(({ reason }) => reason === "Substituted");
  return (
    <Notice tone={onlySubstitutes ? "info" : "warn"} title="Image rules apply to these containers.">
      {[...lines].map((line) => (
        <div key={line}>{line}</div>
      ))}
    </Notice>
  );
}
