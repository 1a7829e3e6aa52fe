/** The shapes that all objects of the API share. Those of single kinds come from `kubernetes-types`. */
import type { ObjectMeta } from "kubernetes-types/meta/v1";

/** Metadata as the server returns it: name and UID are always there. */
export type Metadata = ObjectMeta & { name: string; uid: string };

/** Any object that the server has stored. */
export interface KubeObject {
  apiVersion?: string;
  kind?: string;
  metadata: Metadata;
}

/** A stored object of a known kind, as `Stored<Pod>`. */
export type Stored<T> = Omit<T, "metadata"> & KubeObject;

/** A column of the server's Table. Those with a priority above 0 are kubectl's `-o wide`. */
export interface Column {
  name: string;
  type: string;
  description?: string;
  priority: number;
}

/** A row of the server's Table, with the metadata of its object. */
export interface Row extends KubeObject {
  cells: unknown[];
  /** When it arrived, in Unix milliseconds: ages in its cells count from then. */
  receivedMs: number;
}

/** One cause of a refusal, often a field. */
export interface StatusCause {
  reason?: string;
  field?: string;
  message?: string;
}
