/** A new tab gets the session of one that is open. Only pages of the console's origin hear this; those of pods have others. */
import { namespace } from "./namespace";
import { token } from "./token";

type Message =
  { type: "asked" } | { type: "offered"; token: string; namespace: string } | { type: "ended"; token: string };

const channel = new BroadcastChannel("coracle.session");
const post = (message: Message) => channel.postMessage(message);
let isAsking = false;
// Otherwise a tab that nobody answered would take, once signed out, what is offered to another.
token.subscribe(() => {
  isAsking = false;
});

channel.onmessage = ({ data: message }: MessageEvent<Message>) => {
  if (message.type === "asked" && token.get()) {
    post({ type: "offered", token: token.get(), namespace: namespace.get() });
  } else if (message.type === "offered" && isAsking) {
    namespace.set(message.namespace);
    token.set(message.token);
  } else if (message.type === "ended" && message.token === token.get()) {
    token.set("");
  }
};

/** Takes the session of the first tab that answers, unless this one has its own by then. */
export function askOtherTabs(): void {
  isAsking = !token.get();
  if (isAsking) post({ type: "asked" });
}

/** Signs out the tabs that share this one's session. */
export function endInOtherTabs(): void {
  post({ type: "ended", token: token.get() });
}
