/**
 * Sends a request to an application and shows the answer as text. The console may call no other host, so it goes
 * through the API's proxy to the Service, and not through the gateway.
 */
import { Send } from "lucide-react";
import { type FormEvent, useEffect, useState } from "react";
import { useCan } from "../api/access";
import { request } from "../api/client";
import { useAsync } from "../api/hooks";
import { apiPath, SERVICES } from "../api/resources";
import { SECONDS } from "../charts/units";
import { Badge, Button, ErrorNotice, TextField } from "../components";
import type { Service } from "../diagnosis/objects";
import { useStore } from "../store";
import { justDeployed } from "../wasm/DropTarget";
import { type Application, applicationKey, isRolledOut, type State } from "./application";

/** So much of a body is read and shown. */
const BODY_CHARS_MAX = 4096;
const ANSWER_MS_MAX = 15_000;

/** An application that was just deployed is asked as soon as it is ready. */
export function Answer({ application, service, state }: { application: Application; service: Service; state: State }) {
  const { namespace, name } = service.metadata;
  const isAllowed = useCan("get", SERVICES, { namespace, name, subresource: "proxy" });
  const [path, setPath] = useState("/");
  const [sent, setSent] = useState<{ path: string; at: number }>();
  const answer = useAsync(sent && JSON.stringify(sent), (signal) => ask(service, sent?.path ?? "/", signal));
  const isNew = useStore(justDeployed) === applicationKey(application.object);
  const isDue = isNew && isAllowed && state.ready > 0 && isRolledOut(application);
  useEffect(() => {
    if (!isDue) return;
    justDeployed.set("");
    setSent({ path: "/", at: Date.now() });
  }, [isDue]);
  if (!isAllowed) return null;
  const submit = (event: FormEvent) => {
    event.preventDefault();
    setSent({ path, at: Date.now() });
  };
  const { status = 0, milliseconds = 0, type, body } = answer.value ?? {};
  return (
    <>
      <form className="ask" onSubmit={submit}>
        <TextField label="Try a path" value={path} onChange={setPath} />
        <Button type="submit" icon={Send} isDisabled={state.ready === 0} isPending={answer.loading}>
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

async function ask({ metadata, spec }: Service, path: string, signal: AbortSignal) {
  const port = spec.ports?.[0];
  const proxy = `${apiPath(SERVICES, metadata.namespace, metadata.name)}:${port?.name ?? port?.port}/proxy`;
  // Parsed on its own, so that no `..` leads out of the proxy and to the API.
  const { pathname, search } = new URL(path, "http://application");
  const began = performance.now();
  const response = await request(proxy + pathname + search, {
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
