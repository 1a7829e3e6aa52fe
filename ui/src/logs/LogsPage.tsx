/** Logs for all pods in the namespace, optionally filtered by a label selector. */
import type { Pod } from "kubernetes-types/core/v1";
import { useSearchParams } from "wouter";
import { useList } from "../api/hooks";
import { PODS } from "../api/resources";
import { Button, ErrorNotice, Page } from "../components";
import { useNamespace } from "../session/namespace";
import { LogView } from "./LogView";

/** The route `/logs`. */
export default function LogsPage() {
  const namespace = useNamespace();
  const [parameters, setParameters] = useSearchParams();
  const labelSelector = parameters.get("selector") ?? "";
  const { items, error } = useList<Pod>(PODS, { namespace, labelSelector });
  const selector = (
    <form
      className="row log-selector"
      onSubmit={(event) => {
        event.preventDefault();
        setParameters({ selector: String(new FormData(event.currentTarget).get("selector")) }, { replace: true });
      }}
    >
      <input
        className="input"
        name="selector"
        aria-label="Label selector"
        placeholder="Selector, e.g. app=web"
        defaultValue={labelSelector}
      />
      <Button type="submit">Select</Button>
    </form>
  );
  return (
    <Page fill title="Logs" actions={selector}>
      <ErrorNotice error={error} action={`list pods in ${namespace || "all namespaces"}`} />
      <LogView key={`${namespace} ${labelSelector}`} pods={items} name={namespace || "cluster"} />
    </Page>
  );
}
