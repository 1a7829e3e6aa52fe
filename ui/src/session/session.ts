/**
 * Sign-in and sign-out. Supports one-time codes from `coracle ui`, bearer tokens and OpenID Connect with PKCE (RFC
 * 7636).
 */
import { can, grantedNames } from "../api/access";
import { ApiError, base64url, json, request, toApiError } from "../api/client";
import { APPS, apiPath, NAMESPACES, PODS } from "../api/resources";
import type { KubeObject } from "../api/types";
import { Store } from "../store";
import { namespace } from "./namespace";
import { requestSessionFromOtherTabs, signOutOtherTabs } from "./tabs";
import { token } from "./token";

/** Whether a sign-in is in progress, and the last sign-in error. */
export const signInState = new Store<{ pending: boolean; error?: ApiError }>({ pending: false });

const CALLBACK = "/ui/oidc/callback";
const FLOW_KEY = "coracle.oidc";
/** Maximum number of namespaces to check for a user without cluster-wide access. */
const MAX_CANDIDATES = 30;

/**
 * Signs in with the code in the URL and removes it from browser history. Without a code, requests another tab's
 * session.
 */
export function signInFromUrl(): void {
  const code = new URLSearchParams(location.hash.slice(1)).get("code");
  if (code) {
    history.replaceState(null, "", location.pathname + location.search);
    void signIn(() => exchange("/ui/api/session", { code }), "This sign-in link has expired or was already used.");
  } else if (location.pathname === CALLBACK) {
    const params = new URLSearchParams(location.search);
    history.replaceState(null, "", "/ui/");
    void signIn(() => finishOidc(params), "The server rejected the token from the identity provider.");
  } else {
    requestSessionFromOtherTabs();
  }
}

/** Signs in with a bearer token. */
export function signInWithToken(pasted: string): Promise<void> {
  return signIn(async () => {
    const bearer = pasted.trim().replace(/^Bearer /, "");
    if (!/^[!-~]+$/.test(bearer)) throw new ApiError(401, "");
    return bearer;
  }, "The token is invalid or has expired.");
}

/** Redirects to the identity provider. */
export async function startOidc(): Promise<void> {
  const random = () => base64url(crypto.getRandomValues(new Uint8Array(32)));
  const flow = { state: random(), codeVerifier: random(), back: location.pathname + location.search };
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(flow.codeVerifier));
  const codeChallenge = base64url(new Uint8Array(digest));
  const body = { redirectUri: location.origin + CALLBACK, state: flow.state, codeChallenge };
  const { url } = await json<{ url: string }>("/ui/api/oidc/authorize", { method: "POST", body });
  sessionStorage.setItem(FLOW_KEY, JSON.stringify(flow));
  location.assign(url);
}

/** Clears the token, and revokes it on the server if it is a console session token. */
export function signOut(): void {
  // Sign out locally even if the request fails.
  request("/ui/api/session", { method: "DELETE" }).catch(() => {});
  signOutOtherTabs();
  namespace.set("");
  token.set("");
}

/** Fetches the current user's name. */
export async function userName(): Promise<string> {
  const body = { apiVersion: "authentication.k8s.io/v1", kind: "SelfSubjectReview" };
  const path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
  const review = await json<{ status: { userInfo: { username: string } } }>(path, {
    method: "POST",
    body,
    lowPriority: true,
  });
  return review.status.userInfo.username;
}

async function signIn(obtain: () => Promise<string>, unauthorized: string): Promise<void> {
  signInState.set({ pending: true });
  try {
    token.set(await obtain());
    const [user, hasClusterAccess] = await Promise.all([userName(), can("list", PODS)]);
    if (!hasClusterAccess && !namespace.get()) namespace.set(await guessNamespace(user));
    signInState.set({ pending: false });
  } catch (thrown) {
    const error = toApiError(thrown);
    signInState.set({ pending: false, error: error.code === 401 ? new ApiError(401, unauthorized) : error });
  }
}

async function exchange(path: string, body: unknown): Promise<string> {
  return (await json<{ token: string }>(path, { method: "POST", body, bearer: "" })).token;
}

async function finishOidc(params: URLSearchParams): Promise<string> {
  const flow = JSON.parse(sessionStorage.getItem(FLOW_KEY) ?? "null");
  sessionStorage.removeItem(FLOW_KEY);
  if (!flow || flow.state !== params.get("state")) throw new Error("This sign-in was not started in this tab.");
  const code = params.get("code");
  if (!code)
    throw new Error(
      `The identity provider returned an error: ${params.get("error_description") ?? params.get("error")}`,
    );
  history.replaceState(null, "", flow.back);
  const redirectUri = location.origin + CALLBACK;
  return exchange("/ui/api/oidc/token", { redirectUri, code, codeVerifier: flow.codeVerifier });
}

/** Probes likely namespaces, because the API cannot list those a user can access. Returns "" if none is accessible. */
async function guessNamespace(user: string): Promise<string> {
  const own = /^system:serviceaccount:([^:]+):/.exec(user)?.[1];
  // An access token for one application cannot list anything.
  if (own && (await grantedNames(APPS, own).catch(() => [])).length > 0) return own;

  const candidates = [own ?? user, "default"];
  if (await can("list", NAMESPACES)) {
    const list = await json<{ items: KubeObject[] }>(apiPath(NAMESPACES), { query: { limit: MAX_CANDIDATES } });
    candidates.push(...list.items.map(({ metadata }) => metadata.name));
  }
  const allowed = await Promise.all(candidates.map((candidate) => can("list", PODS, { namespace: candidate })));
  return candidates.find((_, index) => allowed[index]) ?? "";
}
