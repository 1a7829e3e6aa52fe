/** Toast notifications. */
import { CircleCheck } from "lucide-react";
import { Store, useStore } from "../store";

const TOAST_MS = 4000;
const message = new Store("");
let toastTimer: ReturnType<typeof setTimeout> | undefined;

/** Shows a success message for a few seconds. Show errors inline instead, so that they stay visible. */
export function toast(text: string): void {
  clearTimeout(toastTimer);
  message.set(text);
  toastTimer = setTimeout(() => message.set(""), TOAST_MS);
}

/** The container for toast messages. */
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
