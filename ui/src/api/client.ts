/**
 * API client that authenticates with the user's bearer token and never sends cookies. No other module calls `fetch`.
 */
import { token } from "../session/token";
import { waitForListsPainted } from "./priority";
import type { StatusCause } from "./types";

/** An error response from the server. Code 0 means that no response was received. */
export class ApiError extends Error {
  constructor(
    readonly code: number,
    message: string,
    readonly causes: StatusCause[] = [],
  ) {
    super(message);
  }
}

/** Query parameters. Undefined and empty values are omitted; an array repeats the parameter. */
export type Query = Record<string, string | number | boolean | string[] | undefined>;

/** Options for an API request. */
export interface RequestOptions {
  method?: string;
  query?: Query;
  /** Sent as JSON, unless it is a Blob. */
  body?: unknown;
  headers?: Record<string, string>;
  signal?: AbortSignal;
  /** For requests proxied to a pod: return any status, do not sign out on 401, and do not follow redirects. */
  proxied?: boolean;
  /** Overrides the session token. An empty string sends no token. */
  bearer?: string;
  /** Delays the request until in-flight list requests have rendered. */
  lowPriority?: boolean;
}

/** The field manager name for writes made by the console. */
export const FIELD_MANAGER = "coracle-console";

const PATCH_TYPES = {
  merge: "application/merge-patch+json",
  strategic: "application/strategic-merge-patch+json",
  json: "application/json-patch+json",
  apply: "application/apply-patch+yaml",
};

/** Sends a request. Throws an `ApiError` on a non-2xx response; a 401 also signs the user out. */
export async function request(path: string, options: RequestOptions = {}): Promise<Response> {
  const { method, query, body, signal, proxied } = options;
  const bearer = options.bearer ?? token.get();
  if (options.lowPriority) await waitForListsPainted();
  const isJson = body !== undefined && !(body instanceof Blob);
  const headers = {
    ...(bearer && { Authorization: `Bearer ${bearer}` }),
    ...(isJson && { "Content-Type": "application/json" }),
    ...options.headers,
  };
  let response: Response;
  try {
    const payload = isJson ? JSON.stringify(body) : body;
    const redirect = proxied ? "manual" : "follow";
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
    throw signal?.aborted ? error : new ApiError(0, "Failed to connect to the API server.");
  }
  if (response.ok || proxied) return response;
  if (response.status === 401 && bearer && bearer === token.get()) token.set("");
  throw await parseErrorResponse(response);
}

/** Sends a request and parses the JSON response. */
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

/** Encodes bytes as URL-safe base64 without padding (RFC 4648, section 5). */
export function base64url(bytes: Uint8Array): string {
  return btoa(String.fromCharCode(...bytes))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");
}

/** Converts any thrown value to an `ApiError`. */
export function toApiError(error: unknown): ApiError {
  return error instanceof ApiError ? error : new ApiError(0, error instanceof Error ? error.message : String(error));
}

/** Appends a query string to `path`. */
export function withQuery(path: string, query: Query = {}): string {
  const parameters = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value === undefined || value === "") continue;
    for (const item of [value].flat()) parameters.append(name, String(item));
  }
  return parameters.size > 0 ? `${path}?${parameters}` : path;
}

async function parseErrorResponse(response: Response): Promise<ApiError> {
  const text = await response.text();
  try {
    const status = JSON.parse(text);
    return new ApiError(response.status, String(status.message ?? text), status.details?.causes);
  } catch {
    return new ApiError(response.status, text.trim() || `The server responded with status ${response.status}.`);
  }
}
