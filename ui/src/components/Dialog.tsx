/** Modal dialogs. React Aria traps focus and hides the rest of the page from screen readers. */
import { X } from "lucide-react";
import type { ReactNode } from "react";
import * as Aria from "react-aria-components";
import { Button } from "./controls";

interface DialogProps {
  title: string;
  onClose: () => void;
  wide?: boolean;
  /** Whether a click outside the dialog closes it. */
  isDismissable?: boolean;
  children: ReactNode;
}

/** A modal dialog that is open while mounted. Put its buttons in a `div.dialog-actions`. */
export function Dialog({ title, onClose, wide, isDismissable = true, children }: DialogProps) {
  return (
    <Aria.ModalOverlay className="scrim" isOpen isDismissable={isDismissable} onOpenChange={onClose}>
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
