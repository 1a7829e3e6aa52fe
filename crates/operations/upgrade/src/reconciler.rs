//! The upgrade loop of a running server or agent. It confirms this binary if it is on trial, executes upgrade
//! orders, and keeps the status report current. It returns when another binary should start.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use coracle_client::{Api, Delta, Informer, Informers, Object};
use coracle_objects::pod::health::PodHealth;
use coracle_util::backoff::Backoff;
use coracle_util::datadir::create_private_dir;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::launcher::Launch;
use crate::pods::{ReadyPods, have_settled};
use crate::staging::{self, TrialRequest};
use crate::state::{OrderOutcome, State, Trial};
use crate::wire::{self, Action, Annotations, Order, Phase, Report};
use crate::{backup, release, transfer};

/// Initial and maximum backoff before rewriting a report that has not been observed.
const REPORT_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// How often a binary on trial checks the pods.
const HEALTH_INTERVAL: Duration = Duration::from_millis(100);
/// The error of an order that was removed, or replaced by a rollback.
const WITHDRAWN: &str = "the release was withdrawn";

/// What shows that an agent works.
pub struct NodeHealth {
    /// Completes once the node has reported Ready.
    pub ready: BoxFuture<'static, ()>,
    /// The node's pods.
    pub pods: PodLister,
}

/// Lists the active pods of a process, and whether each is ready. Returns `None` until all are known.
pub type PodLister = Box<dyn Fn() -> Option<Vec<PodHealth>> + Send + Sync>;

/// Fails if the store would lose its quorum without this server.
pub type QuorumCheck = Box<dyn Fn() -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// The checks that depend on what the process runs.
struct Checks {
    /// `None` for a server without nodes.
    pods: Option<PodLister>,
    /// `None` for an agent.
    quorum: Option<QuorumCheck>,
}

/// Writes a report, which is JSON, and returns the object's current metadata.
type ReportWriter = Box<dyn Fn(String) -> BoxFuture<'static, Result<ObjectMeta, kube::Error>> + Send + Sync>;

/// Runs the upgrade loop on the Node `name`, reading from `nodes` and writing through `client`.
pub fn watch_node_upgrades<'a>(
    launch: &'a Launch,
    node: (kube::Client, Informer<Node>),
    name: &'a str,
    health: NodeHealth,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(watch_node_upgrades_inner(launch, node, name, health))
}

async fn watch_node_upgrades_inner(
    launch: &Launch,
    (client, nodes): (kube::Client, Informer<Node>),
    name: &str,
    health: NodeHealth,
) -> Result<()> {
    let informer = nodes.partition("name", |node| node.metadata.name.as_deref(), name);
    let api = Api::<Node>::all(client.clone());
    let name = name.to_owned();
    let write: ReportWriter = Box::new(move |report| {
        let api = api.clone();
        let name = name.clone();
        let patch = Patch::Merge(json!({"metadata": {"annotations": {wire::REPORT: report}}}));
        Box::pin(async move {
            api.patch_metadata(&name, &PatchParams::default(), &patch).await.map(|object| object.metadata)
        })
    });
    let checks = Checks { pods: Some(health.pods), quorum: None };
    watch_upgrades(launch, client, informer, write, checks, health.ready).await
}

/// Runs the upgrade loop on the ConfigMap of the server `name`, creating it if needed. `pods` are those of the
/// nodes in the same process, which are upgraded with it.
pub fn watch_server_upgrades<'a>(
    launch: &'a Launch,
    client: kube::Client,
    name: &'a str,
    quorum: QuorumCheck,
    pods: Option<PodLister>,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(watch_server_upgrades_inner(launch, client, name, Checks { pods, quorum: Some(quorum) }))
}

async fn watch_server_upgrades_inner(
    launch: &Launch,
    client: kube::Client,
    name: &str,
    checks: Checks,
) -> Result<()> {
    let (_, name) = wire::server_config_map(name);
    let stop = CancellationToken::new();
    let _stop = stop.clone().drop_guard();
    let fields = format!("metadata.namespace={},metadata.name={name}", wire::SERVERS_NAMESPACE);
    let informer = Informers::quiet(client.clone(), stop).get_filtered::<ConfigMap>(None, Some(&fields));
    let api = Api::<ConfigMap>::namespaced(client.clone(), wire::SERVERS_NAMESPACE);
    let write: ReportWriter = Box::new(move |report| {
        let api = api.clone();
        let name = name.clone();
        let metadata = json!({"name": name, "labels": {wire::SERVER_LABEL: "true"}, "annotations": {wire::REPORT: report}});
        let patch = Patch::Apply(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}));
        Box::pin(async move {
            api.patch(&name, &PatchParams::apply("coracle-server").force(), &patch)
                .await
                .map(|object| object.metadata)
        })
    });
    watch_upgrades(launch, client, informer, write, checks, std::future::ready(())).await
}

async fn watch_upgrades<K: Object>(
    launch: &Launch,
    client: kube::Client,
    informer: Informer<K>,
    write: ReportWriter,
    checks: Checks,
    ready: impl Future<Output = ()>,
) -> Result<()> {
    let upgrader = Upgrader {
        launch,
        client,
        write,
        checks,
        started_at: Instant::now(),
        observed: watch::Sender::default(),
        report: watch::Sender::default(),
    };
    let watching = async {
        let mut changes = informer.subscribe();
        while let Some(change) = changes.next().await {
            let observed = match change {
                Delta::Deleted(_) => Annotations::default(),
                _ => Annotations::parse(change.object().meta()),
            };
            upgrader
                .observed
                .send_if_modified(|current| std::mem::replace(current, observed.clone()) != observed);
        }
        std::future::pending().await
    };
    let reporting = async {
        informer.synced().await;
        upgrader.sync_report().await
    };
    tokio::select! {
        biased;
        never = watching => never,
        never = reporting => never,
        result = upgrader.run(ready) => result.inspect(|()| launch.request_restart()),
    }
}

struct Upgrader<'a> {
    launch: &'a Launch,
    client: kube::Client,
    write: ReportWriter,
    checks: Checks,
    started_at: Instant,
    observed: watch::Sender<Annotations>,
    /// The desired report.
    report: watch::Sender<Option<Report>>,
}

impl Upgrader<'_> {
    /// Returns once a trial is staged.
    async fn run(&self, ready: impl Future<Output = ()>) -> Result<()> {
        // `coracle upgrade --local` sends SIGURG, which is ignored by default.
        let mut staged = signal(SignalKind::from_raw(rustix::process::Signal::URG.as_raw()))?;
        let releases = &self.launch.releases;
        if let Some(trial) = releases.load()?.trial.filter(|trial| trial.has_started) {
            self.confirm_trial(&trial, ready).await?;
        }
        let mut observed = self.observed.subscribe();
        loop {
            let state = releases.load()?;
            if state.trial.is_some() {
                let ready_pods = ReadyPods::of(&self.pods().unwrap_or_default());
                return self.update_trial(|trial| trial.ready_pods = ready_pods);
            }
            let order = observed.borrow_and_update().order.clone();
            let execution = async {
                if !self.execute(&state, order.as_ref()).await {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                () = execution => {}
                _ = async { observed.wait_for(|observed| observed.order != order).await.is_ok() } => {}
                _ = staged.recv() => {}
            }
        }
    }

    /// Confirms the trial once this binary is ready, its report is visible, and the pods have been ready for the minimum
    /// time.
    async fn confirm_trial(&self, trial: &Trial, ready: impl Future<Output = ()>) -> Result<()> {
        let report = self.set_report(&trial.program.version, &trial.order, Phase::Trying);
        // After a power cut, the link may be down. That must not return the machine to a withdrawn release.
        if !trial.is_local && trial.retries == 0 {
            ready.await;
            self.observed.subscribe().wait_for(|observed| observed.report.as_ref() == Some(&report)).await?;
        }
        self.wait_until_healthy(trial).await?;
        let releases = &self.launch.releases;
        let state = releases.update(|state| {
            state.confirm_trial();
            Ok(state.clone())
        })?;
        releases.prune(&state);
        if state.previous.is_none_or(|previous| previous.data_format >= state.current.oldest_reader)
            && let Err(error) = backup::discard(releases)
        {
            tracing::warn!(%error, "failed to remove old upgrade backup");
        }
        Ok(())
    }

    /// Fails if the release is withdrawn meanwhile. The launcher enforces the timeout.
    async fn wait_until_healthy(&self, trial: &Trial) -> Result<()> {
        let min_ready = Duration::from_secs(trial.terms.min_ready_seconds);
        if trial.is_rollback {
            // A broken pod must not keep a machine on a withdrawn release.
            tokio::time::sleep(min_ready).await;
            return Ok(());
        }
        let mut healthy_since = Instant::now();
        let mut recorded = None;
        loop {
            let is_ordered = self
                .observed
                .borrow()
                .order
                .as_ref()
                .is_some_and(|order| order.installs(&trial.program.version));
            if !trial.is_local && !is_ordered {
                self.update_trial(|trial| trial.problem = Some(WITHDRAWN.to_owned()))?;
                bail!(WITHDRAWN);
            }
            let problem = match self.pods() {
                Some(pods) => trial.ready_pods.find_regression(&pods),
                None => Some("the kubelet has not synchronized its pods".to_owned()),
            };
            if problem.is_some() {
                healthy_since = Instant::now();
                if problem != recorded {
                    self.update_trial(|trial| trial.problem.clone_from(&problem))?;
                    recorded = problem;
                }
            } else if healthy_since.elapsed() >= min_ready {
                return Ok(());
            }
            tokio::time::sleep(HEALTH_INTERVAL).await;
        }
    }

    fn pods(&self) -> Option<Vec<PodHealth>> {
        match &self.checks.pods {
            Some(list) => list(),
            None => Some(Vec::new()),
        }
    }

    fn update_trial(&self, change: impl FnOnce(&mut Trial)) -> Result<()> {
        self.launch.releases.update(|state| {
            state.trial.as_mut().map(change);
            Ok(())
        })
    }

    /// Executes an order unless it already has an outcome. Returns whether a trial is now staged.
    async fn execute(&self, state: &State, order: Option<&Order>) -> bool {
        let version = &state.current.version;
        let Some(order) = order else {
            self.set_report(version, "", Phase::Idle);
            return false;
        };
        let outcome = match state.outcome(&order.id) {
            Some(outcome) => outcome.clone(),
            None => {
                self.set_report(version, &order.id, Phase::Fetching);
                let error = match self.stage(version, order).await {
                    Ok(true) => return true,
                    Ok(false) => None,
                    Err(error) => Some(format!("{error:#}")),
                };
                let outcome = OrderOutcome { order: order.id.clone(), is_rejected: error.is_some(), error };
                let releases = &self.launch.releases;
                releases.prune(state);
                // If the disk is full, the order is retried at the next start. The outcome is reported either
                // way.
                let _ = releases.update(|state| {
                    state.record_outcome(outcome.clone());
                    Ok(())
                });
                outcome
            }
        };
        let OrderOutcome { order, error, is_rejected } = outcome;
        let phase = if error.is_some() { Phase::Failed } else { Phase::Done };
        let message = error.unwrap_or_default();
        self.report.send_replace(Some(Report {
            version: version.clone(),
            order,
            phase,
            message,
            is_rejected,
        }));
        false
    }

    /// Stages the order's binary for a trial. Returns `false` if there is nothing to do.
    async fn stage(&self, version: &str, order: &Order) -> Result<bool> {
        let releases = &self.launch.releases;
        let request = TrialRequest { order: order.id.clone(), criteria: order.terms, is_local: false };
        let (checksums, signature) = match &order.action {
            Action::RollBack { from } if from != version => return Ok(false),
            Action::RollBack { from } => {
                self.announce_restart(version, order).await?;
                return staging::roll_back(releases, from, request, false);
            }
            Action::Install { checksums, signature, .. } => (checksums, signature),
        };
        let checksums = transfer::fetch_checksums(&self.client, *checksums).await?;
        let tarball =
            release::verified_tarball(releases.data_dir(), &checksums, signature, self.launch.variant)?;
        if !staging::is_needed(releases, &tarball)? {
            return Ok(false);
        }
        let dir = releases.path(&tarball.digest.to_hex());
        create_private_dir(&dir)?;
        let file = dir.join("download");
        transfer::fetch(&self.client, tarball.digest, &file).await?;
        while !have_settled(self.pods().as_deref(), self.started_at.elapsed(), order.terms) {
            tokio::time::sleep(HEALTH_INTERVAL).await;
        }
        self.announce_restart(version, order).await?;
        let installed = staging::install(releases, &tarball, &file, request).await;
        std::fs::remove_file(file)?;
        installed.map(|()| true)
    }

    /// Reports that the trial begins, and checks that it still may. The response has the current order, whereas the
    /// informer can be out of date after an outage.
    async fn announce_restart(&self, version: &str, order: &Order) -> Result<()> {
        let report = serde_json::to_string(&self.set_report(version, &order.id, Phase::Trying))?;
        let mut backoff = Backoff::new(REPORT_BACKOFF.0, REPORT_BACKOFF.1);
        let stored = loop {
            match tokio::time::timeout(REPORT_BACKOFF.1, (self.write)(report.clone())).await {
                Ok(Ok(meta)) => break Annotations::parse(&meta),
                Ok(Err(_)) | Err(_) => backoff.sleep().await,
            }
        };
        ensure!(stored.order.is_some_and(|stored| stored.action == order.action), WITHDRAWN);
        match &self.checks.quorum {
            Some(check_quorum) => check_quorum().await,
            None => Ok(()),
        }
    }

    fn set_report(&self, version: &str, order: &str, phase: Phase) -> Report {
        let report = Report { version: version.into(), order: order.into(), phase, ..Report::default() };
        self.report.send_replace(Some(report.clone()));
        report
    }

    /// Rewrites the report whenever the stored one differs. Runs forever.
    async fn sync_report(&self) -> Result<()> {
        let mut observed = self.observed.subscribe();
        let mut desired = self.report.subscribe();
        let mut backoff = Backoff::new(REPORT_BACKOFF.0, REPORT_BACKOFF.1);
        loop {
            let stored = observed.borrow_and_update().report.clone();
            let due = desired.borrow_and_update().clone().filter(|report| Some(report) != stored.as_ref());
            if let Some(report) = &due {
                let written =
                    tokio::time::timeout(REPORT_BACKOFF.1, (self.write)(serde_json::to_string(report)?))
                        .await;
                if let Ok(Err(error)) = written {
                    tracing::debug!(%error, "failed to report upgrade status");
                }
            }
            tokio::select! {
                // Without the guard, two servers with the same name would overwrite each other in a tight
                // loop.
                _ = observed.changed(), if due.is_none() => {}
                _ = desired.changed() => backoff.reset(),
                () = backoff.sleep(), if due.is_some() => {}
            }
        }
    }
}
