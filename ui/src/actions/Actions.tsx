/** Object actions, shown as buttons and in the command palette. Actions the user is not authorized for are hidden. */
import "./actions.css";
import {
  Ban,
  CircleCheck,
  History,
  type LucideIcon,
  Play,
  RotateCw,
  Scaling,
  Square,
  Trash2,
  Truck,
} from "lucide-react";
import { type ComponentType, type ReactNode, useMemo, useState } from "react";
import { can } from "../api/access";
import { useAsync } from "../api/hooks";
import { APPS, resourceId } from "../api/resources";
import { Button } from "../components";
import type { ObjectProps } from "../objects/tabs";
import {
  DeleteAppDialog,
  RestartAppDialog,
  RollbackAppDialog,
  RunAppDialog,
  ScaleAppDialog,
  StartAppDialog,
  StopAppDialog,
} from "../releases/dialogs";
import { type AppObject, controllingApp } from "../releases/types";
import { useViewCommands } from "../shell/commands";
import type { ActionProps } from "./ConfirmDialog";
import { DeleteDialog } from "./DeleteDialog";
import { CordonDialog, DrainDialog, isCordoned } from "./nodes";
import { RollbackDialog } from "./RollbackDialog";
import { RestartDialog, ScaleDialog } from "./workloads";

interface Action {
  label: string;
  icon: LucideIcon;
  dialog: ComponentType<ActionProps>;
  /** Replaces `dialog` for an App, and for the workload that an App controls. */
  appDialog?: ComponentType<ActionProps>;
  applies: (props: ObjectProps) => boolean;
  /** The RBAC verb required on the object or its subresource. */
  verb: string;
  subresource?: string;
  /** The subresource of an App on which `verb` is required. */
  appSubresource?: string;
}

const supportsRollout = ({ resource }: ObjectProps) =>
  /^(deployment|statefulset|daemonset)s\.apps$/.test(resourceId(resource));
const isNode = ({ resource }: ObjectProps) => resourceId(resource) === "nodes";
const isAppObject = ({ resource }: ObjectProps) => resourceId(resource) === resourceId(APPS);
/** Whether actions go through the applications API. The App controller would revert changes to its workload. */
const actsOnApp = (props: ObjectProps) =>
  isAppObject(props) || (supportsRollout(props) && controllingApp(props.object) !== undefined);
const isStopped = ({ object }: ObjectProps) => (object as AppObject).spec?.suspend === true;
const isJob = ({ object }: ObjectProps) => (object as AppObject).status?.type === "Job";
const hasReplicas = (props: ObjectProps) => !isJob(props) && !(props.object as AppObject).spec?.eachNode;

const ACTIONS: Action[] = [
  {
    label: "Run now",
    icon: Play,
    dialog: RunAppDialog,
    verb: "create",
    appSubresource: "run",
    applies: (props) => isAppObject(props) && isJob(props) && !isStopped(props),
  },
  {
    label: "Scale",
    icon: Scaling,
    dialog: ScaleDialog,
    appDialog: ScaleAppDialog,
    verb: "patch",
    subresource: "scale",
    applies: (props) => (isAppObject(props) ? hasReplicas(props) : props.resource.subresources.includes("scale")),
  },
  {
    label: "Restart",
    icon: RotateCw,
    dialog: RestartDialog,
    appDialog: RestartAppDialog,
    verb: "patch",
    applies: (props) => (isAppObject(props) ? !isJob(props) && !isStopped(props) : supportsRollout(props)),
  },
  {
    label: "Stop",
    icon: Square,
    dialog: StopAppDialog,
    verb: "patch",
    applies: (props) => isAppObject(props) && !isStopped(props),
  },
  {
    label: "Start",
    icon: Play,
    dialog: StartAppDialog,
    verb: "patch",
    applies: (props) => isAppObject(props) && isStopped(props),
  },
  {
    label: "Roll back",
    icon: History,
    dialog: RollbackDialog,
    appDialog: RollbackAppDialog,
    verb: "patch",
    applies: (props) => isAppObject(props) || supportsRollout(props),
  },
  {
    label: "Cordon",
    icon: Ban,
    dialog: CordonDialog,
    verb: "patch",
    applies: (props) => isNode(props) && !isCordoned(props.object),
  },
  {
    label: "Uncordon",
    icon: CircleCheck,
    dialog: CordonDialog,
    verb: "patch",
    applies: (props) => isNode(props) && isCordoned(props.object),
  },
  { label: "Drain", icon: Truck, dialog: DrainDialog, verb: "patch", applies: isNode },
  {
    label: "Delete",
    icon: Trash2,
    dialog: DeleteDialog,
    appDialog: DeleteAppDialog,
    verb: "delete",
    applies: ({ resource }) => resource.verbs.includes("delete"),
  },
];

/** Renders the action buttons and the selected action's dialog. `renderDelete` overrides the delete dialog. */
export function Actions({
  renderDelete,
  ...props
}: ObjectProps & { renderDelete?: (onClose: () => void) => ReactNode }) {
  const { resource, object } = props;
  const { name, namespace, uid } = object.metadata;
  const [open, setOpen] = useState<Action>();
  const applicable = useMemo(() => ACTIONS.filter(({ applies }) => applies({ resource, object })), [resource, object]);
  const isApp = actsOnApp(props);
  const isAllowed = ({ verb, subresource, appSubresource }: Action) =>
    isApp
      ? can(verb, APPS, { namespace, name, subresource: appSubresource })
      : can(verb, resource, { namespace, name, subresource });
  const allowed = useAsync(uid, () => Promise.all(ACTIONS.map(isAllowed))).value;
  const commands = useMemo(
    () =>
      applicable
        .filter((action) => allowed?.[ACTIONS.indexOf(action)])
        .map((action) => ({ label: action.label, icon: action.icon, detail: name, run: () => setOpen(action) })),
    [applicable, allowed, name],
  );
  useViewCommands(commands);
  const OpenDialog = (isApp && open?.appDialog) || open?.dialog;
  const close = () => setOpen(undefined);
  return (
    <div className="row object-actions">
      {commands.map(({ label, icon, run }) => (
        <Button key={label} icon={icon} onPress={run}>
          {label}
        </Button>
      ))}
      {OpenDialog &&
        (OpenDialog === DeleteDialog && renderDelete ? renderDelete(close) : <OpenDialog {...props} onClose={close} />)}
    </div>
  );
}
