/** Short messages that confirm what was done. */
import { CircleCheck } from "lucide-react";
import { Store, useStore } from "../store";

const TOAST_MS = 4000;
const message = new Store("");
let toastTimer: ReturnType<typeof setTimeout> | undefined;

/** Confirms for a few seconds that something was done. Failures belong where they happened, and stay. */
export function toast(text: string): void {
  clearTimeout(toastTimer);
  message.set(text);
  toastTimer = setTimeout(() => message.set(""), TOAST_MS);
}

/** Where `toast` shows its text. */
export function Toaster() {
  const text = useStore(message);
  return (
    <div className="toaster" role="status">
      {text && (
        <div className="toast">
          <CircleCheck />
          {text}
        </div>
      )}
    </div>
  );
}
