/** The containers of a pod, with their states. */
import type { Container, ContainerState, ContainerStatus, EphemeralContainer, Pod } from "kubernetes-types/core/v1";
import { resourceId } from "../api/resources";
import { Age, Badge, Card, DescriptionList, Status } from "../components";
import { stateTone } from "../lists/columns";
import { podContainers } from "./pod";
import type { ObjectProps } from "./tabs";

/** The Containers card. Renders only for pods. */
export function Containers({ resource, object }: ObjectProps) {
  if (resourceId(resource) !== "pods") return null;
  return (
    <Card title="Containers">
      <div className="containers">
        {podContainers(object as Pod).map(({ spec, status, role }) => (
          <div key={spec.name}>
            <div className="row">
              <h3>{spec.name}</h3>
              {role && <Badge>{role}</Badge>}
            </div>
            <ContainerDetails spec={spec} status={status} />
          </div>
        ))}
      </div>
    </Card>
  );
}

function ContainerDetails({ spec, status }: { spec: Container | EphemeralContainer; status?: ContainerStatus }) {
  const command = [...(spec.command ?? []), ...(spec.args ?? [])].join(" ");
  const amounts = (list: Record<string, string> = {}) =>
    Object.entries(list)
      .map((entry) => entry.join(" "))
      .join(", ");
  const lines = (texts: string[] | undefined) => (texts?.length ? <pre>{texts.join("\n")}</pre> : undefined);
  const environment = spec.env?.map(({ name, value = "", valueFrom }) => {
    const reference = valueFrom?.secretKeyRef ?? valueFrom?.configMapKeyRef;
    const source = reference
      ? `${reference.name}/${reference.key}`
      : (valueFrom?.fieldRef?.fieldPath ?? valueFrom?.resourceFieldRef?.resource);
    return source ? `${name} from ${source}` : `${name}=${value}`;
  });
  return (
    <DescriptionList
      entries={[
        ["State", status?.state && <State key="" state={status.state} />],
        ["Last state", status?.lastState?.terminated && <State key="" state={status.lastState} />],
        ["Restarts", status?.restartCount || undefined],
        ["Image", <code key="">{spec.image}</code>],
        ["Command", command && <code key="">{command}</code>],
        ["Requests", amounts(spec.resources?.requests)],
        ["Limits", amounts(spec.resources?.limits)],
        ["Environment", lines(environment)],
        ["Mounts", lines(spec.volumeMounts?.map(({ name, mountPath }) => `${mountPath} from ${name}`))],
      ]}
    />
  );
}

function State({ state: { running, waiting, terminated } }: { state: ContainerState }) {
  const reason = running ? "Running" : (waiting?.reason ?? terminated?.reason ?? "Waiting");
  const since = running?.startedAt ?? terminated?.finishedAt;
  return (
    <>
      <Status tone={stateTone(reason)}>{reason}</Status>
      <span className="muted">
        {terminated && ` with exit code ${terminated.exitCode},`}
        {since && (
          <>
            {running ? " for " : " "}
            <Age time={since} />
            {terminated && " ago"}
          </>
        )}
      </span>
      <div>{waiting?.message ?? terminated?.message}</div>
    </>
  );
}
