/** The dialog for reviewing a dry run before applying it. */
import { useAction } from "../api/hooks";
import { Badge, Button, Dialog, ErrorNotice } from "../components";
import type { Change } from "./changes";
import Diff from "./Diff";

interface ReviewDialogProps {
  changes: Change[];
  onApplied: (results: Awaited<ReturnType<Change["apply"]>>[]) => void;
  onClose: () => void;
}

/** Shows the changes, and applies them in order. */
export function ReviewDialog({ changes, onApplied, onClose }: ReviewDialogProps) {
  const action = useAction();
  const apply = async () => {
    const results = [];
    for (const change of changes) results.push(await change.apply());
    onApplied(results);
  };
  return (
    <Dialog title="Review changes" wide onClose={onClose}>
      <p className="muted">This is the result of a server-side dry run, including defaults and admission changes.</p>
      {changes.map(({ title, before, after, caveat }) => (
        <div key={title} className="review-change">
          <div className="row">
            <h3>{title}</h3>
            {!before && <Badge tone="ok">new</Badge>}
            {caveat && <span className="muted">{caveat}</span>}
          </div>
          <Diff before={before} after={after} />
        </div>
      ))}
      <ErrorNotice error={action.error} action="apply these changes" />
      <div className="dialog-actions">
        <Button onPress={onClose}>Back</Button>
        <Button variant="primary" isPending={action.pending} onPress={() => action.run(apply)}>
          Apply
        </Button>
      </div>
    </Dialog>
  );
}
