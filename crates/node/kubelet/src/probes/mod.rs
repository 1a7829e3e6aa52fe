//! Runs probes when they are due and hands their results to the pods' workers.
//!
//! There is one timer per probe and no task between runs. A probe that is no longer needed (its container
//! exited, or startup succeeded) is simply not rescheduled.

mod dial;
mod grpc;
mod http;
mod http_target;

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_client::events::Type;
use coracle_metrics::{MetricSet as _, metrics};
use coracle_objects::object;
use coracle_objects::well_known::ACCEPT_CLIENT_ERRORS;
use coracle_util::clock::Clock;
use coracle_util::fair::Turns;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Probe};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use parking_lot::Mutex;

pub(crate) use self::dial::dial_untrusted;
pub(crate) use self::http::get as http_get;
use crate::cri::Runtime;
use crate::events::EventRecorder;
use crate::identity::PodId;
use crate::plan::probe::{ProbeKind, Timing, timeout_message, warm_up_retry_delay_ms};
use crate::plan::{ContainerKind, ContainerPhase, containers, field_path};
use crate::pods::{PodEntry, PodManager, ProbeResult};
use crate::timers::Timers;

/// Maximum concurrent probes; further ones queue.
const RUNNING_MAX: usize = 64;
/// Maximum concurrent probes of one namespace.
const NAMESPACE_RUNNING_MAX: usize = 48;
/// How long a probe counts toward these limits. A pod chooses its probes' timeouts, so hanging ones must not block
/// those of other pods.
const COUNTED_FOR: Duration = Duration::from_millis(250);

metrics! {
    /// The metrics of `/metrics/probes`.
    pub(crate) struct ProbeMetrics {
        /// Number of times that a container's liveness, readiness, or startup probe has run.
        probes: Counter("prober_probe_total", ["container", "namespace", "pod", "pod_uid", "probe_type", "result"]),
    }
}

/// One probe of one container.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct ProbeKey {
    pub(crate) uid: String,
    pub(crate) container_id: String,
    pub(crate) kind: ProbeKind,
}

/// The outcome of one probe run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProbeOutcome {
    Success,
    /// A success that also produces a warning event.
    Warning(String),
    Failure(String),
    /// Connection refused: a failure, unless the container has only just started.
    Refused(String),
    /// The probe could not be run, which says nothing about the container.
    Unknown(String),
}

/// Runs the probes of all containers of the node.
pub(crate) struct Prober {
    runtime: Runtime,
    events: EventRecorder,
    pods: Arc<PodManager>,
    clock: Clock,
    started_at: Instant,
    timers: Timers<ProbeKey>,
    /// Scheduled or running probes, with their last result.
    active: Mutex<HashMap<ProbeKey, Option<bool>>>,
    /// Counts of refused connections, for probes whose container is warming up.
    refusals: Mutex<HashMap<ProbeKey, u32>>,
    /// Run counts by probe and result, for metrics.
    counts: Mutex<BTreeMap<(ProbeKey, &'static str), u64>>,
    turns: Turns,
}

impl Prober {
    pub(crate) fn new(runtime: Runtime, events: EventRecorder, pods: Arc<PodManager>, clock: Clock) -> Self {
        Self {
            runtime,
            events,
            pods,
            clock,
            started_at: Instant::now(),
            timers: Timers::new(),
            active: Mutex::new(HashMap::new()),
            refusals: Mutex::new(HashMap::new()),
            counts: Mutex::new(BTreeMap::new()),
            turns: Turns::new(RUNNING_MAX, NAMESPACE_RUNNING_MAX),
        }
    }

    /// Schedules a probe's first run, unless it is already active.
    pub(crate) fn ensure_scheduled(&self, key: ProbeKey, first: Duration) {
        if let Entry::Vacant(slot) = self.active.lock().entry(key.clone()) {
            slot.insert(None);
            self.timers.set(key, first);
        }
    }

    /// Runs probes as they become due; never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut jumps = self.clock.jumps();
        loop {
            let key = tokio::select! {
                key = self.timers.next() => key,
                () = jumps.next() => {
                    self.timers.expire_all();
                    continue;
                }
            };
            let Some(entry) = self.pods.get(&key.uid) else {
                self.stop(&key);
                continue;
            };
            let namespace = entry.id.namespace.clone();
            let prober = Arc::clone(&self);
            // A probe's timer is set again only after it has run, so each probe has at most one task.
            tokio::spawn(async move {
                let turn = prober.turns.wait(&namespace).await;
                let mut probe = Box::pin(run_one(&prober, key));
                let is_slow = tokio::time::timeout(COUNTED_FOR, &mut probe).await.is_err();
                drop(turn);
                if is_slow {
                    probe.await;
                }
            });
        }
    }

    /// Records a result and returns whether the worker needs it: not if it equals both the previous result
    /// and the current verdict.
    fn should_report(&self, key: &ProbeKey, success: bool, verdict: Option<bool>) -> bool {
        let last = self.active.lock().get_mut(key).and_then(|last| last.replace(success));
        last != Some(success) || verdict != Some(success)
    }

    /// The delay before a probe's next run, aligned to whole seconds so that probes share wake-ups.
    fn next_delay(&self, period: Duration) -> Duration {
        let since_second = Duration::from_nanos((self.started_at.elapsed() + period).subsec_nanos().into());
        let delay = period.saturating_sub(since_second);
        if delay < period / 2 { delay + Duration::from_secs(1) } else { delay }
    }

    fn stop(&self, key: &ProbeKey) {
        self.active.lock().remove(key);
        self.refusals.lock().remove(key);
        self.counts.lock().retain(|(known, _), _| known != key);
    }

    /// The probe counters of running containers.
    pub(crate) fn metrics(&self) -> ProbeMetrics {
        let metrics = ProbeMetrics::for_scrape();
        for ((key, result), count) in self.counts.lock().iter() {
            let Some(entry) = self.pods.get(&key.uid) else { continue };
            let observed = entry.observed();
            let Some(record) = observed.containers.iter().find(|one| one.id == key.container_id) else {
                continue;
            };
            let PodId { uid, namespace, name: pod } = &entry.id;
            let labels: [&str; 6] = [&record.name, namespace, pod, uid, key.kind.title(), result];
            metrics.probes.with(labels).add(*count);
        }
        metrics
    }

    /// The retry delay after a refused connection; `None` once the warm-up is over.
    fn warm_up_delay(&self, key: &ProbeKey, age_ms: i64) -> Option<Duration> {
        let mut refusals = self.refusals.lock();
        let attempt = refusals.entry(key.clone()).or_default();
        let delay_ms = warm_up_retry_delay_ms(*attempt, age_ms)?;
        *attempt += 1;
        u64::try_from(delay_ms).ok().map(Duration::from_millis)
    }
}

/// What a probe needs to know about its container.
struct Target {
    container: Container,
    kind: ContainerKind,
    probe: Probe,
    ip: Option<String>,
    started_at: Timestamp,
    accepts_client_errors: bool,
}

async fn run_one(prober: &Prober, key: ProbeKey) {
    let found = prober.pods.get(&key.uid);
    let target = found.as_ref().and_then(|entry| target(entry, &key));
    let (Some(entry), Some(target)) = (found, target) else {
        prober.stop(&key);
        return;
    };
    let timing = Timing::of(&target.probe);
    // A clock jump fires every timer, including those whose initial delay has not passed.
    let early = prober.clock.until(timing.next_run(target.started_at, None));
    if prober.clock.last_jump().is_some() && early > Duration::from_secs(1) {
        return prober.timers.set(key, early);
    }
    let outcome = execute(prober, &key, &target, &timing).await;
    let now = prober.clock.now();
    let period = Duration::from_secs(u64::try_from(timing.period_s).unwrap_or(1));
    let age_ms = now.as_millisecond().saturating_sub(target.started_at.as_millisecond());
    if matches!(outcome, ProbeOutcome::Refused(_))
        && timing.initial_delay_s == 0
        && key.kind != ProbeKind::Liveness
        && let Some(delay) = prober.warm_up_delay(&key, age_ms)
    {
        prober.timers.set(key, delay);
        return;
    }
    let result = match &outcome {
        ProbeOutcome::Success | ProbeOutcome::Warning(_) => "successful",
        ProbeOutcome::Failure(_) | ProbeOutcome::Refused(_) => "failed",
        ProbeOutcome::Unknown(_) => "unknown",
    };
    *prober.counts.lock().entry((key.clone(), result)).or_default() += 1;
    let success = match outcome {
        ProbeOutcome::Success => Some(true),
        ProbeOutcome::Warning(message) => {
            record_event(prober, &entry, &key, &target, ("ProbeWarning", "warning"), &message);
            Some(true)
        }
        ProbeOutcome::Failure(message) | ProbeOutcome::Refused(message) => {
            record_event(prober, &entry, &key, &target, ("Unhealthy", "failed"), &message);
            Some(false)
        }
        ProbeOutcome::Unknown(message) => {
            record_event(prober, &entry, &key, &target, ("Unhealthy", "errored"), &message);
            None
        }
    };
    if let Some(success) = success
        && prober.should_report(&key, success, entry.observed().probe_result(&key.container_id, key.kind))
    {
        let result = ProbeResult { container_id: key.container_id.clone(), kind: key.kind, success };
        prober.pods.handle_probe_result(&key.uid, result);
    }
    // Whether the probe is still needed is checked when the timer fires.
    let delay = prober.next_delay(period);
    prober.timers.set(key, delay);
}

fn record_event(
    prober: &Prober,
    entry: &PodEntry,
    key: &ProbeKey,
    target: &Target,
    (reason, result): (&str, &str),
    message: &str,
) {
    let message = format!("{} probe {result}: {message}", key.kind.title());
    let path = field_path(target.kind, &target.container.name);
    prober.events.pod_event(&entry.id, Some(path), Type::Warning, reason, &message);
}

/// The probe's target; `None` if the probe is no longer needed.
fn target(entry: &PodEntry, key: &ProbeKey) -> Option<Target> {
    let observed = entry.observed();
    let record = observed.containers.iter().find(|c| c.id == key.container_id)?;
    let wanted = observed.probes.get(&record.id).is_some_and(|p| p.should_run(key.kind));
    if record.state != ContainerPhase::Running || !wanted {
        return None;
    }
    let spec = observed.pod.spec.as_ref()?;
    let (kind, container) = containers(spec).find(|(_, c)| c.name == record.name)?;
    let sandbox = observed.sandboxes.iter().find(|s| s.id == record.sandbox_id);
    Some(Target {
        container: container.clone(),
        kind,
        probe: key.kind.of(container)?.clone(),
        // Runtimes may omit the IP of a host-network pod.
        ip: sandbox
            .and_then(|s| s.ips.first().cloned())
            .or_else(|| observed.pod.status.as_ref()?.pod_ip.clone()),
        started_at: record.started_at.unwrap_or(record.created_at),
        accepts_client_errors: object::annotation(&observed.pod.metadata, ACCEPT_CLIENT_ERRORS)
            == Some("true"),
    })
}

async fn execute(prober: &Prober, key: &ProbeKey, target: &Target, timing: &Timing) -> ProbeOutcome {
    let timeout = Duration::from_secs(timing.timeout_s);
    let probe = &target.probe;
    let timed_out = || timeout_message(probe, &target.endpoint(), timing);
    let check = async {
        if prober.runtime.is_simulated(&key.container_id) {
            return match prober
                .runtime
                .exec(&key.container_id, vec![key.kind.title().to_owned()], timeout)
                .await
            {
                Ok(done) if done.exit_code == 0 => ProbeOutcome::Success,
                Ok(_) => ProbeOutcome::Failure("failure simulated by the container's stage".to_owned()),
                Err(error) => ProbeOutcome::Unknown(error.to_string()),
            };
        }
        if let Some(action) = &probe.http_get {
            return match target.address(action.host.as_deref(), &action.port) {
                Ok((host, port)) => {
                    http::probe(&prober.runtime, action, &host, port, target.accepts_client_errors).await
                }
                Err(error) => ProbeOutcome::Unknown(error.to_string()),
            };
        }
        if let Some(action) = &probe.tcp_socket {
            return match target.address(action.host.as_deref(), &action.port) {
                Ok((host, port)) => match dial::dial(&prober.runtime, &host, port).await {
                    Ok(_) => ProbeOutcome::Success,
                    Err(error) => error.outcome(&format!("dial tcp {host}:{port}")),
                },
                Err(error) => ProbeOutcome::Unknown(error.to_string()),
            };
        }
        if let Some(action) = &probe.grpc {
            let service = action.service.as_deref().unwrap_or_default();
            return match target.address(None, &IntOrString::Int(action.port)) {
                Ok((host, port)) => match grpc::probe(&prober.runtime, service, &host, port).await {
                    // Report a timeout, because upstream keeps retrying until the deadline.
                    ProbeOutcome::Refused(_) => ProbeOutcome::Refused(timed_out()),
                    outcome => outcome,
                },
                Err(error) => ProbeOutcome::Unknown(error.to_string()),
            };
        }
        if let Some(action) = &probe.exec {
            let command = action.command.clone().unwrap_or_default();
            return match prober.runtime.exec(&key.container_id, command, timeout).await {
                Ok(done) if done.exit_code == 0 => ProbeOutcome::Success,
                Ok(done) => {
                    let text = [done.stdout, done.stderr].concat();
                    ProbeOutcome::Failure(String::from_utf8_lossy(&text).into_owned())
                }
                Err(error) if error.is_timeout() => ProbeOutcome::Failure(timed_out()),
                Err(error) => ProbeOutcome::Unknown(error.to_string()),
            };
        }
        ProbeOutcome::Unknown("missing probe handler: expected httpGet, tcpSocket, grpc or exec".to_owned())
    };
    match tokio::time::timeout(timeout, check).await {
        Ok(outcome) => outcome,
        Err(_) => ProbeOutcome::Failure(timed_out()),
    }
}

impl Target {
    /// The probed `host:port`, for messages; empty for exec probes.
    fn endpoint(&self) -> String {
        let Probe { http_get, tcp_socket, grpc, .. } = &self.probe;
        let http = http_get.as_ref().map(|action| (action.host.as_deref(), action.port.clone()));
        let tcp = || tcp_socket.as_ref().map(|action| (action.host.as_deref(), action.port.clone()));
        let grpc = || grpc.as_ref().map(|action| (None, IntOrString::Int(action.port)));
        let configured = http.or_else(tcp).or_else(grpc);
        let found = configured.and_then(|(host, port)| self.address(host, &port).ok());
        found.map(|(host, port)| format!("{host}:{port}")).unwrap_or_default()
    }

    fn address(&self, host: Option<&str>, port: &IntOrString) -> Result<(String, u16), AddressError> {
        resolve_address(&self.container, self.ip.as_deref(), host, port)
    }
}

/// A failure to resolve the address of a probe or hook.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AddressError {
    #[error("failed to resolve port")]
    Port,
    #[error("the pod has no IP address yet")]
    Host,
}

/// Resolves the host and port of a probe or hook. The host defaults to the pod's IP.
pub(crate) fn resolve_address(
    container: &Container,
    ip: Option<&str>,
    host: Option<&str>,
    port: &IntOrString,
) -> Result<(String, u16), AddressError> {
    let port = resolve_port(container, port).ok_or(AddressError::Port)?;
    let host = host.filter(|h| !h.is_empty()).or(ip);
    Ok((host.ok_or(AddressError::Host)?.to_owned(), port))
}

/// Resolves a port number, or the name of one of the container's ports.
pub(crate) fn resolve_port(container: &Container, port: &IntOrString) -> Option<u16> {
    let number = match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => {
            let mut ports = container.ports.iter().flatten();
            let named = ports.find(|p| p.name.as_deref() == Some(name.as_str()));
            named.map(|p| p.container_port).or_else(|| name.parse().ok())
        }
    };
    number.and_then(|n| u16::try_from(n).ok()).filter(|n| *n > 0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn resolves_ports_by_name_and_number() {
        let container: Container = serde_json::from_value(json!({
            "name": "c", "ports": [{"name": "web", "containerPort": 8080}]}))
        .unwrap();
        let of = |port| resolve_address(&container, Some("10.0.0.5"), None, &port);
        assert_eq!(of(IntOrString::String("web".into())), Ok(("10.0.0.5".into(), 8080)));
        assert_eq!(of(IntOrString::Int(81)), Ok(("10.0.0.5".into(), 81)));
        assert!(of(IntOrString::String("nope".into())).is_err());
        assert!(of(IntOrString::Int(0)).is_err());
    }
}
