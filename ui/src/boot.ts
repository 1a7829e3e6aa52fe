/**
 * What is asked of the server while the browser still fetches and compiles the views: the sign-in, and the lists of the
 * first view. This is a script of its own in the page, so it must not import a component.
 */
import { prefetch } from "./api/hooks";
import { surveyedLists } from "./applications/lists";
import { namespace } from "./session/namespace";
import { attempt, signInFromAddress } from "./session/session";
import { token } from "./session/token";

signInFromAddress();
// An address with a new code, pasted into an open tab, loads nothing.
window.addEventListener("hashchange", signInFromAddress);

attempt.subscribe(prefetchOverview);
prefetchOverview();

function prefetchOverview(): void {
  if (!token.get() || attempt.get().pending || location.pathname !== "/ui/") return;
  Object.values(surveyedLists(namespace.get())).forEach(prefetch);
}
