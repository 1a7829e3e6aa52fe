/** The Summary tab: table columns, metadata and kind-specific cards. */
import type { Event } from "kubernetes-types/core/v1";
import type { Condition } from "kubernetes-types/meta/v1";
import { type ReactNode, useMemo } from "react";
import { Link } from "wouter";
import { type ListOptions, nameSelector, useTable } from "../api/hooks";
import { listRoute, NODES, objectRoute, PODS, resourceId } from "../api/resources";
import { podListOptions } from "../api/selectors";
import { ObjectCharts } from "../charts/ObjectCharts";
import { Age, Card, DescriptionList, ErrorNotice, Notice, SimpleTable, Status, type Tone } from "../components";
import type { Pod } from "../diagnosis/objects";
import { displayColumns } from "../lists/columns";
import ResourceTable, { Cell } from "../lists/ResourceTable";
import { Modules } from "../wasm/Modules";
import { Containers } from "./Containers";
import { Data, LongText } from "./Data";
import { ImageRules } from "./ImageRules";
import { ObjectLink } from "./ObjectLink";
import { Ports } from "./Ports";
import { Rollout } from "./Rollout";
import type { ObjectProps } from "./tabs";

/** Condition types that indicate a problem when true. */
const NEGATIVE_CONDITIONS = /Pressure|Unavailable|Fail|Degraded|Stalled|Conflicted|DisruptionTarget|Limited/;

/** The summary of any object. */
export function SummaryTab(props: ObjectProps) {
  const { resource, object } = props;
  const { deletionTimestamp, finalizers = [] } = object.metadata;
  const pods = podListOptions(resource, object);
  return (
    <>
      {deletionTimestamp && finalizers.length > 0 && (
        <Notice tone="warn" title="This object is being deleted.">
          Waiting for finalizers: {finalizers.join(", ")}.
        </Notice>
      )}
      {resourceId(resource) === "pods" && <ImageRules pods={[object as Pod]} />}
      <div className="summary">
        <Details {...props} />
        <Metadata {...props} />
      </div>
      {resourceId(resource) === "daemonsets.apps" && <Rollout daemonSet={object} />}
      <ObjectCharts {...props} />
      {pods && <Pods selection={pods} />}
      <Containers {...props} />
      {resourceId(resource) === "pods" && <Modules pods={[object as Pod]} />}
      <Ports {...props} />
      <Data {...props} />
      <Conditions conditions={(object as { status?: { conditions?: unknown } }).status?.conditions} />
    </>
  );
}

function Details({ resource, object }: ObjectProps) {
  const { namespace, name } = object.metadata;
  const {
    columns,
    items: [row],
  } = useTable(resource, { namespace, fieldSelector: nameSelector(name) });
  const entries = displayColumns(columns, { wide: true, namespace: false }).flatMap((column): [string, ReactNode][] => {
    const text = row && column.text(row);
    if (!row || !text || ["Name", "Age"].includes(column.name)) return [];
    const about = column.name === "Object" && (object as Partial<Event>).involvedObject;
    if (about) return [[column.name, <ObjectLink key="" to={about} />]];
    if (column.name === "Node")
      return [
        [
          column.name,
          <Link key="" href={objectRoute(NODES, { name: text })}>
            {text}
          </Link>,
        ],
      ];
    return [[column.name, <Cell key="" column={column} row={row} />]];
  });
  return (
    <Card title="Details">
      <DescriptionList entries={[...entries, ["Age", <Age key="" time={object.metadata.creationTimestamp} />]]} />
    </Card>
  );
}

function Metadata({ resource, object }: ObjectProps) {
  const { labels = {}, annotations = {}, ownerReferences, namespace, uid } = object.metadata;
  // Hide last-applied-configuration, which contains the whole object, including Secret values.
  const visibleAnnotations = Object.entries(annotations).filter(
    ([key]) => !key.endsWith("/last-applied-configuration"),
  );
  const owners = ownerReferences?.map((owner) => (
    <div key={owner.uid}>
      <ObjectLink to={{ ...owner, namespace }} />
    </div>
  ));
  const chips = Object.entries(labels).map(([key, value]) => (
    <Link key={key} className="label" href={`${listRoute(resource)}?q=${encodeURIComponent(`${key}=${value}`)}`}>
      <span className="muted">{key}=</span>
      {value}
    </Link>
  ));
  const annotationItems = visibleAnnotations.map(([key, value]) => (
    <div key={key} className="annotation">
      <div className="muted">{key}</div>
      <LongText text={value} />
    </div>
  ));
  return (
    <Card title="Metadata">
      <DescriptionList
        entries={[
          ["Owned by", owners],
          [
            "Labels",
            chips.length > 0 && (
              <div key="" className="labels">
                {chips}
              </div>
            ),
          ],
          ["Annotations", annotationItems.length > 0 && annotationItems],
          ["UID", <code key="">{uid}</code>],
        ]}
      />
    </Card>
  );
}

function Pods({ selection }: { selection: ListOptions }) {
  const table = useTable(PODS, selection);
  const namespace = !selection.namespace;
  const columns = useMemo(() => displayColumns(table.columns, { wide: false, namespace }), [table.columns, namespace]);
  return (
    <Card title="Pods" flush={table.items.length > 0}>
      {table.items.length > 0 && <ResourceTable resource={PODS} columns={columns} rows={table.items} />}
      {table.items.length === 0 && <ErrorNotice error={table.error} action="list these pods" />}
      {table.items.length === 0 && !table.error && <p className="muted">{table.loading ? "…" : "No pods found."}</p>}
    </Card>
  );
}

function Conditions({ conditions }: { conditions: unknown }) {
  if (!Array.isArray(conditions)) return null;
  // Conditions in custom resources can have any shape.
  const wellFormed: Condition[] = conditions.filter((condition) => typeof condition?.type === "string");
  if (wellFormed.length === 0) return null;
  return (
    <Card title="Conditions" flush>
      <SimpleTable label="Conditions" head={["Type", "Status", "Reason", "Message", "Since"]}>
        {wellFormed.map((condition) => (
          <tr key={condition.type}>
            <td>{condition.type}</td>
            <td>
              <Status tone={conditionTone(condition)}>{String(condition.status)}</Status>
            </td>
            <td>{String(condition.reason ?? "")}</td>
            <td className="prose muted">{String(condition.message ?? "")}</td>
            <td className="muted">
              <Age time={condition.lastTransitionTime} />
            </td>
          </tr>
        ))}
      </SimpleTable>
    </Card>
  );
}

function conditionTone({ type, status, reason }: Condition): Tone {
  if (reason === "PodCompleted") return "neutral";
  if (status !== "True" && status !== "False") return "warn";
  return (status === "True") === NEGATIVE_CONDITIONS.test(type) ? "warn" : "ok";
}
