// Deploys, runs and rolls back with the types from openapi-typescript. test_openapi.py compiles and runs this file.
import createClient from "openapi-fetch";
import type { paths } from "./api.js";

const NAMESPACE = "/coracle/v1/namespaces/{namespace}";
const APP = `${NAMESPACE}/apps/{name}` as const;

/** Returns what the server has reported. `module` is the `cli` sample. */
export async function exercise(baseUrl: string, token: string, module: Uint8Array<ArrayBuffer>) {
  const client = createClient<paths>({ baseUrl, headers: { Authorization: `Bearer ${token}` } });
  const path = { namespace: "default", name: "typescript" };

  const deploy = (arg: string[]) =>
    client.PUT(APP, { params: { path, query: { wait: true, type: "Job", arg } }, ...binary(module) });
  const run = () =>
    client.POST(`${APP}/runs`, { params: { path, query: { wait: true } }, ...binary("input") });

  check(await deploy(["stdin"]));
  check(await deploy(["echo:second"]));
  const second = check(await run());
  const rolledBack = check(await client.POST(`${APP}/rollback`, { params: { path, query: { wait: true } } }));
  const first = check(await run());

  const params = { path: { namespace: "default" }, query: { wait: true, arg: ["exit:3"] } };
  const failed = check(await client.POST(`${NAMESPACE}/runs`, { params, ...binary(module) }));

  return [asRun(second).stdout, rolledBack.servingRelease, asRun(first).stdout, asRun(failed).exitCode];
}

/** openapi-fetch encodes a body as JSON by default, and types a binary one as a string. */
function binary(content: BodyInit) {
  return { body: "", bodySerializer: () => content, headers: { "Content-Type": "application/octet-stream" } };
}

function check<T>({ data, error }: { data?: T; error?: { message?: string } }): T {
  if (data === undefined) throw new Error(error?.message);
  return data;
}

/** With `stream=true`, the response would be text. */
function asRun<T>(run: T | string): T {
  if (typeof run === "string") throw new Error("expected a run");
  return run;
}
