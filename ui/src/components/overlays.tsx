/** What lies above the page: dialogs, menus and short messages. */
import { CircleCheck, type LucideIcon, X } from "lucide-react";
import type { ReactElement, ReactNode } from "react";
import * as Aria from "react-aria-components";
import { Store, useStore } from "../store";
import { Button } from "./controls";

interface DialogProps {
  title: string;
  onClose: () => void;
  wide?: boolean;
  children: ReactNode;
}

/** A modal dialog, open for as long as it is rendered. Its buttons go into a `div.dialog-actions`. */
export function Dialog({ title, onClose, wide, children }: DialogProps) {
  return (
    <Aria.ModalOverlay className="scrim" isOpen isDismissable onOpenChange={onClose}>
      <Aria.Modal className={wide ? "modal wide" : "modal"}>
        <Aria.Dialog className="dialog stack">
          <Aria.Heading slot="title">{title}</Aria.Heading>
          {children}
          <div className="dialog-close">
            <Button variant="quiet" icon={X} aria-label="Close" onPress={onClose} />
          </div>
        </Aria.Dialog>
      </Aria.Modal>
    </Aria.ModalOverlay>
  );
}

/** One entry of a menu. */
export interface MenuEntry {
  label: string;
  icon?: LucideIcon;
  danger?: boolean;
  run: () => void;
}

/** A menu that opens from the button that is its child. */
export function Menu({ entries, children }: { entries: MenuEntry[]; children: ReactElement }) {
  return (
    <Aria.MenuTrigger>
      {children}
      <Aria.Popover className="popover" placement="bottom end">
        <Aria.Menu className="options">
          {entries.map(({ label, icon: Icon, danger, run }) => (
            <Aria.MenuItem key={label} className={danger ? "option danger" : "option"} textValue={label} onAction={run}>
              {Icon && <Icon />}
              {label}
            </Aria.MenuItem>
          ))}
        </Aria.Menu>
      </Aria.Popover>
    </Aria.MenuTrigger>
  );
}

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
