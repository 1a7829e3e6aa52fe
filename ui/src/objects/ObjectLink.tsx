/** Links an object reference to its page. */
import { Link } from "wouter";
import { findByKind, useDiscovery } from "../api/discovery";
import { objectRoute } from "../api/resources";

/** A reference from `ownerReferences` or an event. */
export interface Reference {
  apiVersion?: string;
  kind?: string;
  namespace?: string;
  name?: string;
}

/** Shows the object's kind and name, as a link if the server recognizes the kind. */
export function ObjectLink({ to }: { to: Reference }) {
  const resource = findByKind(useDiscovery().resources, to);
  const { kind, name = "", namespace } = to;
  return (
    <span>
      {kind} {resource ? <Link href={objectRoute(resource, { name, namespace })}>{name}</Link> : name}
    </span>
  );
}
