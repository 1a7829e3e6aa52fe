/**
 * Sends a request to an application and shows the answer as text. The console may call no other host, so it goes
 * through the API's proxy to a pod, at the port to which its Service leads, and not through the gateway.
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
import { useStore } from "../store";
import { justDeployed } from "../wasm/DropTarget";
import { type Application, applicationKey, isRolledOut, updatedPod } from "./application";

/** So much of a body is read and shown. */
const BODY_CHARS_MAX = 4096;
const ANSWER_MS_MAX = 15_000;

/** An application that was just deployed is asked as soon as it is ready. */
export function Answer({ application, service }: { application: Application; service: Service }) {
  const { object, workload, pods } = application;
  const isAllowed = useCan("get", PODS, { namespace: object.namespace, subresource: "proxy" });
  const [path, setPath] = useState("/");
  const [sent, setSent] = useState<{ url: string; at: number }>();
  const answer = useAsync(sent && JSON.stringify(sent), (signal) => ask(sent?.url ?? "", signal));
  const newest = updatedPod(application);
  const pod = newest ?? pods.find(isPodReady);
  const proxy = pod && proxyPath(pod, service);
  const deployed = useStore(justDeployed);
  const isNew = deployed?.key === applicationKey(object) && (workload?.metadata.generation ?? 0) >= deployed.generation;
  const isDue = isNew && isAllowed && newest !== undefined && isRolledOut(application);
  useEffect(() => {
    if (!isDue) return;
    justDeployed.set(undefined);
    setSent({ url: `${proxy}/`, at: Date.now() });
  }, [isDue, proxy]);
  if (!isAllowed) return null;
  const submit = (event: FormEvent) => {
    event.preventDefault();
    // Parsed on its own, so that no `..` leads out of the proxy and to the API.
    const { pathname, search } = new URL(`http://application/${path.replace(/^\//, "")}`);
    if (proxy) setSent({ url: proxy + pathname + search, at: Date.now() });
  };
  const { status = 0, milliseconds = 0, type, body } = answer.value ?? {};
  return (
    <>
      <form className="ask" onSubmit={submit}>
        <TextField label="Try a path" value={path} onChange={setPath} />
        <Button type="submit" icon={Send} isDisabled={!proxy} isPending={answer.loading}>
          GET
        </Button>
      </form>
      <ErrorNotice error={answer.error} />
      <div role="status" aria-label="Answer" className="answer">
        {answer.value && (
          <>
            <div className="row">
              <Badge tone={status >= 500 ? "bad" : status >= 400 ? "warn" : "ok"}>{status || "Redirect"}</Badge>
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

async function ask(url: string, signal: AbortSignal) {
  const began = performance.now();
  const response = await request(url, {
    foreign: true,
    signal: AbortSignal.any([signal, AbortSignal.timeout(ANSWER_MS_MAX)]),
  });
  const milliseconds = performance.now() - began;
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let body = "";
  // An answer that breaks off or never ends is shown as far as it came.
  const next = () => reader?.read().catch(() => undefined);
  for (let chunk = await next(); chunk?.value; chunk = await next()) {
    body += chunk.value;
    if (body.length > BODY_CHARS_MAX) break;
  }
  reader?.cancel().catch(() => {});
  const type = response.headers.get("Content-Type");
  return {
    status: response.status,
    milliseconds,
    type,
    body: body.length > BODY_CHARS_MAX ? `${body.slice(0, BODY_CHARS_MAX)}…` : body,
  };
}
