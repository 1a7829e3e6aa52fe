//! The cluster's own image registry: the OCI distribution API 1.1, which Docker, podman, oras, crane and
//! `coracle image push` speak.
//!
//! - [`Service`] handles requests under `/v2/`, which [`Access`] authorizes.
//! - `route` parses requests; `pulls`, `uploads` and `manifests` handle them.
//! - `metadata` keeps tags, manifests and repository-to-blob links in the cluster's store, so every server
//!   sees them immediately.
//! - `blobs` stores content by digest on this server's disk, and `shares` divides that between namespaces.
//! - `replication` copies blobs between servers: to a majority before a push succeeds, and to the rest in the
//!   background.
//! - `garbage` decides what can be deleted, and `prune` deletes unused images at once. Both use `deletion`, which
//!   is safe against concurrent pushes.
//! - `namespaces` deletes the repositories of deleted namespaces.
//!
//! # Authorization
//!
//! For RBAC, a repository is the virtual resource `repositories` in the API group `registry.coracle.dev`; it
//! has no API objects. The first segment of a name is its namespace: `team/app` is the repository `app` in
//! `team`, so a Role in `team` gives a team its own images. A single-segment name is cluster-scoped. Pulling
//! is `get`, pushing `update`, deleting `delete`, and the catalog a cluster-wide `list`. Nodes pull with
//! their own credentials, and let only a namespace's pods use its images: see
//! [`coracle_images::Store::resolve_for`].
//!
//! # On disk
//!
//! ```text
//! <dir>/blobs/sha256/<hex>   a blob
//! <dir>/uploads/<id>         one on its way; for a namespace, followed by a dot and the hash of its name
//! ```
//!
//! Garbage collection has no timer: it runs after writes, after a namespace is deleted, and when the quota is reached.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod blobs;
mod deletion;
mod garbage;
mod manifests;
mod metadata;
mod namespaces;
mod prune;
mod pulls;
mod quota;
mod replication;
mod response;
mod route;
mod service;
mod shares;
#[cfg(test)]
mod tests;
mod uploads;

pub use metadata::{LINK_PREFIX, linked_blob};
pub use service::{Access, AccessDenied, Config, Peers, RetainedImages, Service};
