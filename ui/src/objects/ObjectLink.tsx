/** From a reference to the page of its object. */
import { Link } from "wouter";
import { findByKind, useDiscovery } from "../api/discovery";
import { objectRoute } from "../api/resources";

/** As in an owner reference or an event. */
export interface Reference {
  apiVersion?: string;
  kind?: string;
  namespace?: string;
  name?: string;
}

/** The object's kind and name; a link if the server has that kind. */
export function ObjectLink({ to }: { to: Reference }) {
  const resource = findByKind(useDiscovery().resources, to);
  const { kind, name = "", namespace } = to;
  return (
    <span>
      {kind} {resource ? <Link href={objectRoute(resource, { name, namespace })}>{name}</Link> : name}
    </span>
  );
}
