/** The watches required for application analysis. */
import { watchSpec } from "../api/hooks";
import * as resources from "../api/resources";

/** Returns the watch specs for a namespace, or for all namespaces if it is empty. */
export function inventoryWatchSpecs(namespace: string) {
  const list = (resource: resources.Resource, fieldSelector?: string) =>
    watchSpec(resource, "objects", { namespace, fieldSelector });
  return {
    pods: list(resources.PODS),
    deployments: list(resources.DEPLOYMENTS),
    statefulSets: list(resources.STATEFUL_SETS),
    daemonSets: list(resources.DAEMON_SETS),
    jobs: list(resources.JOBS),
    cronJobs: list(resources.CRON_JOBS),
    services: list(resources.SERVICES),
    ingresses: list(resources.INGRESSES),
    claims: list(resources.CLAIMS),
    warnings: list(resources.EVENTS, "type=Warning"),
  };
}
