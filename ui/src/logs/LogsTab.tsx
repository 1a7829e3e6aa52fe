/** The logs of a pod, or of the pods of a workload, a Service or a node. */
import type { Pod } from "kubernetes-types/core/v1";
import { useList } from "../api/hooks";
import { PODS } from "../api/resources";
import { podListOptions } from "../api/selectors";
import type { Stored } from "../api/types";
import { ErrorNotice } from "../components";
import type { ObjectProps } from "../objects/tabs";
import { LogView } from "./LogView";

/** The Logs tab. */
export function LogsTab({ resource, object }: ObjectProps) {
  const selection = podListOptions(resource, object);
  const { items, error } = useList<Pod>(selection && PODS, selection);
  return (
    <>
      <ErrorNotice error={error} action="list these pods" />
      <LogView pods={selection ? items : [object as Stored<Pod>]} name={object.metadata.name} />
    </>
  );
}
