//! The watch verb: checks the options, and positions a [`Watch`] at the requested revision.

use std::sync::Arc;

use coracle_api::status::Status;

use crate::registry::watcher::Watch;
use crate::registry::{Payload, Registry, Reply, options, read, selection};
use crate::request::{Call, ListOptions};
use crate::resources::ResourceRow;
use crate::storage::{OnCorrupt, ReadSource, VersionMatch};

/// Where a watch begins.
enum WatchStart {
    /// With initial events for the objects at this version.
    Existing(VersionMatch),
    /// With the changes after a revision.
    After(i64),
    /// With the changes from now on.
    Now,
}

impl Registry {
    /// A client's watch of a collection or of one object. It is closed or rejected while this server is cut off
    /// from the store's quorum, so that the client tries another server instead of missing changes.
    pub(crate) async fn watch(&self, row: &Arc<ResourceRow>, call: &Call) -> Result<Reply, Status> {
        let quorum_lost = self.0.storage.caches.quorum_lost();
        if quorum_lost.is_cancelled() {
            return Err(Status::service_unavailable("failed to watch: the store quorum is unreachable"));
        }

        let mut watch = self.open_watch(row, call, OnCorrupt::Fail).await?;
        watch.quorum_lost = quorum_lost;
        Ok(Reply::ok(Payload::Watch(watch)))
    }

    /// Opens a watch that outlasts a loss of quorum, for readers that cannot use another server.
    pub(crate) async fn open_watch(
        &self,
        row: &Arc<ResourceRow>,
        call: &Call,
        on_corrupt: OnCorrupt,
    ) -> Result<Box<Watch>, Status> {
        let mut options = call.info.list_options()?;
        options::set_watch_defaults(&mut options);
        options::check_watch(&options)?;
        if !row.resource.is_stored() {
            return Err(Status::method_unknown());
        }

        let namespace = read::namespace_of(row, call);
        let name = call.info.name.as_deref();
        let mut selection = selection::from_options(row, namespace, name, &options)?;
        selection.stored.on_corrupt = on_corrupt;
        let start = watch_start(&options)?;

        let cache = self.0.storage.caches.get_or_load(&row.stored).await?;
        let resource = &row.resource;
        let events =
            self.request_metrics().watch_events.with([&resource.group, &resource.plural, &resource.version]);
        let mut watch =
            Watch::new(self.0.storage.caches.clone(), cache, row.clone(), selection, &options, events);
        watch.expiry =
            self.0.faults.as_ref().map(|faults| faults.register_watch(&call.info, &call.user.name));

        if let Err(status) = self.start_watch(&mut watch, start, &options).await {
            // Once a watch is accepted, a revision error is sent as an event, not as an HTTP error.
            watch.fail(status);
        }
        Ok(Box::new(watch))
    }

    async fn start_watch(
        &self,
        watch: &mut Watch,
        start: WatchStart,
        options: &ListOptions,
    ) -> Result<(), Status> {
        match start {
            WatchStart::After(revision) => {
                self.0.storage.wait_until_fresh(&watch.cache, revision).await?;
                watch.resume_after(revision);
            }
            WatchStart::Now => {
                let revision = self.0.storage.caches.store_revision().await?;
                self.0.storage.wait_until_fresh(&watch.cache, revision).await?;
                watch.resume_after(revision);
            }
            WatchStart::Existing(at) => {
                let source = match at {
                    VersionMatch::MostRecent => {
                        let revision = self.0.storage.caches.store_revision().await?;
                        self.0.storage.wait_until_fresh(&watch.cache, revision).await?
                    }
                    VersionMatch::NotOlderThan(revision) | VersionMatch::Exact(revision) => {
                        self.0.storage.wait_until_fresh(&watch.cache, revision).await?
                    }
                    VersionMatch::Any => ReadSource::Cache,
                };

                match source {
                    ReadSource::Cache => watch.begin_with_cached()?,
                    ReadSource::Store => {
                        let cache = &watch.cache;
                        let stored = &watch.selection.stored;
                        let page = self.0.storage.list_from_store(cache, stored, 0, None, None).await?;
                        watch.begin_with(page.objects)?;
                        watch.resume_after(page.revision);
                        watch.progress = page.revision;
                    }
                }

                watch.initial_end =
                    options.send_initial_events == Some(true) && options.allow_watch_bookmarks;
            }
        }
        Ok(())
    }
}

fn watch_start(options: &ListOptions) -> Result<WatchStart, Status> {
    let version = match options.resource_version.as_deref() {
        None | Some("") => None,
        Some(text) => Some(options::parse_resource_version(text)?),
    };
    Ok(match (options.send_initial_events, version) {
        (Some(true), None) | (None, None) => WatchStart::Existing(VersionMatch::MostRecent),
        (Some(true) | None, Some(0)) => WatchStart::Existing(VersionMatch::Any),
        (Some(true), Some(version)) => WatchStart::Existing(VersionMatch::NotOlderThan(version)),
        (Some(false), None | Some(0)) => WatchStart::Now,
        (None | Some(false), Some(version)) => WatchStart::After(version),
    })
}
