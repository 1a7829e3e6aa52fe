/** Form fields with React Aria labeling and validation. */
import { Check } from "lucide-react";
import { type ReactNode, useLayoutEffect, useRef } from "react";
import * as Aria from "react-aria-components";

interface TextFieldProps extends Aria.TextFieldProps {
  label: string;
  description?: ReactNode;
  placeholder?: string;
  multiline?: boolean;
  /** Why the server rejected the value. */
  error?: string;
}

/** A labeled text field. `autoFocus` also selects the initial value, even if it loads asynchronously. */
export function TextField({ label, description, placeholder, multiline, error, autoFocus, ...props }: TextFieldProps) {
  const Input = multiline ? Aria.TextArea : Aria.Input;
  const input = useRef<HTMLInputElement & HTMLTextAreaElement>(null);
  const isEdited = useRef(false);
  // React Aria delays `autoFocus` after a key press, which lets the dialog steal focus.
  useLayoutEffect(() => {
    if (autoFocus) input.current?.focus();
  }, [autoFocus]);
  useLayoutEffect(() => {
    if (autoFocus && props.value && !isEdited.current && document.activeElement === input.current)
      input.current?.select();
  }, [autoFocus, props.value]);
  const onChange = (value: string) => {
    isEdited.current = true;
    props.onChange?.(value);
  };
  return (
    <Aria.TextField validate={() => error} {...props} onChange={onChange} validationBehavior="aria" className="field">
      <Aria.Label>{label}</Aria.Label>
      <Input ref={input} className="input" placeholder={placeholder} autoCapitalize="off" />
      {description && <Aria.Text slot="description">{description}</Aria.Text>}
      <Aria.FieldError className="field-error" />
    </Aria.TextField>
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
