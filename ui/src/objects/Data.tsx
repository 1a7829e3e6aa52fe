/** The entries of a ConfigMap or a Secret. */
import type { ConfigMap } from "kubernetes-types/core/v1";
import { Eye, EyeOff } from "lucide-react";
import { useState } from "react";
import { resourceId } from "../api/resources";
import { Button, Card, DescriptionList } from "../components";
import type { ObjectProps } from "./tabs";

/** Longer values are truncated until the user expands them. */
const PREVIEW_CHARS = 400;

/** The Data card for ConfigMaps and Secrets. Secret values are hidden by default. */
export function Data({ resource, object }: ObjectProps) {
  const [revealed, setRevealed] = useState(false);
  const isSecret = resourceId(resource) === "secrets";
  if (!isSecret && resourceId(resource) !== "configmaps") return null;
  const { data = {}, binaryData = {} } = object as ConfigMap;
  const entries = [
    ...Object.entries(data).map(([key, value]) => [key, isSecret ? decode(value) : value] as const),
    ...Object.entries(binaryData).map(([key, value]) => [key, decode(value)] as const),
  ];
  if (entries.length === 0) return null;
  const reveal = (
    <Button icon={revealed ? EyeOff : Eye} onPress={() => setRevealed(!revealed)}>
      {revealed ? "Hide values" : "Show values"}
    </Button>
  );
  return (
    <Card title="Data" actions={isSecret && reveal}>
      <DescriptionList
        entries={entries.map(([key, text]) => [
          key,
          isSecret && !revealed ? "••••••••" : <LongText key="" text={text} />,
        ])}
      />
    </Card>
  );
}

/** Preformatted text, truncated with a "Show all" button if it is long. */
export function LongText({ text }: { text: string }) {
  const [expanded, setExpanded] = useState(false);
  if (expanded || text.length <= PREVIEW_CHARS) return <pre>{text}</pre>;
  return (
    <>
      <pre>{text.slice(0, PREVIEW_CHARS)}…</pre>
      <Button variant="quiet" onPress={() => setExpanded(true)}>
        Show all
      </Button>
    </>
  );
}

function decode(base64: string): string {
  const bytes = Uint8Array.from(atob(base64 ?? ""), (letter) => letter.charCodeAt(0));
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    return `(${bytes.length} bytes of binary data)`;
  }
}
