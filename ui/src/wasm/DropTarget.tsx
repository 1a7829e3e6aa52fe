/** Opens the deploy dialog for a file dropped on the page or selected in the file picker. */
import "./wasm.css";
import { Upload } from "lucide-react";
import { useEffect, useState } from "react";
import { Button, lazyComponent } from "../components";
import type { AppId } from "../releases/api";
import { Store, useStore } from "../store";

const DeployDialog = lazyComponent(() => import("./DeployDialog"));
const selected = new Store<{ file: File; target?: AppId } | undefined>(undefined);

/** The most recently deployed application. Cleared once its page sends the first test request. */
export const justDeployed = new Store<{ key: string; release: number } | undefined>(undefined);

/** Opens the file picker. */
export function chooseModule(): void {
  chooseCode(undefined);
}

/** Opens the file picker to update `target`, or else the application that is named like the file. */
export function chooseCode(target: AppId | undefined): void {
  const input = Object.assign(document.createElement("input"), { type: "file", accept: ".wasm,.tar,.tgz,.gz" });
  input.onchange = () => selected.set(input.files?.[0] && { file: input.files[0], target });
  input.click();
}

/** A keyboard-accessible alternative to drag and drop. */
export function DeployButton() {
  return (
    <Button variant="primary" icon={Upload} onPress={chooseModule}>
      Deploy a module
    </Button>
  );
}

/** Rendered once, by the shell. */
export function DropTarget() {
  const { file, target } = useStore(selected) ?? {};
  const [isOver, setOver] = useState(false);
  useEffect(() => {
    const abort = new AbortController();
    // dragenter and dragleave fire for every nested element, so track the depth.
    let depth = 0;
    const listen = (type: "dragenter" | "dragleave" | "dragover" | "drop", handle: (event: DragEvent) => void) => {
      const listener = (event: DragEvent) => {
        if (!event.dataTransfer?.types.includes("Files")) return;
        event.preventDefault();
        event.stopPropagation();
        handle(event);
        setOver(depth > 0);
      };
      window.addEventListener(type, listener, { signal: abort.signal, capture: true });
    };
    listen("dragenter", () => depth++);
    listen("dragleave", () => depth--);
    listen("dragover", () => {});
    listen("drop", ({ dataTransfer }) => {
      depth = 0;
      selected.set(dataTransfer?.files[0] && { file: dataTransfer.files[0] });
    });
    return () => {
      abort.abort();
      selected.set(undefined);
    };
  }, []);
  return (
    <>
      {isOver && (
        <div className="drop-target">
          <Upload />
          Drop a .wasm file to deploy it
        </div>
      )}
      {file && (
        <DeployDialog
          key={`${file.name} ${file.lastModified}`}
          file={file}
          target={target}
          onClose={() => selected.set(undefined)}
        />
      )}
    </>
  );
}
