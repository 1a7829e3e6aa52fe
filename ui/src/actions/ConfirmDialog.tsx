/** The confirmation dialog shared by all actions. It stays open and shows the error if the action fails. */
import type { ReactNode } from "react";
import type { ApiError } from "../api/client";
import { useAction } from "../api/hooks";
import { Button, Dialog, ErrorNotice, toast } from "../components";
import type { ObjectProps } from "../objects/tabs";

/** Props passed to every action dialog. */
export interface ActionProps extends ObjectProps {
  onClose: () => void;
}

interface ConfirmDialogProps {
  /** The submit button label, also used as the title prefix. */
  verb: string;
  name: string;
  danger?: boolean;
  wide?: boolean;
  isDisabled?: boolean;
  /** Performs the action and returns a success message. */
  run: () => Promise<string>;
  onClose: () => void;
  /** A function receives the error of the last attempt, to show its causes at their fields. */
  children: ReactNode | ((error: ApiError | undefined) => ReactNode);
}

/** A dialog that runs an action when the user confirms it. */
export function ConfirmDialog({ verb, name, danger, wide, isDisabled, run, onClose, children }: ConfirmDialogProps) {
  const action = useAction();
  const submit = async () => {
    toast(await run());
    onClose();
  };
  return (
    <Dialog title={`${verb} ${name}`} wide={wide} onClose={onClose}>
      <form
        className="stack"
        onSubmit={(event) => {
          event.preventDefault();
          if (!isDisabled && !action.pending) void action.run(submit);
        }}
      >
        {typeof children === "function" ? children(action.error) : children}
        <ErrorNotice error={action.error} action={`${verb.toLowerCase()} ${name}`} />
        <div className="dialog-actions">
          <Button onPress={onClose}>Cancel</Button>
          <Button
            type="submit"
            variant={danger ? "danger" : "primary"}
            isDisabled={isDisabled}
            isPending={action.pending}
          >
            {verb}
          </Button>
        </div>
      </form>
    </Dialog>
  );
}
