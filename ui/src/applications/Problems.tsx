/** What is wrong: each fault with its cause, and the field to change as a link into the editor. */
import { CircleAlert, PencilLine, TriangleAlert } from "lucide-react";
import { createElement, Fragment, memo } from "react";
import { Link } from "wouter";
import { objectRoute, PODS } from "../api/resources";
import { Card } from "../components";
import { applicationRoute } from "./application";
import { ReferenceLink } from "./links";
import { useShowMore } from "./ShowMore";
import { type Problem, problemKey } from "./survey";

const PROBLEMS_STEP = 15;

interface Props {
  problems: readonly Problem[];
  /** On an application's page the cluster's own words stand in place of who suffers. */
  detailed?: boolean;
  showNamespace?: boolean;
}

/** Nothing while all is well. */
export function Problems({ problems, ...options }: Props) {
  const [shown, more] = useShowMore(problems, PROBLEMS_STEP);
  if (problems.length === 0) return null;
  return (
    <Card title="Needs attention" flush>
      <ul className="problems">
        {shown.map((problem) => (
          <Item key={problemKey(problem)} problem={problem} {...options} />
        ))}
      </ul>
      {more}
    </Card>
  );
}

const Item = memo(
  function Item({ problem, detailed, showNamespace }: Omit<Props, "problems"> & { problem: Problem }) {
    const { severity, title, cause, advice, object, field, evidence, log, applications } = problem;
    const Icon = severity === "error" ? CircleAlert : TriangleAlert;
    const [first, ...others] = applications;
    const { namespace } = first ?? object;
    const logQuery =
      log && new URLSearchParams({ container: log.container, ...(log.previous && { previous: "true" }) });
    return (
      <li data-tone={severity === "error" ? "bad" : "warn"}>
        <Icon role="img" aria-label={severity} />
        <div className="problem-text">
          <div className="problem-title">
            <h3>{title}</h3>
            {!detailed && first && <Link href={applicationRoute(first)}>{first.name}</Link>}
            {!detailed && !first && <ReferenceLink to={object}>{object.name}</ReferenceLink>}
            {!detailed && others.length > 0 && <span className="muted">and {others.length} more</span>}
            {showNamespace && namespace && <span className="muted">in {namespace}</span>}
          </div>
          <p>{cause}</p>
          <p className="muted">
            {advice}{" "}
            {log && (
              <Link href={`${objectRoute(PODS, { namespace, name: log.pod }, "logs")}?${logQuery}`}>Open the log</Link>
            )}
          </p>
          {detailed && evidence && (
            <details>
              <summary>What the cluster says</summary>
              <pre>{evidence}</pre>
            </details>
          )}
        </div>
        <ReferenceLink className="problem-field" to={object} tab={`yaml?field=${encodeURIComponent(field)}`}>
          <span>
            <PencilLine />
            {`${object.kind} ${object.name}`}
          </span>
          <code>{breakable(field)}</code>
        </ReferenceLink>
      </li>
    );
  },
  // Each survey makes its problems anew, and most are as before.
  (before, after) => JSON.stringify(before) === JSON.stringify(after),
);

/** Lets a path wrap at its dots. */
function breakable(field: string) {
  return createElement(Fragment, null, ...field.split(/(?=\.)/).flatMap((part) => [createElement("wbr"), part]));
}
