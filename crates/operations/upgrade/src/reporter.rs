//! Exchanges orders and reports through a machine's MachineUpgrade. The machine watches only that object, and writes it
//! only when its report changes.

use std::time::Duration;

use anyhow::Result;
use coracle_client::{Api, Informers};
use coracle_upgrade_types::{MESSAGE_CHARS_MAX, MachineId, MachineUpgrade, Order, Report};
use coracle_util::backoff::Backoff;
use kube::api::{ObjectMeta, Patch, PatchParams, PostParams};
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Initial and maximum backoff before rewriting a report that has not been observed.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// Timeout for writing a report.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The content of the object. It is empty if the object does not exist.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Observed {
    pub(crate) order: Option<Order>,
    pub(crate) report: Report,
}

pub(crate) struct Reporter {
    client: kube::Client,
    name: String,
    /// `None` until a server has been reached.
    observed: watch::Sender<Option<Observed>>,
    desired: watch::Sender<Option<Report>>,
}

impl Reporter {
    pub(crate) fn new(client: kube::Client, machine: MachineId<'_>) -> Self {
        Self {
            client,
            name: machine.object_name(),
            observed: watch::Sender::default(),
            desired: watch::Sender::default(),
        }
    }

    /// Watches the object, and keeps its report current.
    pub(crate) async fn run(&self) -> ! {
        tokio::select! {
            biased;
            never = self.watch() => never,
            never = self.sync_report() => never,
        }
    }

    /// The latest order that is known.
    pub(crate) fn order(&self) -> Option<Order> {
        self.observed.borrow().as_ref()?.order.clone()
    }

    /// Waits until the object is known and satisfies `condition`.
    pub(crate) async fn wait_for(&self, condition: impl Fn(&Observed) -> bool) {
        // The sender is not dropped before `self`.
        let _ =
            self.observed.subscribe().wait_for(|observed| observed.as_ref().is_some_and(&condition)).await;
    }

    /// Sets the report, which is written when a server can be reached.
    pub(crate) fn set(&self, mut report: Report) {
        for text in [&mut report.message, &mut report.warning] {
            *text = text.chars().take(MESSAGE_CHARS_MAX).collect();
        }
        self.desired.send_replace(Some(report));
    }

    /// Writes a report, and returns the order at that moment. The watch can be out of date after an outage.
    pub(crate) async fn exchange(&self, report: Report) -> Option<Order> {
        // Another write of this report would change the order first.
        self.desired.send_replace(None);
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            if let Some(stored) = self.write(&report).await {
                self.set(report);
                return stored.spec.order;
            }
            backoff.sleep().await;
        }
    }

    async fn watch(&self) -> ! {
        let stop = CancellationToken::new();
        let _stop = stop.clone().drop_guard();
        let fields = format!("metadata.name={}", self.name);
        let informer =
            Informers::quiet(self.client.clone(), stop).get_filtered::<MachineUpgrade>(None, Some(&fields));
        informer.synced().await;
        let mut changes = informer.subscribe();
        loop {
            let stored = informer.get(None, &self.name).unwrap_or_default();
            let observed = Some(Observed { order: stored.spec.order.clone(), report: stored.status.clone() });
            self.observed
                .send_if_modified(|current| std::mem::replace(current, observed.clone()) != observed);
            if changes.next().await.is_none() {
                std::future::pending::<!>().await;
            }
        }
    }

    /// Rewrites the report whenever the stored one differs.
    async fn sync_report(&self) -> ! {
        self.wait_for(|_| true).await;
        let mut observed = self.observed.subscribe();
        let mut desired = self.desired.subscribe();
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            let stored = observed.borrow_and_update().clone().unwrap_or_default().report;
            let due = desired.borrow_and_update().clone().filter(|report| *report != stored);
            if let Some(report) = &due {
                self.write(report).await;
            }
            tokio::select! {
                // Without the guard, two servers with the same name would overwrite each other in a tight loop.
                _ = observed.changed(), if due.is_none() => {}
                _ = desired.changed() => backoff.reset(),
                () = backoff.sleep(), if due.is_some() => {}
            }
        }
    }

    /// Returns the stored object, or `None` after a failure.
    async fn write(&self, report: &Report) -> Option<MachineUpgrade> {
        let written = tokio::time::timeout(WRITE_TIMEOUT, self.patch_or_create(report)).await.ok()?;
        written.inspect_err(|error| tracing::debug!(%error, "failed to report upgrade status")).ok()
    }

    async fn patch_or_create(&self, report: &Report) -> Result<MachineUpgrade, kube::Error> {
        let api = Api::<MachineUpgrade>::all(self.client.clone());
        let patch = Patch::Merge(json!({"status": report}));
        let params = PatchParams::default();
        match api.patch_status(&self.name, &params, &patch).await {
            Err(kube::Error::Api(status)) if status.is_not_found() => {}
            written => return written,
        }

        let metadata = ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() };
        api.create(&PostParams::default(), &MachineUpgrade { metadata, ..MachineUpgrade::default() }).await?;
        api.patch_status(&self.name, &params, &patch).await
    }
}
