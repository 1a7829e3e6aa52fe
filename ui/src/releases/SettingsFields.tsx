/** The form fields for an application's settings. */
import "../wasm/wasm.css";
import type { ApiError } from "../api/client";
import { Select, TextField } from "../components";
import { type Edits, FIELDS, type Field, fieldError, fieldText, SETTINGS } from "./settings";
import type { AppSpec } from "./types";

const PLACEMENT: Field[] = ["type", "eachNode"];
const PRIMARY: Field[] = ["hosts", "env"];
const OTHERS = FIELDS.filter((field) => !PLACEMENT.includes(field) && !PRIMARY.includes(field));

interface Props {
  spec?: AppSpec;
  edits: Edits;
  onChange: (edits: Edits) => void;
  /** The response to the last submission. Its causes are shown at their fields. */
  error?: ApiError;
  isExpanded?: boolean;
}

/** Shows `spec` with `edits` applied. */
export function SettingsFields({ spec = {}, edits, onChange, error, isExpanded }: Props) {
  const input = (field: Field) => {
    const { label, placeholder, multiline, choices } = SETTINGS[field];
    const value = edits.after[field] ?? fieldText(spec, field);
    const before = field in edits.after ? edits.before : { ...edits.before, [field]: value };
    const edit = (text: string) => onChange({ before, after: { ...edits.after, [field]: text } });
    const props = { label, value, onChange: edit, error: fieldError(error, field) };
    if (!choices) return <TextField key={field} placeholder={placeholder} multiline={multiline} {...props} />;
    const options = Object.entries(choices).map(([id, label]) => ({ id, label }));
    return <Select key={field} showLabel options={options} {...props} />;
  };
  return (
    <>
      <div className="field-pair">{PLACEMENT.map(input)}</div>
      {PRIMARY.map(input)}
      <details className="deploy-more" open={isExpanded || OTHERS.some((field) => fieldError(error, field))}>
        <summary>Port, scaling, limits, data and other settings</summary>
        <div className="field-pair">{OTHERS.map(input)}</div>
      </details>
    </>
  );
}
