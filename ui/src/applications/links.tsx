/** Links to objects and to addresses. */
import { ArrowUpRight } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { findByKind, useDiscovery } from "../api/discovery";
import { objectRoute } from "../api/resources";
import type { Reference } from "../diagnosis/finding";
import type { Address } from "./application";

interface ReferenceLinkProps {
  to: Reference;
  /** A tab of the object's page, and its query. */
  tab?: string;
  className?: string;
  children?: ReactNode;
}

/** To an object's page; plain text until discovery knows its kind. */
export function ReferenceLink({ to, tab, className, children = `${to.kind} ${to.name}` }: ReferenceLinkProps) {
  const resource = findByKind(useDiscovery().resources, to);
  if (!resource) return <span className={className}>{children}</span>;
  return (
    <Link className={className} href={objectRoute(resource, to, tab)}>
      {children}
    </Link>
  );
}

/** Opens in a tab that knows nothing of the console's. */
export function AddressLink({ address: { text, url } }: { address: Address }) {
  if (!url) return <span className="address muted">{text}</span>;
  return (
    <a className="address" href={url} target="_blank" rel="noopener noreferrer">
      <span className="truncate">{text}</span>
      <ArrowUpRight />
    </a>
  );
}
