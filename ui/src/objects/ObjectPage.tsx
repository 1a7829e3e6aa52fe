/** The object page: name, status, actions and tabs. */
import "./objects.css";
import { Ghost } from "lucide-react";
import { Link } from "wouter";
import { Actions } from "../actions/Actions";
import { json } from "../api/client";
import type { DiscoveredResource } from "../api/discovery";
import { nameSelector, useAsync, useObject, useTable } from "../api/hooks";
import { apiPath, listRoute, objectRoute } from "../api/resources";
import type { KubeObject } from "../api/types";
import { Badge, EmptyState, ErrorNotice, Loading, Page } from "../components";
import { pluralTitle, rowStatus, stateTone } from "../lists/columns";
import { WithResource } from "../lists/WithResource";
import { type ObjectProps, TABS } from "./tabs";

interface RouteParams {
  id: string;
  namespace: string;
  name: string;
  tab?: string;
}

/** The route `/r/:id/:namespace/:name/:tab?`. */
export default function ObjectPage({ params }: { params: RouteParams }) {
  const route = { ...params, name: decodeName(params.name) };
  return <WithResource id={params.id}>{(resource) => <ObjectView resource={resource} route={route} />}</WithResource>;
}

function ObjectView({ resource, route }: { resource: DiscoveredResource; route: RouteParams }) {
  const { name } = route;
  const namespace = resource.namespaced ? route.namespace : undefined;
  const live = useObject(resource, namespace, name);
  // Fall back to a single GET for users who can get the object but not list it.
  const path = live.error?.code === 403 ? apiPath(resource, namespace, name) : undefined;
  const once = useAsync(path, (signal) => json<KubeObject>(path ?? "", { signal }));
  const { object, loading, error } = path ? { ...once, object: once.value } : live;
  const parent = (
    <>
      <Link href={listRoute(resource)}>{pluralTitle(resource)}</Link>
      {namespace && ` in ${namespace}`}
    </>
  );
  if (!object) {
    return (
      <Page title={name} parent={parent}>
        <ErrorNotice error={error} action={`view this ${resource.kind}`} />
        {loading && <Loading />}
        {!loading && !error && (
          <EmptyState icon={Ghost} title={`${resource.kind} not found`}>
            The object was deleted or has not been created yet. This page updates if it is created.
          </EmptyState>
        )}
      </Page>
    );
  }
  const props = { resource, object };
  const tabs = TABS.filter(({ applies }) => applies?.(props) ?? true);
  const current = tabs.find(({ id }) => id === route.tab) ?? tabs[0];
  return (
    <Page
      key={object.metadata.uid}
      title={name}
      parent={parent}
      status={<State {...props} />}
      actions={<Actions {...props} />}
      fill={current?.fill}
    >
      <nav className="tabs" aria-label="Object tabs">
        {tabs.map((tab) => (
          <Link
            key={tab.id}
            href={objectRoute(resource, object.metadata, tab.id)}
            aria-current={tab === current ? "page" : undefined}
          >
            {tab.label}
          </Link>
        ))}
      </nav>
      {current && <current.component {...props} />}
    </Page>
  );
}

function State({ resource, object: { metadata } }: ObjectProps) {
  const { columns, items } = useTable(resource, {
    namespace: metadata.namespace,
    fieldSelector: nameSelector(metadata.name),
  });
  const state = metadata.deletionTimestamp ? "Terminating" : items[0] && rowStatus(columns, items[0]);
  return state && <Badge tone={stateTone(state)}>{/^\d+\/\d+$/.test(state) ? `${state} ready` : state}</Badge>;
}

/** The router leaves reserved characters encoded, such as the colons in role names. */
function decodeName(name: string): string {
  try {
    return decodeURIComponent(name);
  } catch {
    return name;
  }
}
