/** The list page for a resource type. */
import { Plus, SearchX } from "lucide-react";
import { useEffect, useMemo, useState } from "react";
import { Link, useSearchParams } from "wouter";
import { useCan } from "../api/access";
import type { DiscoveredResource } from "../api/discovery";
import { useTable } from "../api/hooks";
import { listRoute, resourceId } from "../api/resources";
import {
  Badge,
  EmptyState,
  ErrorNotice,
  formatCount,
  Loading,
  lazyComponent,
  Page,
  SearchField,
  Toggle,
  useAfterPaint,
} from "../components";
import { useNamespace } from "../session/namespace";
import { routeIcon } from "../shell/navigation";
import { displayColumns, filterRows, pluralTitle } from "./columns";
import { WithResource } from "./WithResource";

/** Loaded in parallel with the rows, because virtual scrolling would make up a seventh of the initial bundle. */
const ResourceTable = lazyComponent(() => import("./ResourceTable"));

/** The route `/r/:id`. */
export function ListPage({ params }: { params: { id: string } }) {
  useEffect(ResourceTable.preload, []);
  return <WithResource id={params.id}>{(resource) => <List key={params.id} resource={resource} />}</WithResource>;
}

function List({ resource }: { resource: DiscoveredResource }) {
  const selected = useNamespace();
  const namespace = resource.namespaced ? selected : undefined;
  const table = useTable(resource, { namespace });
  const [parameters, setParameters] = useSearchParams();
  const filter = parameters.get("q") ?? "";
  const [wide, setWide] = useState(false);
  const columns = useMemo(
    () => displayColumns(table.columns, { wide, namespace: namespace === "" }),
    [table.columns, wide, namespace],
  );
  const applied = useAfterPaint(filter);
  const rows = useMemo(() => filterRows(table.items, applied), [table.items, applied]);
  const canCreate =
    useCan("create", resource, { namespace }) !== false &&
    resource.verbs.includes("create") &&
    resource.kind !== "Event";
  const title = pluralTitle(resource);
  const where = namespace === undefined ? "this cluster" : namespace || "all namespaces";
  const total = formatCount(table.items.length);
  return (
    <Page
      fill
      title={title}
      status={table.items.length > 0 && <Badge>{applied ? `${formatCount(rows.length)} of ${total}` : total}</Badge>}
      actions={
        canCreate && (
          <Link className="button plain" href={`/create?resource=${resourceId(resource)}`}>
            <Plus />
            Create
          </Link>
        )
      }
    >
      <ErrorNotice error={table.error} action={`list ${title} in ${where}`} />
      {table.items.length > 0 && (
        <div className="row">
          <SearchField
            label="Filter by text or label=value"
            value={filter}
            onChange={(q) => setParameters(q ? { q } : {}, { replace: true })}
          />
          {table.columns.some(({ priority }) => priority > 0) && (
            <Toggle isSelected={wide} onChange={setWide}>
              All columns
            </Toggle>
          )}
        </div>
      )}
      {rows.length > 0 && (
        <div className="card list-card">
          <ResourceTable resource={resource} columns={columns} rows={rows} />
        </div>
      )}
      {rows.length === 0 && table.loading && <Loading />}
      {rows.length === 0 && !table.loading && !table.error && (
        <NoRows
          resource={resource}
          isFiltered={table.items.length > 0}
          where={namespace === "" ? "any namespace" : where}
        />
      )}
    </Page>
  );
}

function NoRows({ resource, isFiltered, where }: { resource: DiscoveredResource; isFiltered: boolean; where: string }) {
  return (
    <div className="card">
      {isFiltered ? (
        <EmptyState icon={SearchX} title="No results match the filter" />
      ) : (
        <EmptyState icon={routeIcon(listRoute(resource))} title={`No ${pluralTitle(resource)} in ${where}`}>
          New objects appear here automatically.
        </EmptyState>
      )}
    </div>
  );
}
