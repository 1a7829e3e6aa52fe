/** Types shared by all API objects. Kind-specific types come from `kubernetes-types`. */
import type { ObjectMeta } from "kubernetes-types/meta/v1";

/** Metadata returned by the server, which always includes a name and UID. */
export type Metadata = ObjectMeta & { name: string; uid: string };

/** Any object that the server has stored. */
export interface KubeObject {
  apiVersion?: string;
  kind?: string;
  metadata: Metadata;
}

/** A stored object of a known kind, such as `Stored<Pod>`. */
export type Stored<T> = Omit<T, "metadata"> & KubeObject;

/** A Table column. kubectl shows columns with a priority above 0 only with `-o wide`. */
export interface Column {
  name: string;
  type: string;
  description?: string;
  priority: number;
}

/** A Table row with its object's metadata. */
export interface Row extends KubeObject {
  cells: unknown[];
  /** When the row was received, in Unix milliseconds. Ages in its cells are relative to this time. */
  receivedMs: number;
}

/** One cause of an API error, often an invalid field. */
export interface StatusCause {
  reason?: string;
  field?: string;
  message?: string;
}
