/** The fields of forms, with React Aria's labelling and validation. */
import { Check } from "lucide-react";
import type { ReactNode } from "react";
import * as Aria from "react-aria-components";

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
    <Aria.TextField {...props} validationBehavior="aria" className="field">
      <Aria.Label>{label}</Aria.Label>
      <Input className="input" placeholder={placeholder} spellCheck={false} autoCapitalize="off" />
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
