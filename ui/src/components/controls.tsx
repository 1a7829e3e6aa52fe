/** Basic controls. They use native elements to keep React Aria out of the initial bundle. */
import { ChevronDown, type LucideIcon, Search } from "lucide-react";
import type { ComponentProps, ReactNode } from "react";

interface ButtonProps extends Omit<ComponentProps<"button">, "className" | "disabled" | "onClick"> {
  variant?: "plain" | "primary" | "danger" | "quiet";
  icon?: LucideIcon;
  isDisabled?: boolean;
  /** The action is in progress. The button keeps focus but ignores presses. */
  isPending?: boolean;
  onPress?: () => void;
}

/** A button. Icon-only buttons need an `aria-label`. */
export function Button({
  variant = "plain",
  icon: Icon,
  isDisabled,
  isPending,
  onPress,
  children,
  ...props
}: ButtonProps) {
  return (
    <button
      type="button"
      title={props["aria-label"]}
      {...props}
      className={`button ${variant}${children ? "" : " icon-only"}`}
      disabled={isDisabled}
      aria-disabled={isPending || undefined}
      onClick={(event) => (isPending ? event.preventDefault() : onPress?.())}
    >
      {Icon && <Icon />}
      {children}
    </button>
  );
}

/** A toggle button. */
export function Toggle(props: { isSelected: boolean; onChange: (isSelected: boolean) => void; children: ReactNode }) {
  return (
    <Button aria-pressed={props.isSelected} onPress={() => props.onChange(!props.isSelected)}>
      {props.children}
    </Button>
  );
}

/** A filter input. Pressing `/` focuses it. */
export function SearchField({
  label,
  value,
  onChange,
}: {
  label: string;
  value: string;
  onChange: (value: string) => void;
}) {
  return (
    <div className="search-field">
      <Search />
      <input
        className="input"
        type="search"
        aria-label={label}
        placeholder={label}
        autoCapitalize="off"
        value={value}
        onChange={(event) => onChange(event.target.value)}
      />
    </div>
  );
}

interface SelectProps {
  label: string;
  /** Makes the label visible. By default, it is available only to screen readers. */
  showLabel?: boolean;
  value: string;
  options: readonly { id: string; label: string }[];
  onChange: (id: string) => void;
  description?: string;
  /** Why the server rejected the value. */
  error?: string;
}

/** A dropdown. Uses the native element for the best mobile and screen reader support. */
export function Select({ label, showLabel, value, options, onChange, description, error }: SelectProps) {
  return (
    <label className="field">
      <span className={showLabel ? "field-label" : "visually-hidden"}>{label}</span>
      <span className="select">
        <select
          className="input"
          aria-invalid={error ? true : undefined}
          value={value}
          onChange={(event) => onChange(event.target.value)}
        >
          {options.map((option) => (
            <option key={option.id} value={option.id}>
              {option.label}
            </option>
          ))}
        </select>
        <ChevronDown />
      </span>
      {description && <span slot="description">{description}</span>}
      {error && <span className="field-error">{error}</span>}
    </label>
  );
}
