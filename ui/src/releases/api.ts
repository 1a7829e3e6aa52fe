/** The applications API (docs/guides/applications/rest-api.md), and the objects that it manages. */
import { json, type RequestOptions } from "../api/client";
import { apiPath, DEPLOYMENTS } from "../api/resources";
import type { KubeObject } from "../api/types";
import { Store } from "../store";

/** Identifies an application. */
export interface AppId {
  namespace?: string;
  name: string;
}

/** Settings, by the names of their query parameters. */
export type Options = Record<string, string | number | boolean | string[] | undefined>;

/** An application. Its state and options are those of the latest release. */
export interface App extends AppId {
  state: "Progressing" | "Serving" | "Idle" | "Failed";
  message?: string;
  generation: number;
  replicas: number;
  options: Options;
  release: number;
  servingRelease?: number;
  hosts?: string[];
  secretNames?: string[];
  volumeClaim?: string;
  lastBackup?: string;
}

/** An immutable record of an image and its settings. */
export interface Release {
  number: number;
  state: "Pending" | "Serving" | "Retired" | "Failed" | "Superseded";
  message?: string;
  image: string;
  description: string;
  author: string;
  createdAt?: string;
}

/** Counts the changes made from this tab, so that views refresh immediately. */
export const changeCount = new Store(0);

/** Returns the path of an application. */
export function appPath({ namespace = "", name }: AppId): string {
  return `/coracle/v1/namespaces/${encodeURIComponent(namespace)}/apps/${encodeURIComponent(name)}`;
}

/** Gets an application, or undefined if it does not exist. Avoids a 404, which browsers log as an error. */
export async function findApp(id: AppId, signal: AbortSignal): Promise<App | undefined> {
  const query = { fieldSelector: `metadata.name=${id.name}` };
  const { items } = await json<{ items: KubeObject[] }>(apiPath(DEPLOYMENTS, id.namespace), { query, signal });
  return items.some(isManaged) ? json<App>(appPath(id), { signal }) : undefined;
}

/** Sends a request that creates a release, by default with PATCH. Does not wait for the rollout. */
export async function createRelease(id: AppId, options: RequestOptions, subpath = ""): Promise<App> {
  const app = await json<App>(appPath(id) + subpath, { method: "PATCH", ...options });
  changeCount.set(changeCount.get() + 1);
  return app;
}

/** Whether the applications API manages an object. */
export function isManaged({ metadata }: KubeObject): boolean {
  return metadata.labels?.["app.kubernetes.io/managed-by"] === "coracle-run";
}

/** Whether a pod only tests a release. It never becomes ready, and the release reports its outcome. */
export function isTrialPod(pod: KubeObject): boolean {
  const { name, labels } = pod.metadata;
  return isManaged(pod) && name.replace(/\d+$/, "") === `${labels?.["app.kubernetes.io/name"]}-trial-`;
}
