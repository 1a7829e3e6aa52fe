/** Watches and analyzes the objects that make up applications. */
import { useEffect, useMemo, useState } from "react";
import { useCan } from "../api/access";
import type { ApiError } from "../api/client";
import { findById, useDiscovery } from "../api/discovery";
import { type ListOptions, useList, useWatch } from "../api/hooks";
import * as resources from "../api/resources";
import type {
  Claim,
  Event,
  Gateway,
  HttpRoute,
  Ingress,
  Node,
  Pod,
  Secret,
  Service,
  Workload,
} from "../diagnosis/objects";
import { useAppsByName, useGrantedAppNames } from "../releases/grantedApps";
import type { AppObject } from "../releases/types";
import { type Analysis, analyze, type Inventory } from "./analysis";
import { useTimeSliced } from "./timeSlice";
import { inventoryWatchSpecs } from "./watchSpecs";

/** Refresh interval for time-dependent findings, such as certificate expiry. */
const CLOCK_MS = 5000;

/** The latest analysis and its loading state. */
export interface AnalysisState extends Analysis {
  inventory: Inventory;
  loading: boolean;
  /** Whether Apps without a workload may still be missing. They are listed after discovery. */
  loadingApps?: boolean;
  /** Error from listing pods. Errors from other lists are ignored. */
  error?: ApiError;
}

const INITIAL_STATE: AnalysisState = { applications: [], problems: [], inventory: {}, loading: true };

/** Analyzes the applications in a namespace, or in all namespaces if it is empty. */
export function useAnalysis(namespace: string): AnalysisState {
  const scope = { namespace };
  const { resources: served, loading: isDiscovering } = useDiscovery();
  const specs = inventoryWatchSpecs(namespace);
  const core = {
    pods: useWatch<Pod>(specs.pods),
    deployments: useWatch<Workload>(specs.deployments),
    statefulSets: useWatch<Workload>(specs.statefulSets),
    daemonSets: useWatch<Workload>(specs.daemonSets),
    jobs: useWatch<Workload>(specs.jobs),
    cronJobs: useWatch<Workload>(specs.cronJobs),
    services: useWatch<Service>(specs.services),
    ingresses: useWatch<Ingress>(specs.ingresses),
  };
  const appResource = findById(served, resources.resourceId(resources.APPS));
  const canListApps = useCan("list", resources.APPS, { namespace: namespace || undefined });
  const apps = useList<AppObject>(canListApps ? appResource : undefined, scope);
  const grantedNames = useGrantedAppNames(namespace);
  const grantedApps = useAppsByName(namespace, grantedNames);
  const isLimitedToApps = Boolean(grantedNames?.length);
  const loadingApps = isDiscovering || !grantedNames || (isLimitedToApps ? !grantedApps : apps.loading);
  const httpRoutes = useIfAllowed<HttpRoute>(findById(served, "httproutes.gateway.networking.k8s.io"), scope);
  // A route's Gateway is often in another namespace.
  const gatewayResource =
    httpRoutes?.length || !namespace ? findById(served, "gateways.gateway.networking.k8s.io") : undefined;
  const allGateways = useIfAllowed<Gateway>(gatewayResource, {});
  const gateways = useIfAllowed<Gateway>(allGateways ? undefined : gatewayResource, scope) ?? allGateways;
  // Read Secrets only if a route uses TLS.
  const hasTls =
    core.ingresses.items.some(({ spec }) => spec.tls) ||
    gateways?.some(({ spec }) => spec.listeners.some(({ tls }) => tls));
  const loading = Object.values(core).some((list) => list.loading);
  const inventory: Inventory = {
    ...Object.fromEntries(Object.entries(core).map(([name, list]) => [name, loadedItems<unknown>(list)])),
    apps: isLimitedToApps ? grantedApps : loadedItems(apps),
    httpRoutes,
    gateways,
    claims: loadedItems(useWatch<Claim>(specs.claims)),
    warnings: loadedItems(useWatch<Event>(specs.warnings)),
    secrets: useIfAllowed<Secret>(hasTls ? resources.SECRETS : undefined, {
      namespace,
      fieldSelector: "type=kubernetes.io/tls",
    }),
    nodes: useIfAllowed<Node>(resources.NODES, {}),
  };
  const now = useNow();
  // A user who is limited to some Apps is not expected to see pods.
  const isDenialExpected = core.pods.error?.code === 403 && (!grantedNames || isLimitedToApps);
  const error = isDenialExpected ? undefined : core.pods.error;
  // Lists arrive one at a time during page load. Skip the analysis until all have loaded.
  const lists = Object.values(inventory).map((list) => (loading ? undefined : list));
  // biome-ignore lint/correctness/useExhaustiveDependencies: inventory changes on every render, but its lists are stable
  const input = useMemo(
    () => ({ namespace, inventory: loading ? {} : inventory, now, loading, loadingApps }),
    [...lists, namespace, now, loading, loadingApps],
  );
  const result = useTimeSliced(input, function* (input) {
    return { ...input, ...(yield* analyze(input.inventory, input.now)) };
  });
  return { ...(result?.namespace === namespace ? result : INITIAL_STATE), error };
}

/** Watches a resource only if the user can list it, which avoids 403 errors for commonly restricted resources. */
function useIfAllowed<T>(resource: resources.Resource | undefined, selection: ListOptions) {
  const isAllowed = useCan("list", resource ?? resources.PODS, { namespace: selection.namespace || undefined });
  const list = useList<T>(isAllowed ? resource : undefined, selection);
  return isAllowed && resource ? loadedItems(list) : undefined;
}

/** Returns the items once loaded. Keeps stale items while the server is unreachable. */
function loadedItems<T>(list: { items: readonly T[]; loading: boolean; error?: ApiError }): readonly T[] | undefined {
  return list.loading || (list.error && list.items.length === 0) ? undefined : list.items;
}

function useNow(): number {
  const [now, setNow] = useState(Date.now);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), CLOCK_MS);
    return () => clearInterval(timer);
  }, []);
  return now;
}
