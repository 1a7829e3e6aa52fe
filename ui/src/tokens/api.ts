/** Access tokens in the applications API (docs/guides/applications/permissions.md). */
import { json } from "../api/client";
import { builtIn, segment } from "../api/resources";

/** The resource that RBAC rules name. The Kubernetes API does not serve it. */
export const TOKENS = builtIn("apps.coracle.dev", "tokens", "Token", true, "v1alpha1");
/** What each role allows, from the weakest to the strongest. */
export const ROLES = {
  view: "Reads the status, releases and logs.",
  run: "Also runs jobs.",
  deploy: "Also changes code, settings and data. Deployed code can read its application's secrets.",
  admin: "Full access. In a whole namespace, this includes Secrets, pods and access tokens.",
};
const PAGE_TOKENS = 100;

/** The name of a role. */
export type Role = keyof typeof ROLES;

/** An access token, without its value. */
export interface AccessToken {
  name: string;
  namespace: string;
  role: Role;
  /** Unset if the token applies to the whole namespace. */
  app?: string;
  createdAt: string;
  createdBy: string;
  expiresAt: string;
}

/** A new access token. The server returns its value only once. */
export interface CreatedToken extends AccessToken {
  token: string;
}

/** The first tokens of a namespace. `continue` is set if there are more. */
export interface TokenList {
  items: AccessToken[];
  continue?: string;
}

/** Returns the path of a namespace's tokens, or of one token. */
export function tokensPath(namespace: string, name?: string): string {
  const collection = `/coracle/v1/namespaces/${segment(namespace)}/tokens`;
  return name === undefined ? collection : `${collection}/${segment(name)}`;
}

/** Reads up to `pages` pages of a namespace's tokens. */
export async function listTokens(namespace: string, pages: number, signal: AbortSignal): Promise<TokenList> {
  const list: TokenList = { items: [] };
  for (let index = 0; index < pages; index++) {
    const query = { limit: PAGE_TOKENS, continue: list.continue };
    const page = await json<TokenList>(tokensPath(namespace), { query, signal });
    list.items.push(...page.items);
    list.continue = page.continue;
    if (!page.continue) break;
  }
  return list;
}

/**
 * Returns the command that saves a token in a kubeconfig. The command prompts for the token, which keeps it out of the
 * shell history. A console on plain HTTP is on the user's machine, where the server accepts HTTPS on the same port.
 */
export function loginCommand(origin: string): string {
  return `coracle login ${origin.replace(/^http:/, "https:")}`;
}
