/** Unapplied edits. Drafts survive navigation but are discarded on sign-out or when the browser tab closes. */
import { token } from "../session/token";
import { Store, useStore } from "../store";

/** The original and edited text. */
export interface Draft {
  base: string;
  text: string;
}

const drafts = new Store<Record<string, Draft | undefined>>({});
token.subscribe(() => drafts.set({}));
window.addEventListener("beforeunload", (event) => {
  if (Object.values(drafts.get()).some(Boolean)) event.preventDefault();
});

/** Manages the draft stored under `key`. A new draft starts from `current`. */
export function useDraft(key: string, current: string) {
  const draft = useStore(drafts)[key];
  const set = (next: Draft | undefined) => drafts.set({ ...drafts.get(), [key]: next });
  const edit = (text: string) => {
    const base = drafts.get()[key]?.base ?? current;
    set(text === base ? undefined : { base, text });
  };
  return { draft, text: draft?.text ?? current, edit, discard: () => set(undefined) };
}
