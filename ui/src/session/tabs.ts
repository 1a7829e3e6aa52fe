/** Shares the session between browser tabs. The channel is same-origin, so pages served by pods cannot access it. */
import { namespace } from "./namespace";
import { token } from "./token";

type Message =
  { type: "request" } | { type: "response"; token: string; namespace: string } | { type: "signOut"; token: string };

const channel = new BroadcastChannel("coracle.session");
const post = (message: Message) => channel.postMessage(message);
let isRequesting = false;
// Cancel any pending request. Otherwise, after signing out, this tab could accept a session meant for another tab.
token.subscribe(() => {
  isRequesting = false;
});

channel.onmessage = ({ data: message }: MessageEvent<Message>) => {
  if (message.type === "request" && token.get()) {
    post({ type: "response", token: token.get(), namespace: namespace.get() });
  } else if (message.type === "response" && isRequesting) {
    namespace.set(message.namespace);
    token.set(message.token);
  } else if (message.type === "signOut" && message.token === token.get()) {
    token.set("");
  }
};

/** Adopts the session of the first tab that responds, unless this tab signs in first. */
export function requestSessionFromOtherTabs(): void {
  isRequesting = !token.get();
  if (isRequesting) post({ type: "request" });
}

/** Signs out all other tabs that share this session. */
export function signOutOtherTabs(): void {
  post({ type: "signOut", token: token.get() });
}
