/** The applications API (docs/guides/applications/rest-api.md). */
import { json, type RequestOptions } from "../api/client";
import { findById, useDiscovery } from "../api/discovery";
import { nameSelector } from "../api/hooks";
import { APPS, apiPath, resourceId, segment } from "../api/resources";
import { Store } from "../store";
import type { AppSpec, AppStatus } from "./types";

/** Identifies an application. */
export interface AppId {
  namespace?: string;
  name: string;
}

/** An application, as the applications API returns it. */
export interface App extends AppId {
  state: "Progressing" | "Serving" | "Running" | "Idle" | "Stopped" | "Failed";
  /** The settings that a partial change builds on: those of the serving release if the latest one has failed. */
  options: AppSpec;
  /** 0 if there is none. */
  release: number;
  servingRelease?: number;
  status: AppStatus;
  /** Side effects of the request. */
  warnings?: string[];
}

/** An immutable record of an image and its settings. */
export interface Release {
  number: number;
  state: "Pending" | "Serving" | "Retired" | "Failed" | "Superseded";
  message?: string;
  image: string;
  options: AppSpec;
  description: string;
  author: string;
  createdAt?: string;
}

/** The latest change made from this tab. Views refresh when it is set, and show its warnings. */
export const lastChange = new Store<{ path: string; count: number; warnings: string[] } | undefined>(undefined);

/** Returns the path of an application. */
export function appPath({ namespace = "", name }: AppId): string {
  return `/coracle/v1/namespaces/${segment(namespace)}/apps/${segment(name)}`;
}

/** Whether discovery shows that the cluster omits applications, as those that replace kind, k3s or envtest do. */
export function useAppsOmitted(): boolean {
  const { resources, loading, error } = useDiscovery();
  return !loading && !error && !findById(resources, resourceId(APPS));
}

/** Gets an application, or undefined if it does not exist. Avoids a 404, which browsers log as an error. */
export async function findApp(id: AppId, signal: AbortSignal): Promise<App | undefined> {
  const query = { fieldSelector: nameSelector(id.name) };
  const { items } = await json<{ items: unknown[] }>(apiPath(APPS, id.namespace), { query, signal });
  return items.length > 0 ? json<App>(appPath(id), { signal }) : undefined;
}

/** Sends a request that changes an application, by default with PATCH. Does not wait for a rollout. */
export async function changeApp(id: AppId, options: RequestOptions, subpath = ""): Promise<App> {
  const path = appPath(id);
  const app = await json<App>(path + subpath, { method: "PATCH", ...options });
  lastChange.set({ path, count: (lastChange.get()?.count ?? 0) + 1, warnings: app.warnings ?? [] });
  return app;
}

/** The message for a change that has started a release. */
export function releaseStarted({ name, release }: App): string {
  return `Deploying release ${release} of ${name}.`;
}
