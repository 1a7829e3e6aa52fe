/** The dialog that all actions share: it asks, does, and stays open to show a refusal. */
import type { ReactNode } from "react";
import { useAction } from "../api/hooks";
import { Button, Dialog, ErrorNotice, toast } from "../components";
import type { ObjectProps } from "../objects/tabs";

/** What the dialog of an action is given. */
export interface ActionProps extends ObjectProps {
  onClose: () => void;
}

interface ConfirmProps {
  /** The button's label, which the title begins with. */
  verb: string;
  name: string;
  danger?: boolean;
  wide?: boolean;
  isDisabled?: boolean;
  /** Does it, and returns the words that confirm it. */
  run: () => Promise<string>;
  onClose: () => void;
  children: ReactNode;
}

/** A form in a dialog. */
export function Confirm({ verb, name, danger, wide, isDisabled, run, onClose, children }: ConfirmProps) {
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
        {children}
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
