/** Buttons and fields. */
import { Check, ChevronDown, type LucideIcon, Search } from "lucide-react";
import type { ReactNode } from "react";
import * as Aria from "react-aria-components";

interface ButtonProps extends Omit<Aria.ButtonProps, "children" | "className"> {
  variant?: "plain" | "primary" | "danger" | "quiet";
  icon?: LucideIcon;
  children?: ReactNode;
}

/** A button. One with an icon alone needs an `aria-label`. */
export function Button({ variant = "plain", icon: Icon, isPending, children, ...props }: ButtonProps) {
  // React Aria's own pending state leaves announcements behind that name a button which is gone.
  const pending = isPending && { "aria-disabled": true, onPress: undefined };
  return (
    <Aria.Button {...props} {...pending} className={`button ${variant}${children ? "" : " icon-only"}`}>
      {Icon && <Icon />}
      {children}
    </Aria.Button>
  );
}

/** A button that stays pressed. */
export function Toggle({ children, ...props }: Aria.ToggleButtonProps & { children: ReactNode }) {
  return (
    <Aria.ToggleButton {...props} className="button plain">
      {children}
    </Aria.ToggleButton>
  );
}

interface TextFieldProps extends Aria.TextFieldProps {
  label: string;
  description?: ReactNode;
  placeholder?: string;
  multiline?: boolean;
}

/** A labelled field for text. */
export function TextField({ label, description, placeholder, multiline, ...props }: TextFieldProps) {
  const Input = multiline ? Aria.TextArea : Aria.Input;
  return (
    <Aria.TextField {...props} className="field">
      <Aria.Label>{label}</Aria.Label>
      <Input className="input" placeholder={placeholder} spellCheck={false} autoCapitalize="off" />
      {description && <Aria.Text slot="description">{description}</Aria.Text>}
      <Aria.FieldError className="field-error" />
    </Aria.TextField>
  );
}

/** A field that narrows what is shown. The key `/` moves the focus to it. */
export function SearchField({ label, ...props }: Aria.SearchFieldProps & { label: string }) {
  return (
    <Aria.SearchField {...props} aria-label={label} className="search-field">
      <Search />
      <Aria.Input className="input" placeholder={label} spellCheck={false} />
    </Aria.SearchField>
  );
}

/** A checkbox with its label. */
export function Checkbox({ children, ...props }: Aria.CheckboxProps & { children: ReactNode }) {
  return (
    <Aria.Checkbox {...props} className="checkbox">
      <span className="checkbox-box">
        <Check />
      </span>
      <span>{children}</span>
    </Aria.Checkbox>
  );
}

interface SelectProps {
  label: string;
  /** In a toolbar the label is for screen readers only. */
  showLabel?: boolean;
  value: string;
  options: readonly { id: string; label: string }[];
  onChange: (id: string) => void;
}

/** A choice of one among a few. It is the browser's own, which phones and screen readers know best. */
export function Select({ label, showLabel, value, options, onChange }: SelectProps) {
  return (
    <label className="field">
      <span className={showLabel ? "field-label" : "visually-hidden"}>{label}</span>
      <span className="select">
        <select className="input" value={value} onChange={(event) => onChange(event.target.value)}>
          {options.map((option) => (
            <option key={option.id} value={option.id}>
              {option.label}
            </option>
          ))}
        </select>
        <ChevronDown />
      </span>
    </label>
  );
}
