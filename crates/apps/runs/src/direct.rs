//! Executes a run whose client waits, and stores it afterward.
//!
//! A run that takes long, or whose outcome is unknown, is stored unfinished, and the controller continues it. Once it may
//! have reached a node, it is stored without its task, so that nothing can send it again.

use std::sync::Arc;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::{Delivery, Run, RunOutput, RunReason, RunTask};
use coracle_client::ObjectKey;
use coracle_cri::runs::RELEASE_SECONDS;
use coracle_cri::runs::v1::Header;
use coracle_objects::object;
use coracle_util::spool::Spool;
use jiff::Timestamp;
use kube::api::PostParams;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use crate::collector::{Collector, Progress};
use crate::data::Data;
use crate::nodes::{Events, was_never_sent};
use crate::observer::Observer;
use crate::output::Snapshot;
use crate::plan::{self, Outcome};
use crate::pools::Lease;
use crate::requests::{is_rejection, new_backoff, to_status};
use crate::service::Service;

/// How long a run waits for a pod, for its start, and for its result, before it is stored. A stored run that is refused
/// cannot move to another pod, so the second exceeds the time that a runner may take to refuse it.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(2);
const START_TIME_MAX: Duration = Duration::from_secs(RELEASE_SECONDS + 2);
const EXECUTION_TIME_MAX: Duration = Duration::from_secs(1);
/// How much longer the client waits for an unavailable node or store. It then gets 504, and the run continues.
const STORE_PATIENCE: Duration = Duration::from_secs(60);
/// A run with more data than this is stored before its response.
const UNRECORDED_BYTES_MAX: u64 = 1 << 20;

type Response = oneshot::Sender<Result<Snapshot, Status>>;

/// How far this module has taken a run.
enum Executed {
    Ended {
        run: Run,
        data: Option<Data>,
    },
    /// It has no pod yet.
    Queued,
    /// Its attempt may be executing. The call has to stay open until the attempt has started, to deliver the input.
    Sent {
        run: Run,
        lease: Lease,
        events: Option<Box<Events>>,
    },
}

pub(crate) async fn execute(
    service: Arc<Service>,
    run: Run,
    files: Spool,
    patience: Duration,
) -> Result<Snapshot, Status> {
    let reservation = service.usages.reserve(&run)?;
    let (response, responded) = oneshot::channel();
    let shutdown = service.shutdown.clone();
    let tasks = service.unrecorded.tasks.clone();
    let task = async move {
        let _reservation = reservation;
        complete(&service, run, files, Instant::now() + patience, response).await;
    };
    tasks.spawn(shutdown.run_until_cancelled_owned(Box::pin(task)));

    match timeout(patience + STORE_PATIENCE, responded).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => {
            Err(Status::service_unavailable("the server is shutting down; the run may have executed"))
        }
        Err(_) => Err(Status::timeout("failed to store the run, which may have executed", 0)),
    }
}

async fn complete(service: &Service, mut run: Run, files: Spool, deadline: Instant, response: Response) {
    let task = run.spec.task.take().unwrap_or_default();
    match attempt(service, &run, &task, &files, deadline).await {
        Executed::Ended { run, data } => answer_and_record(service, run, data, response).await,
        Executed::Queued => {
            run.spec.task = Some(task);
            // A repeated write could create the Run again, after it has executed and expired.
            let _ = response.send(service.store(run, files).await.map(Snapshot::from));
        }
        Executed::Sent { run, lease, events } => {
            let stored = create(service, &run).await;
            match &stored {
                Ok(run) => {
                    let observer = Observer::new(&service.runs, Arc::new(run.clone()));
                    tokio::spawn(release_when_finished(observer, lease));
                }
                Err(_) => lease.discard(),
            }
            let _ = response.send(stored.map(Snapshot::from));
            if let Some(mut events) = events {
                let _ = events.message().await;
            }
        }
    }
}

/// Returns the pod of a stored run to its pool, if the run ends normally.
async fn release_when_finished(mut observer: Observer, lease: Lease) {
    while !observer.run().is_finished() {
        if observer.changed().await.is_err() {
            return;
        }
    }
    match observer.run().status.reason {
        Some(RunReason::Interrupted | RunReason::StartFailed) => lease.discard(),
        _ => lease.release(),
    }
}

/// `run` has no task.
async fn attempt(service: &Service, run: &Run, task: &RunTask, files: &Spool, deadline: Instant) -> Executed {
    let template = service.pools.template(run, task);
    let queue_deadline = deadline.min(Instant::now() + QUEUE_TIME_MAX);
    loop {
        let mut lease = match timeout_at(queue_deadline, service.pools.request(&template).granted()).await {
            Ok(Ok(lease)) => lease,
            Ok(Err(message)) => {
                let outcome = Outcome::without_code(RunReason::StartFailed, message);
                let run = plan::finished(run, &outcome, RunOutput::default(), Timestamp::now());
                return Executed::Ended { run, data: None };
            }
            Err(_) => return Executed::Queued,
        };

        let (attempt, linger_seconds) = lease.begin();
        let header = Header { linger_seconds, is_unrecorded: true, ..plan::header(run, task) };
        let input = Data::from(vec![files.clone()]).read(0..files.len());
        let mut run = plan::claimed(run, &attempt);
        let mut events = match service.runners.start(&attempt, header, input).await {
            Ok(events) => Box::new(events),
            Err(status) if was_never_sent(&status) => {
                lease.discard();
                continue;
            }
            Err(_) => return Executed::Sent { run, lease, events: None },
        };

        let mut store_at = Instant::now() + START_TIME_MAX;
        let mut collector = Collector::new(Arc::clone(&service.spool_dir));
        let mut has_started = false;
        loop {
            match timeout_at(deadline.min(store_at), collector.advance(&mut events)).await {
                Ok(Ok(Progress::Started)) => {
                    has_started = true;
                    store_at = Instant::now() + EXECUTION_TIME_MAX;
                }
                Ok(Ok(Progress::Refused)) => break lease.discard(),
                Ok(Ok(Progress::Ended(outcome))) => {
                    if collector.is_large() {
                        service.runners.release(&attempt);
                    }
                    if outcome.reason == RunReason::Interrupted {
                        lease.discard()
                    } else {
                        lease.release()
                    }
                    let (output, data) = collector.finish().await;
                    return Executed::Ended {
                        run: plan::finished(&run, &outcome, output, Timestamp::now()),
                        data,
                    };
                }
                Ok(Err(_)) | Err(_) => {
                    if has_started {
                        run = plan::started(&run);
                    }
                    return Executed::Sent { run, lease, events: (!has_started).then_some(events) };
                }
            }
        }
    }
}

async fn answer_and_record(service: &Service, mut run: Run, data: Option<Data>, response: Response) {
    run.spec.delivery = Some(Delivery::Delivered);
    let is_small = data.as_ref().is_none_or(|data| data.len() <= UNRECORDED_BYTES_MAX);
    if !is_small || !service.unrecorded.try_add(&run) {
        let _ = response.send(record(service, run, data).await.map(Snapshot::from));
        return;
    }

    let answered = Arc::new(run.clone());
    let _ = response.send(Ok(Snapshot::with_data(Arc::clone(&answered), data.clone())));
    // The response goes first.
    tokio::task::yield_now().await;
    if let Err(status) = record(service, run, data).await {
        tracing::warn!(run = %ObjectKey::of(&*answered), error = status.message, "failed to store a run");
        service.unrecorded.note_rejection(&answered);
    }
    service.unrecorded.remove(&answered);
}

async fn record(service: &Service, mut run: Run, data: Option<Data>) -> Result<Run, Status> {
    run.status.output = service.store_output(&run, run.status.output.clone(), data).await;
    create(service, &run).await
}

/// Retries until a Run without a task is stored or rejected. Its name is random, so one that exists is this one.
async fn create(service: &Service, run: &Run) -> Result<Run, Status> {
    let api = service.api(run);
    let mut backoff = new_backoff();
    loop {
        let created = match api.create(&PostParams::default(), run).await {
            Err(kube::Error::Api(status)) if status.code == 409 => api.get(object::name(&run.metadata)).await,
            created => created,
        };
        match created.map_err(to_status) {
            Err(status) if !is_rejection(&status) => backoff.sleep().await,
            result => return result,
        }
    }
}
