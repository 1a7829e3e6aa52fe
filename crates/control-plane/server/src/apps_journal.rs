//! Stores the journal of the applications API, which holds the deployments in progress.

use std::sync::Arc;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_api::{JournalChange, JournalStore};
use coracle_store::{
    Compare, DeleteRequest, EventKind, KeyRange, KeyValue, Kv, Op, PutRequest, RangeRequest, TxnRequest,
    WatchMessage, WatchRequest,
};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt as _};

const PREFIX: &str = "/coracle/deployments/";

pub(crate) struct AppsJournal(pub(crate) Arc<dyn Kv>);

impl JournalStore for AppsJournal {
    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<(Bytes, i64)>, Status>> {
        Box::pin(async move {
            let request = RangeRequest::new(KeyRange::Key(format!("{PREFIX}{key}").into()));
            let mut found = self.0.range(request).await.map_err(unavailable)?;
            Ok(found.kvs.pop().map(|entry| (entry.value, entry.mod_revision)))
        })
    }

    fn swap<'a>(
        &'a self,
        key: &'a str,
        revision: i64,
        value: Option<Bytes>,
    ) -> BoxFuture<'a, Result<bool, Status>> {
        let key = Bytes::from(format!("{PREFIX}{key}"));
        let compare = Compare::unchanged(key.clone(), revision);
        let write = match value {
            Some(value) => Op::Put(PutRequest::new(key, value)),
            None => Op::Delete(DeleteRequest { range: KeyRange::Key(key), prev_kv: false }),
        };
        let request = TxnRequest { compare: vec![compare], success: vec![write], ..TxnRequest::default() };
        Box::pin(async move { Ok(self.0.txn(request).await.map_err(unavailable)?.succeeded) })
    }

    fn watch(&self) -> BoxFuture<'_, Result<BoxStream<'static, JournalChange>, Status>> {
        Box::pin(async move {
            let all = self.0.range(RangeRequest::new(KeyRange::prefix(PREFIX))).await.map_err(unavailable)?;
            let request = WatchRequest {
                start_revision: all.revision + 1,
                ..WatchRequest::new(KeyRange::prefix(PREFIX))
            };
            let messages = self.0.watch(request).await.map_err(unavailable)?;
            let events = stream::unfold(messages, |mut messages| async move {
                let events = match messages.recv().await?.ok()? {
                    WatchMessage::Events { events, .. } => events,
                    WatchMessage::Progress { .. } => Vec::new(),
                };
                Some((stream::iter(events), messages))
            });
            let existing = stream::iter(all.kvs).map(|kv| change(EventKind::Put, kv));
            Ok(existing.chain(events.flatten().map(|event| change(event.kind, event.kv))).boxed())
        })
    }
}

fn change(kind: EventKind, kv: KeyValue) -> JournalChange {
    let key = String::from_utf8_lossy(kv.key.strip_prefix(PREFIX.as_bytes()).unwrap_or_default());
    (key.into_owned(), (kind == EventKind::Put).then_some(kv.value))
}

fn unavailable(error: coracle_store::Error) -> Status {
    Status::service_unavailable(format!("failed to access the store: {error}"))
}
