//! A simulated container runtime: sandboxes and containers are records, driven by their stages.
//!
//! There is no background task: containers exit while the kubelet polls the event stream. Like any runtime it
//! reports system time; stages follow the cluster's clock.

mod service;

use std::collections::{HashMap, VecDeque};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::Informer;
use coracle_cri::runtime::v1 as cri;
use coracle_objects::object;
use coracle_util::clock::Clock;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Status;

use crate::convert::{self, uid_of, uid_selector};
use crate::fake_spec;
use crate::plan::probe::ProbeKind;
use crate::plan::stage;
use crate::plan::stage::{STAGES, Stage};

/// Maximum images per node; the oldest is dropped and pulled again when needed.
const IMAGES_MAX: usize = 50;
/// The exit code of a container that was killed.
const KILLED: i32 = 137;

type Result<T> = std::result::Result<T, Status>;

/// The runtime of one node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct FakeRuntime(Arc<Shared>);

struct Shared {
    /// Needed because CRI carries neither a container's type nor its pod's owner.
    pods: Informer<Pod>,
    stages: Arc<[Stage]>,
    /// The first address of the node's /24.
    pod_range: Ipv4Addr,
    clock: Clock,
    state: Mutex<State>,
    /// Notified when a container starts, so that its exit gets scheduled.
    started: Notify,
}

/// Uses vectors rather than maps: a node has few pods, and most have none.
#[derive(Default)]
struct State {
    sandboxes: Vec<Sandbox>,
    containers: Vec<Container>,
    images: VecDeque<String>,
    /// Last octet of the most recently allocated address.
    last_host: u8,
}

struct Sandbox {
    id: String,
    metadata: cri::PodSandboxMetadata,
    created_at: i64,
    /// Last octet of its address; `None` once stopped.
    host: Option<u8>,
}

struct Container {
    id: String,
    sandbox: String,
    uid: String,
    metadata: Option<cri::ContainerMetadata>,
    image: String,
    hash: String,
    stage: Box<Stage>,
    created_at: i64,
    started_at: Option<Timestamp>,
    /// Exit time, exit code and reason.
    termination: Option<(i64, i32, String)>,
}

impl FakeRuntime {
    pub(crate) fn new(pods: Informer<Pod>, stages: Arc<[Stage]>, pod_range: Ipv4Addr, clock: &Clock) -> Self {
        let state = Mutex::default();
        let started = Notify::new();
        Self(Arc::new(Shared { pods, stages, pod_range, clock: clock.clone(), state, started }))
    }

    /// Creates the runtime for the containers that image rules simulate on a real node. Their sandboxes belong to the
    /// node's real runtime.
    pub(crate) fn without_sandboxes(pods: Informer<Pod>, clock: &Clock) -> Self {
        Self::new(pods, Arc::from([Stage::for_simulated_jobs()]), Ipv4Addr::UNSPECIFIED, clock)
    }

    pub(crate) fn has_container(&self, id: &str) -> bool {
        self.0.state.lock().containers.iter().any(|container| container.id == id)
    }

    fn run_sandbox(&self, config: cri::PodSandboxConfig) -> Result<String> {
        let metadata = config.metadata.unwrap_or_default();
        let mut state = self.0.state.lock();
        let mut hosts = (1..=u8::MAX).map(|step| state.last_host.wrapping_add(step));
        let host = hosts.find(|host| {
            (2..u8::MAX).contains(host) && state.sandboxes.iter().all(|s| s.host != Some(*host))
        });
        state.last_host =
            host.ok_or_else(|| Status::resource_exhausted("no pod IP addresses available on the node"))?;
        let id = format!("{}-{}", metadata.uid, metadata.attempt);
        state.sandboxes.reserve_exact(1);
        state.sandboxes.push(Sandbox { id: id.clone(), metadata, created_at: nanos(Timestamp::now()), host });
        Ok(id)
    }

    pub(crate) fn stop_sandbox(&self, id: &str) {
        let mut state = self.0.state.lock();
        state.sandboxes.iter_mut().filter(|sandbox| sandbox.id == id).for_each(|sandbox| sandbox.host = None);
        state
            .containers
            .iter_mut()
            .filter(|container| container.sandbox == id)
            .for_each(|container| container.exit(KILLED, None));
    }

    pub(crate) fn remove_sandbox(&self, id: &str) {
        let mut state = self.0.state.lock();
        state.sandboxes.retain(|sandbox| sandbox.id != id);
        state.containers.retain(|container| container.sandbox != id);
    }

    fn sandbox_status(&self, id: &str) -> Result<cri::PodSandboxStatus> {
        let state = self.0.state.lock();
        let sandbox =
            state.sandboxes.iter().find(|sandbox| sandbox.id == id).ok_or_else(|| Status::not_found(id))?;
        let ip = sandbox
            .host
            .map(|host| Ipv4Addr::from(u32::from(self.0.pod_range) + u32::from(host)).to_string());
        Ok(cri::PodSandboxStatus {
            id: sandbox.id.clone(),
            metadata: Some(sandbox.metadata.clone()),
            state: sandbox.state().into(),
            created_at: sandbox.created_at,
            network: ip.map(|ip| cri::PodSandboxNetworkStatus { ip, additional_ips: Vec::new() }),
            ..Default::default()
        })
    }

    /// Lists all sandboxes, or those of the pod selected by `labels`.
    fn sandboxes(&self, labels: &HashMap<String, String>) -> Vec<cri::PodSandbox> {
        let state = self.0.state.lock();
        let selected = state
            .sandboxes
            .iter()
            .filter(|sandbox| uid_of(labels).is_none_or(|uid| uid == sandbox.metadata.uid));
        let listed = selected.map(|sandbox| cri::PodSandbox {
            id: sandbox.id.clone(),
            metadata: Some(sandbox.metadata.clone()),
            state: sandbox.state().into(),
            ..Default::default()
        });
        listed.collect()
    }

    fn create(&self, request: cri::CreateContainerRequest) -> Result<String> {
        let config = request.config.unwrap_or_default();
        let sandbox_metadata = request.sandbox_config.and_then(|config| config.metadata).unwrap_or_default();
        let cri::ContainerMetadata { name, attempt } = config.metadata.clone().unwrap_or_default();
        let stage = Box::new(self.stage(&*self.pod(&sandbox_metadata)?, &name, attempt)?);
        let id = format!("{}-{name}-{attempt}", request.pod_sandbox_id);
        let mut state = self.0.state.lock();
        state.containers.reserve_exact(1);
        state.containers.push(Container {
            id: id.clone(),
            sandbox: request.pod_sandbox_id,
            uid: sandbox_metadata.uid,
            metadata: config.metadata,
            image: config.image.unwrap_or_default().user_specified_image,
            hash: config.annotations.get(convert::CONTAINER_HASH).cloned().unwrap_or_default(),
            stage,
            created_at: nanos(Timestamp::now()),
            started_at: None,
            termination: None,
        });
        Ok(id)
    }

    async fn start(&self, id: &str) -> Result<()> {
        self.sleep(self.with_container(id, |container| container.stage.start_after.unwrap_or_default())?)
            .await;
        self.with_container(id, |container| container.started_at = Some(Timestamp::now()))?;
        self.0.started.notify_one();
        Ok(())
    }

    async fn stop(&self, id: &str, grace_s: i64) -> Result<()> {
        let grace = Duration::from_secs(u64::try_from(grace_s).unwrap_or(0));
        let needed = self.with_container(id, |container| {
            container.stage.stop_after.filter(|_| container.termination.is_none()).unwrap_or_default()
        })?;
        self.sleep(needed.min(grace)).await;
        self.with_container(id, |container| container.exit(if needed > grace { KILLED } else { 0 }, None))
    }

    fn remove(&self, id: &str) {
        self.0.state.lock().containers.retain(|container| container.id != id);
    }

    fn container(&self, id: &str) -> Result<cri::ContainerStatus> {
        self.with_container(id, |container| {
            let (finished_at, exit_code, reason) = container.termination.clone().unwrap_or_default();
            cri::ContainerStatus {
                id: container.id.clone(),
                metadata: container.metadata.clone(),
                state: container.state().into(),
                created_at: container.created_at,
                started_at: container.started_at.map_or(0, nanos),
                finished_at,
                exit_code,
                reason,
                image: Some(convert::image_spec(&container.image)),
                image_ref: container.image.clone(),
                annotations: HashMap::from([(convert::CONTAINER_HASH.to_owned(), container.hash.clone())]),
                ..Default::default()
            }
        })
    }

    /// Lists all containers, or those of the pod selected by `labels`.
    pub(crate) fn containers(&self, labels: &HashMap<String, String>) -> Vec<cri::Container> {
        let state = self.0.state.lock();
        let selected =
            state.containers.iter().filter(|container| uid_of(labels).is_none_or(|uid| uid == container.uid));
        let listed = selected.map(|container| cri::Container {
            id: container.id.clone(),
            pod_sandbox_id: container.sandbox.clone(),
            state: container.state().into(),
            labels: uid_selector(&container.uid),
            ..Default::default()
        });
        listed.collect()
    }

    /// Returns a command's exit code. A probe kind's title simulates that probe; other commands succeed.
    fn exec(&self, id: &str, command: &[String]) -> Result<i32> {
        let Some(probe) = ProbeKind::ALL.into_iter().find(|kind| command == [kind.title()]) else {
            return Ok(0);
        };
        let clock = &self.0.clock;
        self.with_container(id, |container| {
            let age = container
                .started_at
                .map(|at| clock.now().duration_since(clock.convert_system_time(at)).unsigned_abs());
            i32::from(!container.stage.probe_succeeds(probe, age.unwrap_or_default()))
        })
    }

    /// Waits until a container exits on its own. Returns its ID and its pod's UID.
    async fn next_exit(&self) -> (String, String) {
        let Shared { clock, state, started, .. } = &*self.0;
        loop {
            let next = {
                let mut state = state.lock();
                let exits = state
                    .containers
                    .iter_mut()
                    .filter_map(|container| Some((container.exits_at(clock)?, container)));
                match exits.min_by_key(|(at, _)| *at) {
                    Some((at, container)) if at <= clock.now() => {
                        container
                            .exit(container.stage.exit_code.unwrap_or(0), container.stage.reason.clone());
                        return (container.id.clone(), container.uid.clone());
                    }
                    next => next.map_or(Timestamp::MAX, |(at, _)| at),
                }
            };
            tokio::select! {
                () = started.notified() => {}
                () = clock.sleep_until(next), if next < Timestamp::MAX => {}
            }
        }
    }

    fn pull(&self, image: &str, sandbox_metadata: &cri::PodSandboxMetadata) -> Result<()> {
        let pod = self.pod(sandbox_metadata)?;
        let containers = pod.spec.iter().flat_map(crate::plan::containers);
        for (_, container) in containers.filter(|(_, container)| container.image.as_deref() == Some(image)) {
            // An invalid annotation is reported when the container is created.
            if let Some(message) =
                self.stage(&pod, &container.name, 0).ok().and_then(|stage| stage.pull_error)
            {
                return Err(Status::unknown(message));
            }
        }
        let images = &mut self.0.state.lock().images;
        images.retain(|known| known != image);
        images.truncate(IMAGES_MAX - 1);
        images.push_front(image.to_owned());
        Ok(())
    }

    fn images(&self) -> Vec<cri::Image> {
        let image = |name: &String| cri::Image {
            id: name.clone(),
            repo_tags: vec![name.clone()],
            ..Default::default()
        };
        self.0.state.lock().images.iter().map(image).collect()
    }

    fn pod(&self, metadata: &cri::PodSandboxMetadata) -> Result<Arc<Pod>> {
        self.0
            .pods
            .get(Some(&metadata.namespace), &metadata.name)
            .ok_or_else(|| Status::not_found("pod not found"))
    }

    fn stage(&self, pod: &Pod, container: &str, attempt: u32) -> Result<Stage> {
        let own = object::annotation(&pod.metadata, STAGES).map(fake_spec::parse_stages).transpose();
        let own = own.map_err(|error| Status::invalid_argument(format!("annotation {STAGES}: {error}")))?;
        Ok(stage::select(own.iter().flatten().chain(&*self.0.stages), pod, container, attempt))
    }

    fn with_container<T>(&self, id: &str, action: impl FnOnce(&mut Container) -> T) -> Result<T> {
        let mut state = self.0.state.lock();
        state
            .containers
            .iter_mut()
            .find(|container| container.id == id)
            .map(action)
            .ok_or_else(|| Status::not_found(id))
    }

    async fn sleep(&self, time: Duration) {
        self.0.clock.sleep_until(self.0.clock.now().checked_add(time).unwrap_or(Timestamp::MAX)).await;
    }
}

impl Sandbox {
    fn state(&self) -> cri::PodSandboxState {
        if self.host.is_some() {
            cri::PodSandboxState::SandboxReady
        } else {
            cri::PodSandboxState::SandboxNotready
        }
    }
}

impl Container {
    fn state(&self) -> cri::ContainerState {
        match (&self.termination, self.started_at) {
            (Some(_), _) => cri::ContainerState::ContainerExited,
            (None, Some(_)) => cri::ContainerState::ContainerRunning,
            (None, None) => cri::ContainerState::ContainerCreated,
        }
    }

    fn exits_at(&self, clock: &Clock) -> Option<Timestamp> {
        let after = self.stage.exit_after.filter(|_| self.termination.is_none())?;
        clock.convert_system_time(self.started_at?).checked_add(after).ok()
    }

    fn exit(&mut self, code: i32, reason: Option<String>) {
        let reason = reason.unwrap_or_else(|| if code == 0 { "Completed" } else { "Error" }.to_owned());
        self.termination.get_or_insert((nanos(Timestamp::now()), code, reason));
    }
}

fn nanos(time: Timestamp) -> i64 {
    i64::try_from(time.as_nanosecond()).unwrap_or(i64::MAX)
}
