/** The Events tab of an object page. */
import type { Event } from "kubernetes-types/core/v1";
import { Activity } from "lucide-react";
import { useList } from "../api/hooks";
import { EVENTS } from "../api/resources";
import { Age, Card, EmptyState, ErrorNotice, Loading, SimpleTable, Status } from "../components";
import type { ObjectProps } from "./tabs";

/** Maximum number of events shown. Older events are available on the Events page. */
const MAX_EVENTS = 200;

/** Lists the object's events, newest first. */
export function EventsTab({ resource, object: { metadata } }: ObjectProps) {
  // Kubelet events reference the node by name, not by UID.
  const fieldSelector =
    resource.kind === "Node"
      ? `involvedObject.kind=Node,involvedObject.name=${metadata.name}`
      : `involvedObject.uid=${metadata.uid}`;
  const { items, loading, error } = useList<Event>(EVENTS, { namespace: metadata.namespace, fieldSelector });
  if (loading) return <Loading />;
  if (error && items.length === 0) return <ErrorNotice error={error} action="list events" />;
  const events = items.toReversed().sort((a, b) => Date.parse(lastSeen(b)) - Date.parse(lastSeen(a)));
  return (
    <Card flush>
      {events.length === 0 ? (
        <EmptyState icon={Activity} title="No events">
          Events are retained for one hour.
        </EmptyState>
      ) : (
        <SimpleTable label="Events" head={["Reason", "Message", "Count", "From", "Last seen"]}>
          {events.slice(0, MAX_EVENTS).map((event) => (
            <tr key={event.metadata.uid}>
              <td>
                <Status tone={event.type === "Warning" ? "warn" : "neutral"}>
                  {event.type === "Warning" && <span className="visually-hidden">Warning: </span>}
                  {event.reason}
                </Status>
              </td>
              <td className="prose">{event.message}</td>
              <td>{event.series?.count ?? event.count ?? 1}</td>
              <td className="muted">{event.source?.component || event.reportingComponent}</td>
              <td className="muted">
                <Age time={lastSeen(event)} />
              </td>
            </tr>
          ))}
        </SimpleTable>
      )}
    </Card>
  );
}

function lastSeen(event: Event): string {
  return (
    event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp ?? ""
  );
}
