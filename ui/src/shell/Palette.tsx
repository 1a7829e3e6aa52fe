/** The command palette and the namespace picker. */
import { FilePlus, FolderOpen, LogOut, Search, Upload } from "lucide-react";
import { useEffect, useState } from "react";
import * as Aria from "react-aria-components";
import { useLocation } from "wouter";
import { filterListable, useCan } from "../api/access";
import { refreshDiscovery, useDiscovery } from "../api/discovery";
import { useAsync, useMetadata, useWatches, watchSpec } from "../api/hooks";
import {
  DEPLOYMENTS,
  listRoute,
  NAMESPACES,
  NODES,
  objectRoute,
  PODS,
  SERVICES,
  STATEFUL_SETS,
} from "../api/resources";
import { pluralTitle } from "../lists/columns";
import { namespace, useNamespace } from "../session/namespace";
import { signOut } from "../session/session";
import { useStore } from "../store";
import { chooseModule } from "../wasm/DropTarget";
import { type Command, rank, viewCommands } from "./commands";
import { routeIcon, useNavigation } from "./navigation";
import { THEME_COMMANDS } from "./theme";

/** Maximum number of results shown. */
const MAX_RESULTS = 30;
/** Resource types that can be searched by object name. */
const SEARCHABLE_RESOURCES = [DEPLOYMENTS, STATEFUL_SETS, SERVICES, NODES, PODS];

/** Searches commands, pages and objects. */
export function Palette({ onClose }: { onClose: () => void }) {
  const [, navigate] = useLocation();
  const [query, setQuery] = useState("");
  const { resources } = useDiscovery();
  useEffect(() => void refreshDiscovery(), []);
  const navItems = useNavigation().flatMap(({ entries }) => entries);
  const kinds = resources.filter((resource) => !navItems.some(({ route }) => route === listRoute(resource)));
  const commands: Command[] = [
    ...useViewCommands(),
    ...navItems.map(({ label, route, icon }) => {
      const aliases = resources.find((resource) => listRoute(resource) === route)?.shortNames;
      return { label, icon, aliases, run: () => navigate(route) };
    }),
    { label: "Deploy a module", icon: Upload, run: chooseModule },
    { label: "Create from YAML", icon: FilePlus, run: () => navigate("/create") },
    ...THEME_COMMANDS,
    { label: "Sign out", icon: LogOut, run: signOut },
    ...useNamespaceCommands(),
    ...useObjectCommands(),
    ...kinds.map((resource) => ({
      label: pluralTitle(resource),
      detail: resource.group,
      icon: routeIcon(listRoute(resource)),
      aliases: resource.shortNames,
      run: () => navigate(listRoute(resource)),
    })),
  ];
  const visible = rank(commands, query, MAX_RESULTS);
  return (
    <Picker label="Search or run a command" commands={visible} query={query} onQuery={setQuery} onClose={onClose} />
  );
}

/** Selects a namespace. Users who cannot list namespaces can type a name. */
export function NamespacePicker({ onClose }: { onClose: () => void }) {
  const [query, setQuery] = useState("");
  const visible = rank(useNamespaceCommands(), query, MAX_RESULTS);
  const typed = query.trim();
  if (/^[a-z0-9]([-a-z0-9]*[a-z0-9])?$/.test(typed) && !visible.some(({ label }) => label === typed)) {
    visible.push({ label: `Use “${typed}”`, icon: FolderOpen, run: () => namespace.set(typed) });
  }
  return <Picker label="Search namespaces" commands={visible} query={query} onQuery={setQuery} onClose={onClose} />;
}

/**
 * Defers view commands until the palette closes and restores focus, so that their dialogs restore focus correctly too.
 */
function useViewCommands(): Command[] {
  const [opener] = useState(document.activeElement);
  const run = (command: Command) => {
    if (opener instanceof HTMLElement) opener.focus();
    command.run();
  };
  return useStore(viewCommands).map((command) => ({ ...command, run: () => void setTimeout(run, 0, command) }));
}

function useNamespaceCommands(): Command[] {
  const { items } = useMetadata(useCan("list", NAMESPACES) ? NAMESPACES : undefined);
  return ["", ...items.map(({ metadata }) => metadata.name)].map((name) => ({
    label: name || "All namespaces",
    detail: name && "Switch to namespace",
    icon: FolderOpen,
    run: () => namespace.set(name),
  }));
}

function useObjectCommands(): Command[] {
  const [, navigate] = useLocation();
  const selected = useNamespace();
  const resources = useAsync(selected, () => filterListable(SEARCHABLE_RESOURCES, selected)).value ?? [];
  const collections = useWatches(resources.map((resource) => watchSpec(resource, "metadata", { namespace: selected })));
  return resources.flatMap((resource, index) => {
    const icon = routeIcon(listRoute(resource));
    return (collections[index]?.items ?? []).map(({ metadata }) => ({
      label: metadata.name,
      detail: metadata.namespace ? `${resource.kind} in ${metadata.namespace}` : resource.kind,
      icon,
      run: () => navigate(objectRoute(resource, metadata)),
    }));
  });
}

interface PickerProps {
  label: string;
  commands: Command[];
  query: string;
  onQuery: (query: string) => void;
  onClose: () => void;
}

// Browsers honor `autofocus` only once per page load.
const focus = (input: HTMLInputElement | null) => input?.focus();

/**
 * A combobox in a dialog. The first result is active even if it loads after the last keystroke, so Enter always works.
 */
function Picker({ label, commands, query, onQuery, onClose }: PickerProps) {
  const [cursor, setCursor] = useState(0);
  const active = Math.min(cursor, commands.length - 1);
  const choose = (command: Command | undefined) => {
    if (!command) return;
    onClose();
    command.run();
  };
  useEffect(() => void document.getElementById(`command-${active}`)?.scrollIntoView({ block: "nearest" }), [active]);
  return (
    <Aria.ModalOverlay className="scrim" isOpen isDismissable onOpenChange={onClose}>
      <Aria.Modal className="modal palette">
        <Aria.Dialog aria-label={label}>
          <div className="palette-input">
            <Search />
            <Aria.Input
              ref={focus}
              role="combobox"
              aria-label={label}
              aria-expanded={active >= 0}
              aria-controls="commands"
              aria-activedescendant={active >= 0 ? `command-${active}` : undefined}
              placeholder={label}
              autoCapitalize="off"
              value={query}
              onChange={(event) => {
                onQuery(event.target.value);
                setCursor(0);
              }}
              onKeyDown={(event) => {
                const step = { ArrowDown: 1, ArrowUp: commands.length - 1 }[event.key];
                if (step && active >= 0) setCursor((active + step) % commands.length);
                if (event.key === "Enter") choose(commands[active]);
                if (step || event.key === "Enter") event.preventDefault();
              }}
            />
            <kbd>Esc</kbd>
          </div>
          <Options commands={commands} active={active} onHover={setCursor} onSelect={choose} />
        </Aria.Dialog>
      </Aria.Modal>
    </Aria.ModalOverlay>
  );
}

interface OptionsProps {
  commands: Command[];
  active: number;
  onHover: (index: number) => void;
  onSelect: (command: Command) => void;
}

function Options({ commands, active, onHover, onSelect }: OptionsProps) {
  if (commands.length === 0)
    return (
      <p id="commands" className="empty muted" role="status">
        No results
      </p>
    );
  return (
    <div id="commands" className="options" role="listbox" aria-label="Matches">
      {commands.map((command, index) => (
        // biome-ignore lint/a11y/useKeyWithClickEvents: the input keeps focus and handles keyboard events
        <div
          key={`${command.label} ${command.detail}`}
          id={`command-${index}`}
          className="option"
          role="option"
          tabIndex={-1}
          aria-selected={index === active}
          data-focused={index === active || undefined}
          onPointerMove={() => onHover(index)}
          onClick={() => onSelect(command)}
        >
          <command.icon />
          <span className="truncate">{command.label}</span>
          <span className="palette-detail truncate">{command.detail}</span>
        </div>
      ))}
    </div>
  );
}
