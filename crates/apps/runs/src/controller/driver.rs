//! Takes one stored Run to its result.

use std::sync::Arc;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::{Run, RunAttempt, RunOutput, RunReason, RunState, RunStreams, RunTask};
use coracle_client::ObjectKey;
use coracle_cri::runs::v1::Header;
use coracle_objects::object;
use coracle_util::backoff::Backoff;
use futures::StreamExt as _;
use jiff::Timestamp;
use kube::api::PostParams;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::time_until;
use crate::collector::{Collector, Progress};
use crate::data::ByteStream;
use crate::nodes::{Events, was_never_sent};
use crate::observer::Observer;
use crate::plan::{self, Outcome, Step};
use crate::pools::{Lease, Template, Turn};
use crate::requests::{is_rejection, namespace, new_backoff, to_status};
use crate::service::Service;

/// How long an attempt runs before that is written. Most end sooner, which saves a write.
const RUNNING_DELAY: Duration = Duration::from_millis(50);
/// How long a node may be unreachable after its pod has ended or its run was canceled. The outcome is then unknown.
const NODE_PATIENCE: Duration = Duration::from_secs(15);

struct Driver {
    service: Arc<Service>,
    observer: Observer,
    /// Paces the attempts that do not start.
    refusals: Backoff,
    /// Whether the Run has come back with a backup.
    is_restored: bool,
}

/// An attempt that this driver has sent.
struct Sent {
    lease: Lease,
    call: Result<Events, tonic::Status>,
}

/// Returns when the Run has finished or has been deleted, or the server stops.
pub(super) async fn drive(service: Arc<Service>, run: Arc<Run>, is_restored: bool) {
    let observer = Observer::new(&service.runs, run);
    let mut driver = Driver { service, observer, refusals: new_backoff(), is_restored };
    if driver.run().await.is_err_and(|status| status.code == 404)
        && let Some(attempt) = &driver.observer.run().status.attempt
    {
        driver.service.pools.delete(namespace(driver.observer.run()), &attempt.pod);
    }
}

impl Driver {
    async fn run(&mut self) -> Result<(), Status> {
        loop {
            let run = Arc::clone(self.observer.run());
            let now = Timestamp::now();
            match plan::next_step(&run, now) {
                Step::Nothing => return Ok(()),
                Step::Finish(outcome) => self.finish_unstarted(&outcome).await?,
                Step::WaitUntil(time) => {
                    if let Ok(changed) = timeout(time_until(time), self.observer.changed()).await {
                        changed?;
                    }
                }
                Step::Start(_) if self.is_restored && run.spec.retries == 0 => {
                    let message =
                        "the cluster was restored from a backup; the run may have executed after that backup";
                    self.finish_unstarted(&Outcome::without_code(RunReason::Interrupted, message)).await?;
                }
                Step::Start(deadline) => self.start(deadline).await?,
                Step::Follow(attempt) => self.supervise(&attempt, None).await?,
            }
        }
    }

    async fn finish_unstarted(&mut self, outcome: &Outcome) -> Result<(), Status> {
        let now = Timestamp::now();
        let finish = |run: &Run| {
            run.status.attempt.is_none().then(|| plan::finished(run, outcome, RunOutput::default(), now))
        };
        self.update(&finish).await.map(drop)
    }

    async fn start(&mut self, deadline: Timestamp) -> Result<(), Status> {
        let run = Arc::clone(self.observer.run());
        let Some(task) = &run.spec.task else { return Ok(()) };
        let template = self.service.pools.template(&run, task);
        let Some(mut lease) = self.lease(&template, deadline).await? else { return Ok(()) };
        let Some(files) = self.open_files(&run, task).await? else { return Ok(()) };

        let (attempt, linger_seconds) = lease.begin();
        let claim = |latest: &Run| {
            let is_due = matches!(plan::next_step(latest, Timestamp::now()), Step::Start(_));
            (is_due && latest.status.attempts == run.status.attempts).then(|| plan::claimed(latest, &attempt))
        };
        match self.update(&claim).await {
            Ok(true) => {}
            unclaimed => {
                lease.discard();
                return unclaimed.map(drop);
            }
        }

        let header = Header { linger_seconds, ..plan::header(&run, task) };
        let call = self.service.runners.start(&attempt, header, files).await;
        self.supervise(&attempt, Some(Sent { lease, call })).await
    }

    /// Waits for a runner, and reports what delays it. `None` if the run has another next step by then.
    async fn lease(
        &mut self,
        template: &Arc<Template>,
        deadline: Timestamp,
    ) -> Result<Option<Lease>, Status> {
        let mut ticket = self.service.pools.request(template);
        while matches!(plan::next_step(self.observer.run(), Timestamp::now()), Step::Start(_)) {
            tokio::select! {
                turn = ticket.next() => match turn {
                    Turn::Granted(lease) => return Ok(Some(lease)),
                    Turn::Failed(message) => {
                        self.finish_unstarted(&Outcome::without_code(RunReason::StartFailed, message)).await?;
                        break;
                    }
                    // In a long queue, an obstacle ends and returns with each pod. Its end is not worth a write.
                    Turn::Delayed(None) => {}
                    Turn::Delayed(Some(obstacle)) => {
                        self.update(&|run| plan::delayed(run, obstacle.kind, &obstacle.message)).await?;
                    }
                },
                changed = self.observer.changed() => changed?,
                () = sleep(time_until(deadline)) => {}
            }
        }
        Ok(None)
    }

    /// `None` if the run cannot start now.
    async fn open_files(&mut self, run: &Run, task: &RunTask) -> Result<Option<ByteStream>, Status> {
        let Some(data) = &task.data else { return Ok(Some(futures::stream::empty().boxed())) };
        match self.service.registry.read(namespace(run), data, 0..data.size).await {
            Ok(files) => return Ok(Some(files)),
            Err(status) if is_rejection(&status) => {
                let message = format!("failed to read the input files: {}", status.message);
                self.finish_unstarted(&Outcome::without_code(RunReason::StartFailed, message)).await?;
            }
            Err(_) => self.refusals.sleep().await,
        }
        Ok(None)
    }

    /// Follows an attempt to its end, and records that.
    async fn supervise(&mut self, attempt: &RunAttempt, sent: Option<Sent>) -> Result<(), Status> {
        let service = Arc::clone(&self.service);
        let run = Arc::clone(self.observer.run());
        let (lease, call) = sent.map(|sent| (sent.lease, sent.call)).unzip();
        let mut collector = Collector::new(Arc::clone(&service.spool_dir));
        let started = Notify::new();
        let ended = tokio::select! {
            ended = collect(&service, &run, attempt, call, &mut collector, &started) => ended,
            steered = self.steer(attempt, &started) => match steered? {
                Some(cause) => Err(cause),
                None => return Ok(()),
            },
        };
        let outcome = ended.unwrap_or_else(|cause| Some(collector.interrupt(&cause)));
        if !self.record(attempt, outcome.as_ref(), &collector).await? {
            return Ok(());
        }

        // A pod that has not reported a normal end must not continue, if its node returns.
        let is_intact = outcome.as_ref().is_some_and(|outcome| outcome.reason != RunReason::Interrupted);
        if is_intact && collector.is_large() {
            service.runners.release(attempt);
        }
        match (is_intact, lease) {
            (true, Some(lease)) => lease.release(),
            // It started before it was stored, and the server that sent it holds the lease.
            (true, None) if run.spec.task.is_none() => {}
            _ => service.pools.delete(namespace(&run), &attempt.pod),
        }
        if outcome.is_none() {
            self.refusals.sleep().await;
        }
        Ok(())
    }

    /// Writes that the attempt is running, and passes on a request to stop. Returns `None` if another leader has recorded
    /// its end, or the cause if its node cannot be told to stop or is overdue.
    async fn steer(&mut self, attempt: &RunAttempt, started: &Notify) -> Result<Option<String>, Status> {
        // A client waits for this state before it attaches.
        let is_attached = self.observer.run().spec.streams != RunStreams::Collected;
        let mut running = std::pin::pin!(async {
            started.notified().await;
            if !is_attached {
                sleep(RUNNING_DELAY).await;
            }
        });
        let mut is_running = self.observer.run().status.state == RunState::Running;
        let mut is_stopping = false;
        let deadline = plan::attempt_deadline(self.observer.run());
        while is_current(self.observer.run(), attempt) {
            if self.observer.run().spec.stop.is_some() && !is_stopping {
                is_stopping = true;
                if let Err(cause) = self.cancel(attempt).await {
                    return Ok(Some(cause));
                }
            }
            tokio::select! {
                changed = self.observer.changed() => changed?,
                // A new leader first asks the node for the result.
                () = sleep(deadline.map_or(Duration::ZERO, time_until).max(NODE_PATIENCE)), if deadline.is_some() => {
                    if deadline < Some(Timestamp::now()) {
                        return Ok(Some(format!("node {} has not reported a result in time", attempt.node)));
                    }
                }
                () = &mut running, if !is_running => {
                    is_running = true;
                    self.update(&|run| is_current(run, attempt).then(|| plan::started(run))).await?;
                }
            }
        }
        Ok(None)
    }

    async fn cancel(&mut self, attempt: &RunAttempt) -> Result<(), String> {
        let pod = self.service.pools.pods().get(Some(namespace(self.observer.run())), &attempt.pod);
        let grace = pod.and_then(|pod| pod.spec.as_ref()?.termination_grace_period_seconds);
        let grace_seconds = grace.and_then(|seconds| u32::try_from(seconds).ok()).unwrap_or(0);
        let runners = &self.service.runners;
        let delivered = async {
            let mut backoff = new_backoff();
            while runners.cancel(attempt, grace_seconds).await.is_err() {
                backoff.sleep().await;
            }
        };
        timeout(NODE_PATIENCE, delivered).await.map_err(|_| unreachable(attempt))
    }

    /// Without an outcome, the attempt was refused. Returns whether this driver has recorded its end.
    async fn record(
        &mut self,
        attempt: &RunAttempt,
        outcome: Option<&Outcome>,
        collector: &Collector,
    ) -> Result<bool, Status> {
        let now = Timestamp::now();
        let Some(outcome) = outcome else {
            return self.update(&|run| is_current(run, attempt).then(|| plan::refused(run, now))).await;
        };
        if plan::is_retried(self.observer.run(), outcome) {
            return self
                .update(&|run| is_current(run, attempt).then(|| plan::retried(run, outcome, now)))
                .await;
        }

        let (output, data) = collector.finish().await;
        let run = Arc::clone(self.observer.run());
        let output = self.service.store_output(&run, output, data).await;
        self.update(&|run| {
            is_current(run, attempt).then(|| plan::finished(run, outcome, output.clone(), now))
        })
        .await
    }

    /// Applies `change` to the latest version of an unfinished Run, until that is stored or `change` declines. Returns
    /// whether it is stored. A write that has failed may have happened, and may still happen until the version changes.
    async fn update(&mut self, change: &(dyn Fn(&Run) -> Option<Run> + Sync)) -> Result<bool, Status> {
        let api = self.service.api(self.observer.run());
        let name = object::name(&self.observer.run().metadata).to_owned();
        let mut backoff = new_backoff();
        loop {
            let current = self.observer.run();
            let Some(wanted) = (if current.is_finished() { None } else { change(current) }) else {
                return Ok(false);
            };
            match api.replace(&name, &PostParams::default(), &wanted).await.map_err(to_status) {
                Ok(stored) => {
                    self.observer.advance(Arc::new(stored));
                    return Ok(true);
                }
                Err(status) if [404, 409].contains(&status.code) => {}
                Err(status) => {
                    tracing::warn!(run = %ObjectKey::of(&wanted), error = status.message, "failed to update a run");
                    backoff.sleep().await;
                }
            }

            // After a failed read, the write is repeated and conflicts.
            match api.get_opt(&name).await {
                Ok(Some(latest)) if latest.metadata.uid == wanted.metadata.uid => {
                    let is_stored = latest.status == wanted.status;
                    self.observer.advance(Arc::new(latest));
                    if is_stored {
                        return Ok(true);
                    }
                }
                Ok(_) => return Err(self.observer.not_found()),
                Err(_) => backoff.sleep().await,
            }
        }
    }
}

/// Reads an attempt's events until its end, which has no outcome if it was refused. Fails with the cause if its node is
/// lost.
async fn collect(
    service: &Service,
    run: &Run,
    attempt: &RunAttempt,
    mut call: Option<Result<Events, tonic::Status>>,
    collector: &mut Collector,
    started: &Notify,
) -> Result<Option<Outcome>, String> {
    let mut backoff = new_backoff();
    let mut failing_since = None;
    loop {
        let events = match call.take() {
            Some(Err(status)) if was_never_sent(&status) => return Ok(None),
            Some(call) => call,
            None => service.runners.follow(attempt).await,
        };
        if let Ok(mut events) = events {
            while let Ok(progress) = collector.advance(&mut events).await {
                match progress {
                    Progress::Started => started.notify_one(),
                    Progress::Refused => return Ok(None),
                    Progress::Ended(outcome) => return Ok(Some(outcome)),
                }
                failing_since = None;
            }
        }

        // The pod's tolerations decide how long the node may be away.
        let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
        let pod = service.pools.pods().get(Some(namespace(run)), &attempt.pod);
        if failing_for > NODE_PATIENCE && pod.is_none_or(|pod| !object::is_active(&pod)) {
            return Err(unreachable(attempt));
        }
        backoff.sleep().await;
    }
}

fn is_current(run: &Run, attempt: &RunAttempt) -> bool {
    run.status.attempt.as_ref() == Some(attempt)
}

fn unreachable(attempt: &RunAttempt) -> String {
    format!("node {} is unreachable", attempt.node)
}
