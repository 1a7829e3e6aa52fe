/**
 * Sends a test request to an application and shows the response as text. The Content Security Policy blocks other
 * hosts, so the request bypasses the gateway and uses the API server's pod proxy with the Service's target port.
 */
import { Send } from "lucide-react";
import { type FormEvent, useEffect, useState } from "react";
import { useCan } from "../api/access";
import { request } from "../api/client";
import { useAsync } from "../api/hooks";
import { objectPath, PODS } from "../api/resources";
import { SECONDS } from "../charts/units";
import { Badge, Button, ErrorNotice, TextField } from "../components";
import type { Pod, Service } from "../diagnosis/objects";
import { isPodReady } from "../diagnosis/workloads";
import type { App } from "../releases/api";
import { RELEASE_LABEL } from "../releases/types";
import { useStore } from "../store";
import { justDeployed } from "../wasm/DropTarget";
import { type Application, applicationKey, isRolledOut, updatedPod } from "./application";

/** Maximum response body length to read and display. */
const MAX_BODY_CHARS = 4096;
const REQUEST_TIMEOUT_MS = 15_000;

/** The test request form. Sends a request automatically when a newly deployed application becomes ready. */
export function RequestForm({ application, service, app }: { application: Application; service: Service; app?: App }) {
  const { object, pods } = application;
  const isAllowed = useCan("get", PODS, { namespace: object.namespace, subresource: "proxy" });
  const [path, setPath] = useState("/");
  const [sent, setSent] = useState<{ url: string; at: number }>();
  const result = useAsync(sent && JSON.stringify(sent), (signal) => sendRequest(sent?.url ?? "", signal));
  const newest = updatedPod(application);
  const pod = newest ?? pods.find(isPodReady);
  const proxy = pod && proxyPath(pod, service);
  const deployed = useStore(justDeployed);
  const isNew =
    deployed?.key === applicationKey(object) &&
    app?.servingRelease === deployed.release &&
    newest?.metadata.labels?.[RELEASE_LABEL] === String(deployed.release);
  const shouldAutoSend = isNew && isAllowed && newest !== undefined && isRolledOut(application);
  useEffect(() => {
    if (!shouldAutoSend) return;
    justDeployed.set(undefined);
    setSent({ url: `${proxy}/`, at: Date.now() });
  }, [shouldAutoSend, proxy]);
  if (!isAllowed) return null;
  const submit = (event: FormEvent) => {
    event.preventDefault();
    // Normalize the path separately so that `..` cannot escape the proxy prefix and reach the API.
    const { pathname, search } = new URL(`http://application/${path.replace(/^\//, "")}`);
    if (proxy) setSent({ url: proxy + pathname + search, at: Date.now() });
  };
  const { status = 0, milliseconds = 0, type, body } = result.value ?? {};
  return (
    <>
      <form className="request-form" onSubmit={submit}>
        <TextField label="Request path" value={path} onChange={setPath} />
        <Button type="submit" icon={Send} isDisabled={!proxy} isPending={result.loading}>
          GET
        </Button>
      </form>
      <ErrorNotice error={result.error} />
      <div role="status" aria-label="Response" className="response">
        {result.value && (
          <>
            <div className="row">
              <Badge tone={status >= 500 ? "error" : status >= 400 ? "warn" : "ok"}>{status || "Redirect"}</Badge>
              <span className="muted">{[SECONDS.format(milliseconds / 1000), type].filter(Boolean).join(" · ")}</span>
            </div>
            {body && <pre tabIndex={0}>{body}</pre>}
          </>
        )}
      </div>
    </>
  );
}

function proxyPath(pod: Pod, { spec }: Service): string {
  const target = spec.ports?.[0]?.targetPort;
  const named = pod.spec.containers.flatMap(({ ports = [] }) => ports).find(({ name }) => name === target);
  return `${objectPath(PODS, pod)}:${named?.containerPort ?? target}/proxy`;
}

async function sendRequest(url: string, signal: AbortSignal) {
  const startedAt = performance.now();
  const response = await request(url, {
    proxied: true,
    signal: AbortSignal.any([signal, AbortSignal.timeout(REQUEST_TIMEOUT_MS)]),
  });
  const milliseconds = performance.now() - startedAt;
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let body = "";
  // Show the partial body if the response is interrupted or times out.
  const next = () => reader?.read().catch(() => undefined);
  for (let chunk = await next(); chunk?.value; chunk = await next()) {
    body += chunk.value;
    if (body.length > MAX_BODY_CHARS) break;
  }
  reader?.cancel().catch(() => {});
  const type = response.headers.get("Content-Type");
  return {
    status: response.status,
    milliseconds,
    type,
    body: body.length > MAX_BODY_CHARS ? `${body.slice(0, MAX_BODY_CHARS)}…` : body,
  };
}
