/** Text that was edited and not applied. It outlives a look at another view, but not the tab or the session. */
import { token } from "../session/token";
import { Store, useStore } from "../store";

/** An edited text, and the text that the editing began with. */
export interface Draft {
  base: string;
  text: string;
}

const drafts = new Store<Record<string, Draft | undefined>>({});
token.subscribe(() => drafts.set({}));
window.addEventListener("beforeunload", (event) => {
  if (Object.values(drafts.get()).some(Boolean)) event.preventDefault();
});

/** The draft under `key`, if there is one. Editing begins with `current`. */
export function useDraft(key: string, current: string) {
  const draft = useStore(drafts)[key];
  const set = (next: Draft | undefined) => drafts.set({ ...drafts.get(), [key]: next });
  const edit = (text: string) => {
    const base = drafts.get()[key]?.base ?? current;
    set(text === base ? undefined : { base, text });
  };
  return { draft, text: draft?.text ?? current, edit, discard: () => set(undefined) };
}
