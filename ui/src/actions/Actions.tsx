/** Object actions, shown as buttons and in the command palette. Actions the user is not authorized for are hidden. */
import "./actions.css";
import { Ban, CircleCheck, History, type LucideIcon, RotateCw, Scaling, Trash2, Truck } from "lucide-react";
import { type ComponentType, type ReactNode, useMemo, useState } from "react";
import { can } from "../api/access";
import { useAsync } from "../api/hooks";
import { resourceId } from "../api/resources";
import { Button } from "../components";
import type { ObjectProps } from "../objects/tabs";
import { isManaged } from "../releases/api";
import { DeleteAppDialog, RollbackAppDialog, ScaleAppDialog } from "../releases/dialogs";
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
  /** Replaces `dialog` for a Deployment that the applications API manages. */
  appDialog?: ComponentType<ActionProps>;
  applies: (props: ObjectProps) => boolean;
  /** The RBAC verb required on the object or its subresource. */
  verb: string;
  subresource?: string;
}

const supportsRollout = ({ resource }: ObjectProps) =>
  /^(deployment|statefulset|daemonset)s\.apps$/.test(resourceId(resource));
const isNode = ({ resource }: ObjectProps) => resourceId(resource) === "nodes";

const ACTIONS: Action[] = [
  {
    label: "Scale",
    icon: Scaling,
    dialog: ScaleDialog,
    appDialog: ScaleAppDialog,
    verb: "patch",
    subresource: "scale",
    applies: ({ resource }) => resource.subresources.includes("scale"),
  },
  { label: "Restart", icon: RotateCw, dialog: RestartDialog, verb: "patch", applies: supportsRollout },
  {
    label: "Roll back",
    icon: History,
    dialog: RollbackDialog,
    appDialog: RollbackAppDialog,
    verb: "patch",
    applies: supportsRollout,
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
  const allowed = useAsync(uid, () =>
    Promise.all(ACTIONS.map(({ verb, subresource }) => can(verb, resource, { namespace, name, subresource }))),
  ).value;
  const commands = useMemo(
    () =>
      applicable
        .filter((action) => allowed?.[ACTIONS.indexOf(action)])
        .map((action) => ({ label: action.label, icon: action.icon, detail: name, run: () => setOpen(action) })),
    [applicable, allowed, name],
  );
  useViewCommands(commands);
  const isApp = resourceId(resource) === "deployments.apps" && isManaged(object);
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
