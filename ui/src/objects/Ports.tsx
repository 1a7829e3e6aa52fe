/** Pod and Service ports. Each port opens in a new tab on an origin separate from the console. */
import type { Pod, Service } from "kubernetes-types/core/v1";
import { ExternalLink } from "lucide-react";
import { useState } from "react";
import { json } from "../api/client";
import { useAction } from "../api/hooks";
import { resourceId } from "../api/resources";
import { Button, Card, ErrorNotice } from "../components";
import type { ObjectProps } from "./tabs";

/** The Ports card. Renders only for running pods and Services. */
export function Ports({ resource, object }: ObjectProps) {
  const [other, setOther] = useState("");
  const action = useAction();
  const isPod = resourceId(resource) === "pods";
  if (isPod ? (object as Pod).status?.phase !== "Running" : resourceId(resource) !== "services") return null;
  const declared = isPod
    ? (object as Pod).spec?.containers.flatMap(({ ports = [] }) =>
        ports.map((port) => ({ ...port, port: port.containerPort })),
      )
    : (object as Service).spec?.ports;
  const ports = declared?.filter(({ protocol = "TCP" }) => protocol === "TCP") ?? [];
  if (!isPod && ports.length === 0) return null;
  const open = (port: string) =>
    action.run(async () => {
      const { namespace, name } = object.metadata;
      const body = { namespace, resource: resource.plural, name, port };
      const { url } = await json<{ url: string }>("/ui/api/pages", { method: "POST", body });
      window.open(url, "_blank", "noopener,noreferrer");
    });
  return (
    <Card title="Ports">
      <div className="stack">
        <div className="row">
          {ports.map(({ port, name }) => (
            <Button key={`${port} ${name}`} icon={ExternalLink} onPress={() => open(String(port))}>
              Open {port}
              {name && <span className="muted">{name}</span>}
            </Button>
          ))}
          {isPod && (
            <form
              className="row"
              onSubmit={(event) => {
                event.preventDefault();
                void open(other);
              }}
            >
              <input
                className="input port"
                aria-label="Other port"
                placeholder={ports.length > 0 ? "Other port" : "Port"}
                type="number"
                min={1}
                max={65535}
                required
                value={other}
                onChange={(event) => setOther(event.target.value)}
              />
              <Button type="submit">Open</Button>
            </form>
          )}
        </div>
        <ErrorNotice error={action.error} action={`open the ports of this ${resource.kind}`} />
      </div>
    </Card>
  );
}
