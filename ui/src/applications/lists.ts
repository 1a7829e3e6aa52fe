/** The lists that every survey reads. */
import { watchSpec } from "../api/hooks";
import * as resources from "../api/resources";

/** Those of a namespace, or of all with the empty one. */
export function surveyedLists(namespace: string) {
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
