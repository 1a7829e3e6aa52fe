/** The CodeMirror manifest editor. Tab accepts an open completion and otherwise moves focus out of the editor. */
import "./editor.css";
import { acceptCompletion } from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { yaml } from "@codemirror/lang-yaml";
import { foldGutter, foldKeymap, HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { forEachDiagnostic, lintKeymap } from "@codemirror/lint";
import { searchKeymap } from "@codemirror/search";
import { type ChangeSpec, EditorState, type Extension, Transaction } from "@codemirror/state";
import { EditorView, highlightActiveLine, highlightSpecialChars, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { diffLines } from "diff";
import { useEffect, useEffectEvent, useRef, useState } from "react";
import { Status } from "../components";
import { styleNonce } from "../csp";
import { findFieldRange } from "./field";
import { schemaExtensions } from "./schemaExtensions";

interface EditorProps {
  text: string;
  readOnly?: boolean;
  /** The field to select initially, such as `spec.replicas`. */
  field?: string;
  onChange: (text: string) => void;
  /** Called on Ctrl+S or Ctrl+Enter. */
  onSubmit: () => void;
}

const HIGHLIGHTS = HighlightStyle.define([
  { tag: tags.definition(tags.propertyName), color: "var(--accent)" },
  { tag: [tags.string, tags.special(tags.string)], color: "var(--ok)" },
  { tag: [tags.comment, tags.separator, tags.punctuation, tags.meta], color: "var(--muted)" },
  { tag: [tags.labelName, tags.typeName], color: "var(--violet)" },
]);

/** The editor and a status line that shows the first validation error. */
export function Editor({ text, readOnly = false, field, onChange, onSubmit }: EditorProps) {
  const host = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(null);
  const [problem, setProblem] = useState("");
  const changed = useEffectEvent(onChange);
  const submit = useEffectEvent(onSubmit);
  const initial = useEffectEvent(() => text);
  useEffect(() => {
    const listener = EditorView.updateListener.of(({ docChanged, state, transactions }) => {
      if (docChanged && !transactions.some((each) => each.annotation(Transaction.remote)))
        changed(state.doc.toString());
      setProblem(firstProblem(state));
    });
    const editor = new EditorView({
      parent: host.current ?? undefined,
      doc: initial(),
      extensions: [extensions(readOnly, () => submit()), listener],
    });
    view.current = editor;
    if (field) reveal(editor, field);
    return () => editor.destroy();
  }, [readOnly, field]);
  useEffect(() => {
    if (view.current) replaceText(view.current, text);
  }, [text]);
  return (
    <div className="card editor">
      <div ref={host} />
      <div className="editor-status" role="status">
        {problem ? (
          <Status tone="error">{problem}</Status>
        ) : (
          !readOnly && "Ctrl+Space: autocomplete · F8: next problem · Ctrl+S: review changes"
        )}
      </div>
    </div>
  );
}

function extensions(readOnly: boolean, submit: () => void): Extension {
  const run = () => {
    submit();
    return true;
  };
  const own = [
    { key: "Mod-s", run },
    { key: "Mod-Enter", run },
    { key: "Tab", run: acceptCompletion },
  ];
  return [
    EditorView.cspNonce.of(styleNonce()),
    EditorView.contentAttributes.of({ "aria-label": "YAML", tabindex: "0" }),
    EditorState.readOnly.of(readOnly),
    keymap.of([...own, ...defaultKeymap, ...historyKeymap, ...searchKeymap, ...foldKeymap, ...lintKeymap]),
    EditorView.lineWrapping,
    schemaExtensions(),
    lineNumbers(),
    foldGutter(),
    history(),
    highlightActiveLine(),
    highlightSpecialChars(),
    yaml(),
    syntaxHighlighting(HIGHLIGHTS),
  ];
}

function reveal(view: EditorView, field: string): void {
  const [anchor, head] = findFieldRange(view.state.doc.toString(), field);
  view.dispatch({ selection: { anchor, head }, effects: EditorView.scrollIntoView(anchor, { y: "center" }) });
  view.focus();
}

/** Replaces only the changed lines to preserve the cursor and scroll position. */
function replaceText(view: EditorView, text: string): void {
  const old = view.state.doc.toString();
  if (old === text) return;
  const changes: ChangeSpec[] = [];
  let from = 0;
  for (const { added, removed, value } of diffLines(old, text)) {
    if (added) changes.push({ from, insert: value });
    if (removed) changes.push({ from, to: from + value.length });
    if (!added) from += value.length;
  }
  view.dispatch({
    changes,
    annotations: [Transaction.remote.of(true), Transaction.addToHistory.of(false)],
  });
}

function firstProblem(state: EditorState): string {
  const all: string[] = [];
  forEachDiagnostic(state, ({ message }, from) => all.push(`Line ${state.doc.lineAt(from).number}: ${message}`));
  return all.length > 1 ? `${all[0]} (and ${all.length - 1} more)` : (all[0] ?? "");
}
