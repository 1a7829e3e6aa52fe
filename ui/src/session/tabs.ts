/** Shares the session between browser tabs. The channel is same-origin, so pages served by pods cannot access it. */
import { namespace } from "./namespace";
import { token } from "./token";

type Message =
  { type: "request" } | { type: "response"; token: string; namespace: string } | { type: "signOut"; token: string };

const channel = new BroadcastChannel("coracle.session");
const post = (message: Message) => channel.postMessage(message);
let isAsking = false;
// Cancel any pending request. Otherwise, after signing out, this tab could accept a session meant for another tab.
token.subscribe(() => {
  isAsking = false;
});

channel.onmessage = ({ data: message }: MessageEvent<Message>) => {
  if (message.type === "request" && token.get()) {
    post({ type: "response", token: token.get(), namespace: namespace.get() });
  } else if (message.type === "response" && isAsking) {
    namespace.set(message.namespace);
    token.set(message.token);
  } else if (message.type === "signOut" && message.token === token.get()) {
    token.set("");
  }
};

/** Adopts the session of the first tab that responds, unless this tab signs in first. */
export function askOtherTabs(): void {
  isAsking = !token.get();
  if (isAsking) post({ type: "request" });
}

/** Signs out all other tabs that share this session. */
export function endInOtherTabs(): void {
  post({ type: "signOut", token: token.get() });
}
