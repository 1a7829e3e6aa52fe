/** The YAML view of an object. It updates live until the user edits it, and only the user's changes are sent. */
import { useMemo, useState } from "react";
import { useSearchParams } from "wouter";
import { useCan } from "../api/access";
import { useAction } from "../api/hooks";
import { apiVersion, objectPath } from "../api/resources";
import { Button, ErrorNotice, Loading, toast } from "../components";
import type { ObjectProps } from "../objects/tabs";
import { type Change, planEdit } from "./changes";
import { useDraft } from "./drafts";
import { Editor } from "./Editor";
import { ReviewDialog } from "./ReviewDialog";
import { forDisplay, toYaml } from "./yaml";

/** The YAML tab. */
export default function YamlTab({ resource, object }: ObjectProps) {
  const { name, namespace, uid } = object.metadata;
  const live = useMemo(
    () => toYaml(forDisplay({ ...object, apiVersion: apiVersion(resource), kind: resource.kind })),
    [resource, object],
  );
  const { draft, text, edit, discard } = useDraft(uid, live);
  const canPatch = useCan("patch", resource, { namespace, name });
  const [changes, setChanges] = useState<Change[]>();
  const field = useSearchParams()[0].get("field") ?? undefined;
  const action = useAction();
  if (canPatch === undefined) return <Loading />;
  const readOnly = !canPatch || !resource.verbs.includes("patch");
  const review = () =>
    draft &&
    action.run(async () => setChanges(await planEdit(resource, objectPath(resource, object), draft.base, draft.text)));
  const applied = () => {
    setChanges(undefined);
    discard();
    toast(`Updated ${name}.`);
  };
  return (
    <>
      <Editor text={text} readOnly={readOnly} field={field} onChange={edit} onSubmit={review} />
      {draft && <ErrorNotice error={action.error} action="edit this object" />}
      <div className="row editor-actions">
        <span className="muted">
          {readOnly && "You have read-only access to this object."}
          {!readOnly && (draft ? "You have unapplied changes." : "Updates live until you start editing.")}
        </span>
        {!readOnly && (
          <>
            <Button isDisabled={!draft} onPress={discard}>
              Discard
            </Button>
            <Button variant="primary" isDisabled={!draft} isPending={action.pending} onPress={review}>
              Review changes
            </Button>
          </>
        )}
      </div>
      {changes && <ReviewDialog changes={changes} onApplied={applied} onClose={() => setChanges(undefined)} />}
    </>
  );
}
