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
  /** The object page tab, optionally with a query string. */
  tab?: string;
  className?: string;
  children?: ReactNode;
}

/** Links to an object page. Renders plain text until the kind has been discovered. */
export function ReferenceLink({ to, tab, className, children = `${to.kind} ${to.name}` }: ReferenceLinkProps) {
  const resource = findByKind(useDiscovery().resources, to);
  if (!resource) return <span className={className}>{children}</span>;
  return (
    <Link className={className} href={objectRoute(resource, to, tab)}>
      {children}
    </Link>
  );
}

/** Opens an address in a new tab without an opener or referrer. */
export function AddressLink({ address: { text, url } }: { address: Address }) {
  if (!url) return <span className="address muted">{text}</span>;
  return (
    <a className="address" href={url} target="_blank" rel="noopener noreferrer">
      <span className="truncate">{text}</span>
      <ArrowUpRight />
    </a>
  );
}
