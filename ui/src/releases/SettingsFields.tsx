/** The form fields for an application's options. */
import "../wasm/wasm.css";
import { Select, TextField } from "../components";
import type { Options } from "./api";
import { type Edits, FIELDS, fieldText, LINE_LISTS, type Option } from "./settings";

const CHOICES: Partial<Record<Option, { id: string; label: string }[]>> = {
  issuer: [
    { id: "", label: "None (self-signed)" },
    { id: "cluster", label: "Cluster (.localhost, .test)" },
    { id: "acme", label: "ACME" },
  ],
  spa: [
    { id: "", label: "Off" },
    { id: "true", label: "Serve /index.html" },
  ],
};
const PRIMARY: Option[] = ["host", "env"];
const OTHERS = (Object.keys(FIELDS) as Option[]).filter((option) => !PRIMARY.includes(option));

interface Props {
  options?: Options;
  edits: Edits;
  onChange: (edits: Edits) => void;
  isExpanded?: boolean;
}

/** Shows `options` with `edits` applied. */
export function SettingsFields({ options = {}, edits, onChange, isExpanded }: Props) {
  const field = (option: Option) => {
    const [label, placeholder] = FIELDS[option];
    const value = edits.after[option] ?? fieldText(options, option);
    const before = option in edits.after ? edits.before : { ...edits.before, [option]: value };
    const edit = (text: string) => onChange({ before, after: { ...edits.after, [option]: text } });
    const props = { label, value, onChange: edit };
    const choices = CHOICES[option];
    if (choices) return <Select key={option} showLabel options={choices} {...props} />;
    return <TextField key={option} placeholder={placeholder} multiline={LINE_LISTS.includes(option)} {...props} />;
  };
  return (
    <>
      {PRIMARY.map(field)}
      <details className="deploy-more" open={isExpanded}>
        <summary>Port, scaling, limits, data and other settings</summary>
        <div className="field-pair">{OTHERS.map(field)}</div>
      </details>
    </>
  );
}
