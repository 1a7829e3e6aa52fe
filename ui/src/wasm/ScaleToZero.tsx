/** Shows a workload's current scale-to-zero phase and recent scaling events. */
import "./wasm.css";
import { Activity, Moon, Sunrise } from "lucide-react";
import { useList } from "../api/hooks";
import { EVENTS } from "../api/resources";
import type { ApplicationState } from "../applications/application";
import { Age, Card } from "../components";
import { type Event, eventTimestamp, type Workload } from "../diagnosis/objects";

const MAX_EVENTS = 4;
const EVENT_LABELS: Record<string, string> = {
  Activated: "Activated",
  SuccessfulRescale: "Scaled",
  ScaledToZero: "Scaled to zero",
  FailedActivation: "Activation failed",
  InvalidScaleToZero: "Invalid scaling configuration",
};

/** `idleTime` is the value of the workload's annotation. */
export function ScaleToZero({
  workload,
  state,
  idleTime,
}: {
  workload: Workload;
  state: ApplicationState;
  idleTime: string;
}) {
  const { namespace, uid } = workload.metadata;
  const events = useList<Event>(EVENTS, { namespace, fieldSelector: `involvedObject.uid=${uid}` }).items;
  const scalingEvents = events
    .filter(({ reason = "" }) => Object.hasOwn(EVENT_LABELS, reason))
    .reverse()
    .sort((a, b) => eventTimestamp(b) - eventTimestamp(a));
  const current = state.desired === 0 ? 0 : state.ready === 0 ? 1 : 2;
  const phases = [
    { Icon: Moon, title: "Idle", text: "No pods running" },
    { Icon: Sunrise, title: "Activating", text: "Requests wait for a pod" },
    { Icon: Activity, title: "Serving", text: `Until idle for ${idleTime}` },
  ];
  return (
    <Card title="Scale to zero">
      <ol className="phases">
        {phases.map(({ Icon, title, text }, index) => (
          <li key={title} aria-current={index === current ? "step" : undefined}>
            <Icon />
            <strong>{title}</strong>
            <span>{text}</span>
          </li>
        ))}
      </ol>
      <ul className="scaling-events" aria-label="Recent scaling events">
        {scalingEvents
          .slice(0, MAX_EVENTS)
          .map(({ metadata, reason = "", message = "", lastTimestamp, eventTime, count = 1 }) => (
            <li key={metadata.uid}>
              <span>
                {EVENT_LABELS[reason]}
                <span className="muted">{` · ${message.replace(/^New size: (\d+); reason: (.*)/, "to $1, $2")}${count > 1 ? ` (${count} times)` : ""}`}</span>
              </span>
              <span className="muted">
                <Age time={lastTimestamp ?? eventTime} /> ago
              </span>
            </li>
          ))}
      </ul>
    </Card>
  );
}
