//! The upgrade loop of a running server or agent. It confirms this binary if it is on trial, executes upgrade
//! orders, and keeps the status report current. It returns when another binary should start.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use coracle_objects::pod::health::PodHealth;
use coracle_upgrade_types::{Action, MachineId, MachinePhase, Order, Report, Step};
use coracle_util::backoff::Backoff;
use coracle_util::corruption;
use coracle_util::disk_usage::DiskUsage;
use futures::future::BoxFuture;
use tokio::signal::unix::{SignalKind, signal};

use crate::disk::{self, Shortage};
use crate::launcher::Launch;
use crate::pods::{ReadyPods, have_settled};
use crate::release::Tarball;
use crate::reporter::Reporter;
use crate::staging::{self, TrialRequest};
use crate::state::{OrderResult, Program, State, Trial};
use crate::{backup, release, transfer};

/// How often a machine that lacks space measures its disk. That causes no traffic.
const DISK_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Initial and maximum backoff after a write failed on a disk that appears to have space. A retry repeats the download.
const DISK_BACKOFF: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(6 * 60 * 60));
/// Initial and maximum backoff after a permission to restart turned out to be revoked.
const PERMISSION_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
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

/// Runs the upgrade loop of the agent that runs the Node `name`.
pub fn watch_node_upgrades<'a>(
    launch: &'a Launch,
    client: kube::Client,
    name: &'a str,
    health: NodeHealth,
) -> BoxFuture<'a, Result<()>> {
    let checks = Checks { pods: Some(health.pods), quorum: None };
    Box::pin(watch_upgrades(launch, client, MachineId::Node(name), checks, health.ready))
}

/// Runs the upgrade loop of the server `name`. `pods` are those of the nodes in the same process, which are upgraded
/// with it.
pub fn watch_server_upgrades<'a>(
    launch: &'a Launch,
    client: kube::Client,
    name: &'a str,
    quorum: QuorumCheck,
    pods: Option<PodLister>,
) -> BoxFuture<'a, Result<()>> {
    let checks = Checks { pods, quorum: Some(quorum) };
    Box::pin(watch_upgrades(launch, client, MachineId::Server(name), checks, Box::pin(async {})))
}

async fn watch_upgrades(
    launch: &Launch,
    client: kube::Client,
    machine: MachineId<'_>,
    checks: Checks,
    ready: BoxFuture<'_, ()>,
) -> Result<()> {
    let reporter = Reporter::new(client.clone(), machine);
    let upgrader = Upgrader { launch, client, reporter, checks, started_at: Instant::now() };
    tokio::select! {
        biased;
        never = upgrader.reporter.run() => match never {},
        result = upgrader.run(ready) => result.inspect(|()| launch.request_restart()),
    }
}

struct Upgrader<'a> {
    launch: &'a Launch,
    client: kube::Client,
    reporter: Reporter,
    checks: Checks,
    started_at: Instant,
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
        loop {
            let state = releases.load()?;
            if state.trial.is_some() {
                let ready_pods = ReadyPods::of(&self.pods().unwrap_or_default());
                self.update_trial(|trial| trial.ready_pods = ready_pods);
                return Ok(());
            }
            tokio::select! {
                () = self.follow_order(&state) => {}
                _ = staged.recv() => {}
            }
        }
    }

    /// Executes the current order. Returns when a trial is staged, or the order is replaced.
    async fn follow_order(&self, state: &State) {
        self.reporter.wait_for(|_| true).await;
        let order = self.reporter.order();
        let id = order.as_ref().map(|order| &order.id);
        let execution = async {
            let is_staged = match &order {
                Some(order) => self.execute(state, order).await,
                None => {
                    self.launch.releases.prune(state, None);
                    self.reporter.set(report(state, "", MachinePhase::Idle));
                    false
                }
            };
            if !is_staged {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = execution => {}
            () = self.reporter.wait_for(|observed| observed.order.as_ref().map(|order| &order.id) != id) => {}
        }
    }

    /// Confirms the trial once this binary is ready, its report is visible, and the pods have been ready for the minimum
    /// time.
    async fn confirm_trial(&self, trial: &Trial, ready: impl Future<Output = ()>) -> Result<()> {
        let version = trial.program.version.clone();
        let report =
            Report { version, order: trial.order.clone(), phase: MachinePhase::Trying, ..Report::default() };
        self.reporter.set(report.clone());
        // After a power cut, the link may be down. That must not return the machine to a withdrawn release.
        if !trial.is_local && trial.retries == 0 {
            ready.await;
            self.reporter.wait_for(|observed| observed.report == report).await;
        }
        self.wait_until_healthy(trial).await?;
        let releases = &self.launch.releases;
        let state = releases.update(|state| {
            state.confirm_trial();
            Ok(state.clone())
        })?;
        releases.prune(&state, None);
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
            let is_ordered =
                self.reporter.order().is_some_and(|order| order.installs(&trial.program.version));
            if !trial.is_local && !is_ordered {
                self.update_trial(|trial| trial.problem = Some(WITHDRAWN.to_owned()));
                bail!(WITHDRAWN);
            }
            let problem = match self.pods() {
                Some(pods) => trial.ready_pods.find_regression(&pods),
                None => Some("the kubelet has not synchronized its pods".to_owned()),
            };
            if problem.is_some() {
                healthy_since = Instant::now();
                if problem != recorded {
                    self.update_trial(|trial| trial.problem.clone_from(&problem));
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

    /// The launcher copes with a disk that cannot be written, so a failure is only logged.
    fn update_trial(&self, change: impl FnOnce(&mut Trial)) {
        if let Err(error) = self.launch.releases.update(|state| Ok(state.trial.as_mut().map(change))) {
            tracing::warn!(error = format!("{error:#}"), "failed to save the upgrade state");
        }
    }

    /// Executes an order unless it already has an outcome. Returns whether a trial is now staged.
    async fn execute(&self, state: &State, order: &Order) -> bool {
        let mut backoff = Backoff::new(DISK_BACKOFF.0, DISK_BACKOFF.1);
        match state.outcome(&order.id) {
            Some(outcome) if outcome.result == OrderResult::Postponed => {
                let delay = retry_delay(outcome.age());
                self.report_outcome(state, order, outcome.result, outcome.message.clone());
                self.wait_for_disk(0, &mut Backoff::new(delay, delay)).await;
            }
            Some(outcome) => {
                self.report_outcome(state, order, outcome.result, outcome.message.clone());
                return false;
            }
            None if order.step == Step::Wait => {
                self.reporter.set(report(state, "", MachinePhase::Idle));
                self.wait_for_step(|step| step != Step::Wait).await;
            }
            None => {}
        }

        let releases = &self.launch.releases;
        let (result, message) = loop {
            let error = match self.stage(state, order).await {
                Ok(true) => return true,
                Ok(false) => break (OrderResult::Done, String::new()),
                Err(error) if disk::is_fault(&error) => error,
                Err(error) => break (OrderResult::Rejected, format!("{error:#}")),
            };
            tracing::warn!(error = format!("{error:#}"), "postponing the upgrade until the disk allows it");
            let missing = error.downcast_ref::<Shortage>().map_or(0, |shortage| shortage.required);
            let freed = self.prune(state);
            self.report_outcome(state, order, OrderResult::Postponed, format!("{error:#}"));
            self.wait_for_disk(missing.saturating_add(freed), &mut backoff).await;
        };

        releases.prune(state, None);
        // If the disk is full, the order is retried at the next start. The outcome is reported either way.
        let _ = releases.update(|state| {
            state.record_outcome(&order.id, result, message.clone());
            Ok(())
        });
        self.report_outcome(state, order, result, message);
        false
    }

    /// Removes what an attempt has written, and returns its size in bytes.
    fn prune(&self, state: &State) -> u64 {
        let releases = &self.launch.releases;
        let measure = || DiskUsage::at(&releases.path(""), u64::MAX).map_or(0, |usage| usage.bytes);
        let before = measure();
        releases.prune(state, None);
        before.saturating_sub(measure())
    }

    async fn wait_for_disk(&self, bytes: u64, backoff: &mut Backoff) {
        let dir = self.launch.releases.data_dir();
        if disk::can_write(dir, bytes) {
            backoff.sleep().await;
        }
        while !disk::can_write(dir, bytes) {
            tokio::time::sleep(DISK_POLL_INTERVAL).await;
        }
    }

    /// Stages the order's binary for a trial. Returns `false` if there is nothing to do.
    async fn stage(&self, state: &State, order: &Order) -> Result<bool> {
        let releases = &self.launch.releases;
        let request = TrialRequest { order: order.id.clone(), criteria: order.criteria, is_local: false };
        if order.action == Action::RollBack {
            if order.version != state.current.version {
                return Ok(false);
            }
            self.wait_for_restart(state, order).await?;
            return staging::roll_back(releases, &order.version, request, false);
        }

        self.reporter.set(report(state, &order.id, MachinePhase::Downloading));
        let release = order.release.as_ref().context("the order names no release")?;
        let checksums = transfer::fetch_checksums(&self.client, release.checksums.parse()?).await?;
        let tarball = release::verified_tarball(
            releases.data_dir(),
            &checksums,
            &release.signature,
            self.launch.variant,
        )?;
        // The controller has checked the version skew policy for the order's version.
        anyhow::ensure!(
            tarball.version == order.version,
            "the release has version {}, not {}",
            tarball.version,
            order.version
        );
        if !staging::is_needed(releases, &tarball)? {
            return Ok(false);
        }
        let program = self.download(state, &tarball).await?;
        staging::check_backup_space(releases, &program).await?;
        while !have_settled(self.pods().as_deref(), self.started_at.elapsed(), order.criteria) {
            tokio::time::sleep(HEALTH_INTERVAL).await;
        }

        self.wait_for_restart(state, order).await?;
        // The disk may have filled up while the maintenance window was closed.
        staging::check_backup_space(releases, &program).await?;
        staging::install(releases, program, request).map(|()| true)
    }

    /// Downloads and unpacks a release. The tarball stays until the trial ends, so that a reboot does not repeat that.
    async fn download(&self, state: &State, tarball: &Tarball) -> Result<Program> {
        let releases = &self.launch.releases;
        let digest = tarball.digest.to_hex();
        releases.prune(state, Some(&digest));
        staging::create_dir(releases, tarball)?;
        let sizes = transfer::measure(&self.client, tarball.digest).await?;
        let file = releases.download_path(&digest);
        loop {
            let is_resumed = file.try_exists()?;
            transfer::fetch(&self.client, tarball.digest, sizes, &file).await?;
            match staging::verify(tarball, &file).await {
                Ok(()) => return staging::unpack(releases, tarball, &file).await,
                // A power cut or a bad block can corrupt what an earlier attempt has written.
                Err(error) if is_resumed => {
                    tracing::warn!(error = format!("{error:#}"), "failed to verify a resumed download");
                    corruption::report(&file, "downloading it again");
                    std::fs::remove_file(&file)?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits for permission to restart, and reports that the trial begins.
    async fn wait_for_restart(&self, state: &State, order: &Order) -> Result<()> {
        let mut backoff = Backoff::new(PERMISSION_BACKOFF.0, PERMISSION_BACKOFF.1);
        let waiting = report(state, &order.id, MachinePhase::Downloaded);
        self.reporter.set(waiting.clone());
        loop {
            self.wait_for_step(|step| step == Step::Restart).await;
            let stored = self.reporter.exchange(report(state, &order.id, MachinePhase::Trying)).await;
            if stored.is_some_and(|stored| stored.id == order.id && stored.step == Step::Restart) {
                break;
            }
            self.reporter.set(waiting.clone());
            backoff.sleep().await;
        }
        match &self.checks.quorum {
            Some(check_quorum) => check_quorum().await,
            None => Ok(()),
        }
    }

    async fn wait_for_step(&self, condition: fn(Step) -> bool) {
        self.reporter
            .wait_for(|observed| observed.order.as_ref().is_some_and(|order| condition(order.step)))
            .await;
    }

    fn report_outcome(&self, state: &State, order: &Order, result: OrderResult, message: String) {
        let phase = match result {
            OrderResult::Done => MachinePhase::Done,
            OrderResult::Rejected => MachinePhase::Rejected,
            OrderResult::Failed => MachinePhase::Failed,
            OrderResult::Postponed => MachinePhase::WaitingForDisk,
        };
        self.reporter.set(Report { message, ..report(state, &order.id, phase) });
    }
}

fn report(state: &State, order: &str, phase: MachinePhase) -> Report {
    Report {
        version: state.current.version.clone(),
        order: order.to_owned(),
        phase,
        message: String::new(),
        warning: state.corruption.clone(),
    }
}

/// The rest of the backoff of a trial that was postponed `age` ago. It got as far as a restart, which must not happen often.
fn retry_delay(age: Option<Duration>) -> Duration {
    let (min, max) = DISK_BACKOFF;
    age.map_or(min, |age| max.saturating_sub(age).max(min))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_does_not_reset_the_backoff_of_a_postponed_trial() {
        let (min, max) = DISK_BACKOFF;
        for (age, expected) in
            [(Some(Duration::ZERO), max), (Some(max / 2), max / 2), (Some(max * 2), min), (None, min)]
        {
            assert_eq!(retry_delay(age), expected, "{age:?}");
        }
    }
}
