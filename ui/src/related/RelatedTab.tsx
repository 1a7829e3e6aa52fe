/** A graph of an object's owners and dependents, rendered as nested lists for screen readers. */
import "./related.css";
import { Network } from "lucide-react";
import { useMemo, useState } from "react";
import { Link } from "wouter";
import { findByKind, useDiscovery } from "../api/discovery";
import { useAsync, useWatches, watchSpec } from "../api/hooks";
import { listRoute, objectRoute } from "../api/resources";
import type { Row } from "../api/types";
import { Button, EmptyState, ErrorNotice, Loading, Status } from "../components";
import { rowStatus, stateTone } from "../lists/columns";
import type { ObjectProps } from "../objects/tabs";
import { routeIcon } from "../shell/navigation";
import { flatten, type GraphObject, ownershipTree, type TreeNode } from "./ownership";
import { scan } from "./scan";

/** Kinds that controllers can create at any time. They are watched even if the graph has none yet. */
const ALWAYS_WATCHED_KINDS = ["Pod", "ReplicaSet", "Job", "EndpointSlice", "ControllerRevision"];
/** Page size for an owner's dependents. */
const CHILDREN_STEP = 12;

/** Renders the graph and watches the kinds it contains. */
export function RelatedTab({ resource, object: { metadata } }: ObjectProps) {
  const { namespace, uid } = metadata;
  const { value, error } = useAsync(uid, () => scan(namespace));
  const self = useMemo(() => ({ kind: resource.kind, resource, metadata }), [resource, metadata]);
  const watched = useMemo(() => {
    const related = new Set(flatten(ownershipTree(self, value?.members ?? [])).map((member) => member.resource));
    return (
      value?.resources.filter((kind) => related.has(kind) || (namespace && ALWAYS_WATCHED_KINDS.includes(kind.kind))) ??
      []
    );
  }, [self, value, namespace]);
  const tables = useWatches<Row>(watched.map((kind) => watchSpec(kind, "table", { namespace })));
  if (error) return <ErrorNotice error={error} />;
  if (!value || tables.some(({ loading }) => loading)) return <Loading />;
  const members = watched.flatMap((kind, index): GraphObject[] => {
    const { items = [], columns = [] } = tables[index] ?? {};
    return items.map((row) => ({
      kind: kind.kind,
      resource: kind,
      metadata: row.metadata,
      state: rowStatus(columns, row),
    }));
  });
  const roots = ownershipTree(self, members);
  return (
    <>
      {roots.some(({ children }) => children.length > 0) ? (
        <section className="card graph" aria-label="Owners and dependents">
          <Tree branches={roots} current={uid} />
        </section>
      ) : (
        <div className="card">
          <EmptyState icon={Network} title="No related objects">
            This object has no owners or dependents.
          </EmptyState>
        </div>
      )}
      {value.incomplete && <p className="muted">Resource types that you cannot list are not shown.</p>}
    </>
  );
}

function Tree({ branches, current }: { branches: TreeNode[]; current: string }) {
  const [visible, setVisible] = useState(CHILDREN_STEP);
  return (
    <ul>
      {branches.slice(0, visible).map(({ member, children }) => (
        <li key={member.metadata.uid}>
          <Vertex member={member} owned={children[0]?.member} isCurrent={member.metadata.uid === current} />
          {children.length > 0 && <Tree branches={children} current={current} />}
        </li>
      ))}
      {branches.length > visible && (
        <li>
          <Button onPress={() => setVisible(visible + CHILDREN_STEP)}>{branches.length - visible} more</Button>
        </li>
      )}
    </ul>
  );
}

function Vertex({ member, owned, isCurrent }: { member: GraphObject; owned?: GraphObject; isCurrent: boolean }) {
  const { kind, metadata, state } = member;
  const { resources } = useDiscovery();
  // Resolve an owner that was not listed, such as a pod's node, from the owner reference.
  const reference = owned?.metadata.ownerReferences?.find(({ uid }) => uid === metadata.uid);
  const resource = member.resource ?? findByKind(resources, reference ?? {});
  const Icon = routeIcon(resource ? listRoute(resource) : "");
  const content = (
    <>
      <Icon />
      <span className="vertex-kind">
        {kind}
        {state && <Status tone={stateTone(state)}>{state}</Status>}
      </span>
      <strong className="truncate">{metadata.name}</strong>
    </>
  );
  if (!resource) return <div className="vertex">{content}</div>;
  const route = objectRoute(resource, { namespace: owned?.metadata.namespace, ...metadata });
  return (
    <Link className="vertex" href={route} title={metadata.name} aria-current={isCurrent || undefined}>
      {content}
    </Link>
  );
}
