/** The controls of the first view. They are the browser's own elements, so that it need not wait for React Aria. */
import { ChevronDown, type LucideIcon, Search } from "lucide-react";
import type { ComponentProps, ReactNode } from "react";

interface ButtonProps extends Omit<ComponentProps<"button">, "className" | "disabled" | "onClick"> {
  variant?: "plain" | "primary" | "danger" | "quiet";
  icon?: LucideIcon;
  isDisabled?: boolean;
  /** What it set off is under way: it keeps the focus, but cannot be pressed. */
  isPending?: boolean;
  onPress?: () => void;
}

/** A button. One with an icon alone needs an `aria-label`. */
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

/** A button that stays pressed. */
export function Toggle(props: { isSelected: boolean; onChange: (isSelected: boolean) => void; children: ReactNode }) {
  return (
    <Button aria-pressed={props.isSelected} onPress={() => props.onChange(!props.isSelected)}>
      {props.children}
    </Button>
  );
}

/** A field that narrows what is shown. The key `/` moves the focus to it. */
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
