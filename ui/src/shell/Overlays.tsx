/** Shell overlays, loaded separately from the initial bundle. */
import * as Aria from "react-aria-components";
import { NamespacePicker, Palette } from "./Palette";
import { type Overlay, Sidebar } from "./Sidebar";

/** Renders the active overlay. */
export default function Overlays({ overlay, onOverlay }: { overlay: Overlay; onOverlay: (overlay: Overlay) => void }) {
  const close = () => onOverlay(undefined);
  if (overlay === "palette") return <Palette onClose={close} />;
  if (overlay === "namespace") return <NamespacePicker onClose={close} />;
  return (
    <Aria.ModalOverlay className="scrim" isOpen isDismissable onOpenChange={close}>
      <Aria.Modal className="drawer">
        <Aria.Dialog aria-label="Navigation">
          <Sidebar onOverlay={onOverlay} />
        </Aria.Dialog>
      </Aria.Modal>
    </Aria.ModalOverlay>
  );
}
