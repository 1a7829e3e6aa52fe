/** The dialog that changes an application's secrets, one at a time or from a `.env` file. */
import { FileUp } from "lucide-react";
import { useState } from "react";
import { ConfirmDialog } from "../actions/ConfirmDialog";
import { useAction } from "../api/hooks";
import { Button, Checkbox, ErrorNotice, TextField, Toggle } from "../components";
import { type App, changeApp, releaseStarted } from "./api";

/** The size limit of a Secret. A larger file is not read. */
const MAX_FILE_BYTES = 1 << 20;

/** Sets a secret and removes others, or imports a `.env` file, which the server parses. */
export function SecretsDialog({ app, onClose }: { app: App; onClose: () => void }) {
  const [isImport, setImport] = useState(false);
  const [text, setText] = useState("");
  const [name, setName] = useState("");
  const [value, setValue] = useState("");
  const [removed, setRemoved] = useState<string[]>([]);

  const edits = { ...Object.fromEntries(removed.map((key) => [key, null])), ...(name && { [name.trim()]: value }) };
  const hasEdits = name || value ? name && value : removed.length > 0;
  const isComplete = isImport ? text.trim() : hasEdits;
  const body = isImport ? new Blob([text], { type: "text/plain" }) : edits;
  const run = () => changeApp(app, { body }, "/secrets").then(releaseStarted);
  return (
    <ConfirmDialog verb="Update" name={`secrets of ${app.name}`} isDisabled={!isComplete} run={run} onClose={onClose}>
      <div className="row">
        <Toggle isSelected={!isImport} onChange={() => setImport(false)}>
          Set or remove
        </Toggle>
        <Toggle isSelected={isImport} onChange={() => setImport(true)}>
          Import .env
        </Toggle>
      </div>
      {isImport ? (
        <DotenvField text={text} onChange={setText} />
      ) : (
        <>
          <TextField
            label="Name"
            autoFocus
            value={name}
            onChange={setName}
            description="Adds or replaces this variable."
          />
          <TextField
            label="Value"
            multiline
            autoComplete="off"
            spellCheck="false"
            value={value}
            onChange={setValue}
            description="The value is not shown again."
          />
          {app.status.secretNames?.map((key) => (
            <Checkbox
              key={key}
              isSelected={removed.includes(key)}
              onChange={(isSelected) =>
                setRemoved(isSelected ? [...removed, key] : removed.filter((other) => other !== key))
              }
            >
              Remove {key}
            </Checkbox>
          ))}
        </>
      )}
    </ConfirmDialog>
  );
}

/** Unlike `File.text`, a `FileReader` also decodes UTF-16 with a byte order mark. Both replace invalid bytes. */
async function readText(file: File): Promise<string> {
  const reader = new FileReader();
  await new Promise((resolve, reject) => {
    reader.onload = resolve;
    reader.onerror = () => reject(reader.error);
    reader.readAsText(file);
  });
  const text = reader.result as string;
  if (text.includes("\uFFFD")) throw new Error(`${file.name} is not valid text. Save the file as UTF-8.`);
  return text;
}

function DotenvField({ text, onChange }: { text: string; onChange: (text: string) => void }) {
  const reading = useAction();
  const read = async (file: File | undefined) => {
    if (!file) return;
    if (file.size > MAX_FILE_BYTES) throw new Error(`${file.name} is larger than 1 MiB.`);
    onChange(await readText(file));
  };
  const chooseFile = () => {
    const input = Object.assign(document.createElement("input"), { type: "file" });
    input.onchange = () => reading.run(() => read(input.files?.[0]));
    input.click();
  };
  return (
    <>
      <TextField
        label="Contents of the .env file"
        multiline
        autoComplete="off"
        spellCheck="false"
        placeholder="NAME=VALUE, one per line"
        value={text}
        onChange={onChange}
        description="Adds or replaces these variables, and retains the others. The values are not shown again."
      />
      <div className="row">
        <Button icon={FileUp} onPress={chooseFile}>
          Choose a file
        </Button>
      </div>
      <ErrorNotice error={reading.error} />
    </>
  );
}
