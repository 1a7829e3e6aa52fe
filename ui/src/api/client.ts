/** Requests to the API server with the user's bearer token. No other module calls `fetch`; no cookie is ever sent. */
import { token } from "../session/token";
import { later } from "./priority";
import type { StatusCause } from "./types";

/** A refusal by the server, or with code 0 no answer at all. */
export class ApiError extends Error {
  constructor(
    readonly code: number,
    message: string,
    readonly causes: StatusCause[] = [],
  ) {
    super(message);
  }
}

/** Query parameters. Those that are undefined or empty are left out; an array repeats its parameter. */
export type Query = Record<string, string | number | boolean | string[] | undefined>;

/** What a request may have beside its path. */
export interface RequestOptions {
  method?: string;
  query?: Query;
  /** Sent as JSON, unless it is a Blob. */
  body?: unknown;
  headers?: Record<string, string>;
  signal?: AbortSignal;
  /** A pod answers, through the proxy: any status is returned, none ends the session, and no redirect is followed. */
  foreign?: boolean;
  /** In place of the session's token; empty for none. */
  bearer?: string;
  /** No row of a view depends on it, so it waits for the lists that are under way. */
  isMinor?: boolean;
}

/** The name under which the console's writes appear in `managedFields`. */
export const FIELD_MANAGER = "coracle-console";

const PATCH_TYPES = {
  merge: "application/merge-patch+json",
  strategic: "application/strategic-merge-patch+json",
  json: "application/json-patch+json",
  apply: "application/apply-patch+yaml",
};

/** Sends a request. Throws an `ApiError` unless the answer is a success; a 401 also ends the session. */
export async function request(path: string, options: RequestOptions = {}): Promise<Response> {
  const { method, query, body, signal, foreign } = options;
  const bearer = options.bearer ?? token.get();
  if (options.isMinor) await later();
  const isJson = body !== undefined && !(body instanceof Blob);
  const headers = {
    ...(bearer && { Authorization: `Bearer ${bearer}` }),
    ...(isJson && { "Content-Type": "application/json" }),
    ...options.headers,
  };
  let response: Response;
  try {
    const payload = isJson ? JSON.stringify(body) : body;
    const redirect = foreign ? "manual" : "follow";
    response = await fetch(withQuery(path, query), {
      method,
      headers,
      body: payload,
      signal,
      redirect,
      credentials: "omit",
      cache: "no-store",
    });
  } catch (error) {
    throw signal?.aborted ? error : new ApiError(0, "The API server does not answer.");
  }
  if (response.ok || foreign) return response;
  if (response.status === 401 && bearer && bearer === token.get()) token.set("");
  throw await refusal(response);
}

/** Sends a request and decodes its answer. */
export async function json<T>(path: string, options?: RequestOptions): Promise<T> {
  return (await request(path, options)).json();
}

/** Creates an object in the collection at `path`. */
export function create<T>(path: string, body: unknown, query?: Query): Promise<T> {
  return json(path, { method: "POST", body, query: { fieldManager: FIELD_MANAGER, ...query } });
}

/** Patches the object at `path`. */
export function patch<T>(path: string, type: keyof typeof PATCH_TYPES, body: unknown, query?: Query): Promise<T> {
  const headers = { "Content-Type": PATCH_TYPES[type] };
  return json(path, { method: "PATCH", body, headers, query: { fieldManager: FIELD_MANAGER, ...query } });
}

/** Base64 with the alphabet for URLs and no padding (RFC 4648, section 5). */
export function base64url(bytes: Uint8Array): string {
  return btoa(String.fromCharCode(...bytes))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");
}

/** Any thrown value as an `ApiError`. */
export function toApiError(error: unknown): ApiError {
  return error instanceof ApiError ? error : new ApiError(0, error instanceof Error ? error.message : String(error));
}

/** `path` with its query string. */
export function withQuery(path: string, query: Query = {}): string {
  const parameters = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value === undefined || value === "") continue;
    for (const item of [value].flat()) parameters.append(name, String(item));
  }
  return parameters.size > 0 ? `${path}?${parameters}` : path;
}

async function refusal(response: Response): Promise<ApiError> {
  const text = await response.text();
  try {
    const status = JSON.parse(text);
    return new ApiError(response.status, String(status.message ?? text), status.details?.causes);
  } catch {
    return new ApiError(response.status, text.trim() || `The server answered ${response.status}.`);
  }
}
