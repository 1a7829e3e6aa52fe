/** The problem list. Each problem shows its cause and links to the relevant field in the editor. */
import { CircleAlert, PencilLine, TriangleAlert } from "lucide-react";
import { createElement, Fragment, memo } from "react";
import { Link } from "wouter";
import { objectRoute, PODS } from "../api/resources";
import { Card } from "../components";
import { type Problem, problemKey } from "./analysis";
import { applicationRoute } from "./application";
import { ReferenceLink } from "./links";
import { useShowMore } from "./ShowMore";

const PROBLEMS_STEP = 15;

interface Props {
  problems: readonly Problem[];
  /** Show the original cluster message instead of the affected applications. Used on the application page. */
  detailed?: boolean;
  showNamespace?: boolean;
}

/** Renders nothing if there are no problems. */
export function Problems({ problems, ...options }: Props) {
  const [visible, more] = useShowMore(problems, PROBLEMS_STEP);
  if (problems.length === 0) return null;
  return (
    <Card title="Needs attention" flush>
      <ul className="problems">
        {visible.map((problem) => (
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
      <li data-tone={severity === "error" ? "error" : "warn"}>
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
              <Link href={`${objectRoute(PODS, { namespace, name: log.pod }, "logs")}?${logQuery}`}>View logs</Link>
            )}
          </p>
          {detailed && evidence && (
            <details>
              <summary>Original message</summary>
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
  // Compare by value: each analysis creates new problem objects, but most are unchanged.
  (before, after) => JSON.stringify(before) === JSON.stringify(after),
);

/** Allows line breaks at the dots in a field path. */
function breakable(field: string) {
  return createElement(Fragment, null, ...field.split(/(?=\.)/).flatMap((part) => [createElement("wbr"), part]));
}
