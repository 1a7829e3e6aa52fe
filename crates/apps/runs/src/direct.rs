//! Executes a run whose client waits, and stores it afterward.
//!
//! A run that takes long, or whose outcome is unknown, is stored unfinished, and the controller continues it. Once it may
//! have reached a node, it is stored without its task, so that nothing can send it again.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::{Delivery, Run, RunOutput, RunReason, RunTask};
use coracle_client::ObjectKey;
use coracle_cri::runs::v1::Header;
use coracle_objects::object;
use coracle_util::spool::Spool;
use jiff::Timestamp;
use kube::api::PostParams;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::collector::{Collector, Progress};
use crate::data::Data;
use crate::nodes::{Events, was_never_sent};
use crate::output::Snapshot;
use crate::plan::{self, Outcome};
use crate::pools::Lease;
use crate::service::{Service, is_rejection, namespace, new_backoff, to_status};

/// How long a run waits for a pod, and then for its result, before it is stored.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(2);
const EXECUTION_TIME_MAX: Duration = Duration::from_secs(1);
/// How much longer the client waits for an unavailable node or store. It then gets 504, and the run continues.
const STORE_PATIENCE: Duration = Duration::from_secs(60);
/// The answered runs that are not stored yet, and the data of each. Beyond that, a run is stored before its response.
const UNRECORDED_MAX: usize = 256;
const UNRECORDED_BYTES_MAX: u64 = 1 << 20;
/// How long the runs of a namespace are stored first, after the API server has rejected a record.
const REJECTION_TIME: Duration = Duration::from_secs(600);
/// How often the registry is tried for the data of one run.
const PUSHES_MAX: usize = 5;

/// The runs that this server has to store.
#[derive(Default)]
pub(crate) struct Unrecorded {
    /// Those that have been answered, each with a token that is canceled once it is stored.
    answered: Mutex<HashMap<ObjectKey, CancellationToken>>,
    /// The tasks of all of them. It is closed when the server stops.
    pub(crate) tasks: TaskTracker,
    /// When a record of each namespace was last rejected.
    rejected_at: Mutex<HashMap<String, Instant>>,
}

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

impl Unrecorded {
    /// Whether a run of the namespace can be expected to be stored after it has executed.
    pub(crate) fn accepts(&self, namespace: &str) -> bool {
        let mut rejected_at = self.rejected_at.lock();
        rejected_at.retain(|_, time| time.elapsed() < REJECTION_TIME);
        !self.tasks.is_closed() && !rejected_at.contains_key(namespace)
    }

    /// Waits until the runs that have been answered so far are stored.
    pub(crate) async fn flush(&self, namespace: &str) {
        let mut tokens = self.answered.lock().clone();
        tokens.retain(|key, _| key.namespace == namespace);
        for token in tokens.into_values() {
            token.cancelled().await;
        }
    }

    fn try_add(&self, run: &Run) -> bool {
        let mut runs = self.answered.lock();
        runs.len() < UNRECORDED_MAX && runs.insert(ObjectKey::of(run), CancellationToken::new()).is_none()
    }

    fn remove(&self, run: &Run) {
        self.answered.lock().remove(&ObjectKey::of(run)).inspect(|token| token.cancel());
    }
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
            if stored.is_ok() {
                drop(lease);
            } else {
                lease.discard();
            }
            let _ = response.send(stored.map(Snapshot::from));
            if let Some(mut events) = events {
                let _ = events.message().await;
            }
        }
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

        let deadline = deadline.min(Instant::now() + EXECUTION_TIME_MAX);
        let mut collector = Collector::new(Arc::clone(&service.spool_dir));
        let mut has_started = false;
        loop {
            match timeout_at(deadline, collector.advance(&mut events)).await {
                Ok(Ok(Progress::Started)) => has_started = true,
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
        service.unrecorded.rejected_at.lock().insert(namespace(&answered).to_owned(), Instant::now());
    }
    service.unrecorded.remove(&answered);
}

async fn record(service: &Service, mut run: Run, data: Option<Data>) -> Result<Run, Status> {
    run.status.output = store_output(service, &run, run.status.output.clone(), data).await;
    create(service, &run).await
}

/// Returns the output with its stored data, or with the reason why that is lost.
pub(crate) async fn store_output(
    service: &Service,
    run: &Run,
    output: RunOutput,
    data: Option<Data>,
) -> RunOutput {
    let Some(data) = data else { return output };
    let mut backoff = new_backoff();
    backoff.saturate();
    let mut pushes = 1;
    loop {
        match service.registry.store(namespace(run), &data).await {
            Ok(data) => return RunOutput { data, ..output },
            Err(status) if is_rejection(&status) || pushes == PUSHES_MAX => {
                return plan::lost_output(&status.message);
            }
            Err(_) => backoff.sleep().await,
        }
        pushes += 1;
    }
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
