/** Creates objects from a manifest, like `kubectl apply --server-side`. */
import { useState } from "react";
import { useLocation, useSearchParams } from "wouter";
import { findById, useDiscovery } from "../api/discovery";
import { useAction } from "../api/hooks";
import { apiVersion, objectRoute } from "../api/resources";
import { Button, ErrorNotice, Page, toast } from "../components";
import { useNamespace } from "../session/namespace";
import { type Change, planApply } from "./changes";
import { useDraft } from "./drafts";
import { Editor } from "./Editor";
import { ReviewDialog } from "./ReviewDialog";

/** The route `/create`. `?resource=` selects the initial template. */
export default function CreatePage() {
  const [, navigate] = useLocation();
  const id = useSearchParams()[0].get("resource") ?? "";
  const resource = findById(useDiscovery().resources, id);
  const namespace = useNamespace() || "default";
  const template = resource ? `apiVersion: ${apiVersion(resource)}\nkind: ${resource.kind}\nmetadata:\n  name: \n` : "";
  const { text, edit, discard } = useDraft(`create ${id}`, template);
  const [changes, setChanges] = useState<Change[]>();
  const action = useAction();
  const review = () => action.run(async () => setChanges(await planApply(text, namespace)));
  return (
    <Page fill title="Create from YAML">
      <Editor text={text} onChange={edit} onSubmit={review} />
      <ErrorNotice error={action.error} action="apply these changes" />
      <div className="row editor-actions">
        <span className="muted">
          Objects without a namespace are created in {namespace}. Separate multiple objects with ---.
        </span>
        <Button isDisabled={text === template} onPress={discard}>
          Discard
        </Button>
        <Button variant="primary" isPending={action.pending} onPress={review}>
          Review changes
        </Button>
      </div>
      {changes && (
        <ReviewDialog
          changes={changes}
          onClose={() => setChanges(undefined)}
          onApplied={(results) => {
            discard();
            toast(results.length === 1 ? "Applied 1 object." : `Applied ${results.length} objects.`);
            if (results[0]) navigate(objectRoute(results[0].resource, results[0].object.metadata));
          }}
        />
      )}
    </Page>
  );
}
