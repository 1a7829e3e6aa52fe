/** An object as YAML. It follows the object until the user types; only what the user changed is sent. */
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
import { Review } from "./Review";
import { arranged, toYaml } from "./yaml";

/** The tab. */
export default function YamlTab({ resource, object }: ObjectProps) {
  const { name, namespace, uid } = object.metadata;
  const live = useMemo(
    () => toYaml(arranged({ ...object, apiVersion: apiVersion(resource), kind: resource.kind })),
    [resource, object],
  );
  const { draft, text, edit, discard } = useDraft(uid, live);
  const mayPatch = useCan("patch", resource, { namespace, name });
  const [changes, setChanges] = useState<Change[]>();
  const field = useSearchParams()[0].get("field") ?? undefined;
  const action = useAction();
  if (mayPatch === undefined) return <Loading />;
  const readOnly = !mayPatch || !resource.verbs.includes("patch");
  const review = () =>
    draft &&
    action.run(async () => setChanges(await planEdit(resource, objectPath(resource, object), draft.base, draft.text)));
  const applied = () => {
    setChanges(undefined);
    discard();
    toast(`${name} is changed.`);
  };
  return (
    <>
      <Editor text={text} readOnly={readOnly} field={field} onChange={edit} onSubmit={review} />
      {draft && <ErrorNotice error={action.error} action="change this" />}
      <div className="row editor-actions">
        <span className="muted">
          {readOnly && "You may read this object, but not change it."}
          {!readOnly && (draft ? "Edited, not applied." : "Live until you type.")}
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
      {changes && <Review changes={changes} onApplied={applied} onClose={() => setChanges(undefined)} />}
    </>
  );
}
