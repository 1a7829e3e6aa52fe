//! CRI client that gives each call a timeout and a readable error.
//!
//! A hung runtime must never hang the kubelet. Concurrent create and start calls are also limited, so that a
//! thousand pods arriving at once queue here and not in the runtime.
//!
//! Containers that an image rule simulates live in a [`FakeRuntime`], inside sandboxes of the real one. Calls are routed
//! by container ID, so the rest of the kubelet sees one runtime.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_cri::databases::v1::databases_client::DatabasesClient;
use coracle_cri::databases::v1::{ImageConfigRequest, RunRequest};
use coracle_cri::network::v1::node_network_client::NodeNetworkClient;
use coracle_cri::runtime::v1 as cri;
use coracle_cri::{COMPILING, Channel, Services, TERMINATION_EVENTS_ONLY};
use coracle_util::fair::Turns;
use futures::{FutureExt as _, StreamExt as _, stream};
use tonic::codegen::BoxStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

use crate::convert::{POD_NAMESPACE, image_spec};
use crate::fake_runtime::FakeRuntime;
use crate::metrics::KubeletMetrics;
use crate::plan::backoff::ImageFault;
use crate::pull_queue::PullQueue;

/// Timeout of queries and other quick calls.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of calls that create, start or remove something. Creating a container includes compiling its
/// module, which may be large.
const LIFECYCLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout of compiling an image ahead of its use, including the wait for other compilations.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Timeout of database jobs, including the wait for other jobs.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout of image pulls.
const PULL_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Added to the grace period to give the timeout of `StopContainer`.
/// It covers the time that the runtime needs to kill a worker that hangs.
const STOP_MARGIN: Duration = Duration::from_secs(20);
/// Maximum concurrent create and start calls; further ones queue.
const CONCURRENT_CREATES_MAX: usize = 16;

/// A failed CRI call.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum CallError {
    /// The runtime returned an error or is unreachable.
    #[error("{message}")]
    Rpc { code: Code, message: String },
    /// The call timed out.
    #[error("container runtime call {call} timed out after {limit_s}s")]
    Timeout { call: &'static str, limit_s: u64 },
    /// The response lacks a required field.
    #[error("container runtime response to {call} is missing {what}")]
    Incomplete { call: &'static str, what: &'static str },
}

impl CallError {
    /// Whether the call timed out, here or in the runtime.
    pub(crate) fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout { .. } | Self::Rpc { code: Code::DeadlineExceeded, .. })
    }

    /// Whether the runtime does not implement the call.
    pub(crate) fn is_unimplemented(&self) -> bool {
        matches!(self, Self::Rpc { code: Code::Unimplemented, .. })
    }

    /// Whether the runtime is still compiling the container's module, so the call should be retried.
    pub(crate) fn is_compiling(&self) -> bool {
        matches!(self, Self::Rpc { code: COMPILING, .. })
    }

    /// Why a pull or a compilation failed, unless the cause is transient.
    pub(crate) fn image_fault(&self) -> Option<ImageFault> {
        let Self::Rpc { code, .. } = self else { return None };
        match code {
            Code::InvalidArgument
            | Code::NotFound
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::FailedPrecondition => Some(ImageFault::Invalid),
            Code::ResourceExhausted => Some(ImageFault::OutOfSpace),
            _ => None,
        }
    }

    /// Whether the runtime returned `NotFound`.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Rpc { code: Code::NotFound, .. })
    }
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        Self::Rpc { code: status.code(), message: status.message().to_owned() }
    }
}

type Result<T> = std::result::Result<T, CallError>;

/// A container runtime. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Runtime {
    runtime: Arc<coracle_cri::Runtime>,
    images: Arc<coracle_cri::Images>,
    network: Arc<NodeNetworkClient<Channel>>,
    databases: Arc<DatabasesClient<Channel>>,
    channel: Arc<Channel>,
    creations: Arc<Turns>,
    pub(crate) pulls: Arc<PullQueue>,
    has_machine: bool,
    /// Holds the containers that image rules simulate.
    simulator: Option<FakeRuntime>,
    metrics: Option<Arc<KubeletMetrics>>,
}

impl Runtime {
    pub(crate) fn new(services: Services, has_machine: bool, metrics: Option<Arc<KubeletMetrics>>) -> Self {
        Self {
            runtime: services.runtime,
            images: services.images,
            databases: Arc::new(DatabasesClient::new(services.network.clone())),
            network: Arc::new(NodeNetworkClient::new(services.network.clone())),
            channel: Arc::new(services.network),
            // A namespace whose worker hangs must leave turns for the others.
            creations: Arc::new(Turns::new(CONCURRENT_CREATES_MAX, CONCURRENT_CREATES_MAX / 2)),
            pulls: Arc::default(),
            has_machine,
            simulator: None,
            metrics,
        }
    }

    /// Adds the runtime for containers that image rules simulate.
    pub(crate) fn with_simulator(self, simulator: Option<FakeRuntime>) -> Self {
        Self { simulator, ..self }
    }

    /// Whether a container only appears to run, and so cannot be dialed.
    pub(crate) fn is_simulated(&self, id: &str) -> bool {
        !self.has_machine || self.simulator.as_ref().is_some_and(|simulator| simulator.has_container(id))
    }

    /// The runtime that holds a container.
    fn owner(&self, id: &str) -> &coracle_cri::Runtime {
        self.select(self.is_simulated(id))
    }

    fn select(&self, is_simulated: bool) -> &coracle_cri::Runtime {
        match &self.simulator {
            Some(simulator) if is_simulated => simulator,
            _ => &*self.runtime,
        }
    }

    /// The node network API on the same socket; other runtimes do not offer it.
    pub(crate) fn network(&self) -> NodeNetworkClient<Channel> {
        (*self.network).clone()
    }

    /// The channel to the services that only Coracle's runtime offers, for calls that the kubelet passes on.
    pub(crate) fn channel(&self) -> Channel {
        (*self.channel).clone()
    }

    /// Runs an operation on a volume's SQLite database. Other runtimes do not offer this.
    pub(crate) async fn run_database_job(&self, request: RunRequest) -> Result<String> {
        let mut client = (*self.databases).clone().max_decoding_message_size(coracle_cri::MESSAGE_BYTES_MAX);
        // An error in a user's SQL must not count as a runtime error in the metrics.
        Ok(await_response("RunDatabaseJob", DATABASE_TIMEOUT, Box::pin(client.run(request))).await?.json)
    }

    /// Reads the runtime configuration file of the image with this ID.
    pub(crate) async fn image_config(&self, image: String) -> Result<Vec<u8>> {
        let mut client = (*self.databases).clone();
        let response = Box::pin(client.image_config(ImageConfigRequest { image }));
        Ok(await_response("ImageConfig", QUERY_TIMEOUT, response).await?.content)
    }

    pub(crate) async fn version(&self) -> Result<cri::VersionResponse> {
        let request = cri::VersionRequest { version: "v1".to_owned() };
        self.call("Version", QUERY_TIMEOUT, self.runtime.version(Request::new(request))).await
    }

    pub(crate) async fn status(&self) -> Result<cri::StatusResponse> {
        let request = cri::StatusRequest::default();
        self.call("Status", QUERY_TIMEOUT, self.runtime.status(Request::new(request))).await
    }

    pub(crate) async fn set_pod_cidr(&self, pod_cidr: String) -> Result<()> {
        let network_config = Some(cri::NetworkConfig { pod_cidr });
        let request =
            cri::UpdateRuntimeConfigRequest { runtime_config: Some(cri::RuntimeConfig { network_config }) };
        let response = self.runtime.update_runtime_config(Request::new(request));
        self.call("UpdateRuntimeConfig", QUERY_TIMEOUT, response).await?;
        Ok(())
    }

    /// Every sandbox, or those of one pod.
    pub(crate) async fn sandboxes(&self, uid: Option<&str>) -> Result<Vec<cri::PodSandbox>> {
        let filter = uid.map(|uid| cri::PodSandboxFilter {
            label_selector: crate::convert::uid_selector(uid),
            ..Default::default()
        });
        let request = cri::ListPodSandboxRequest { filter };
        let response = self.runtime.list_pod_sandbox(Request::new(request));
        let reply = self.call("ListPodSandbox", QUERY_TIMEOUT, response).await?;
        Ok(reply.items)
    }

    /// Every container, or those of one pod.
    pub(crate) async fn containers(&self, uid: Option<&str>) -> Result<Vec<cri::Container>> {
        let filter = uid.map(|uid| cri::ContainerFilter {
            label_selector: crate::convert::uid_selector(uid),
            ..Default::default()
        });
        let request = cri::ListContainersRequest { filter };
        let response = self.runtime.list_containers(Request::new(request));
        let mut reply = self.call("ListContainers", QUERY_TIMEOUT, response).await?;
        if let Some(simulator) = &self.simulator {
            let selector = uid.map(crate::convert::uid_selector).unwrap_or_default();
            reply.containers.extend(simulator.containers(&selector));
        }
        Ok(reply.containers)
    }

    pub(crate) async fn sandbox_status(&self, id: &str) -> Result<cri::PodSandboxStatus> {
        let request = cri::PodSandboxStatusRequest { pod_sandbox_id: id.to_owned(), ..Default::default() };
        let response = self.runtime.pod_sandbox_status(Request::new(request));
        let reply = self.call("PodSandboxStatus", QUERY_TIMEOUT, response).await?;
        let call = "PodSandboxStatus";
        reply.status.ok_or(CallError::Incomplete { call, what: "a status" })
    }

    pub(crate) async fn container_status(&self, id: &str) -> Result<cri::ContainerStatus> {
        let request = cri::ContainerStatusRequest { container_id: id.to_owned(), ..Default::default() };
        let response = self.owner(id).container_status(Request::new(request));
        let reply = self.call("ContainerStatus", QUERY_TIMEOUT, response).await?;
        let call = "ContainerStatus";
        reply.status.ok_or(CallError::Incomplete { call, what: "a status" })
    }

    /// The runtime's information on a container's WebAssembly module, if it reports any.
    pub(crate) async fn container_module(
        &self,
        id: &str,
    ) -> Result<Option<serde_json::Map<String, serde_json::Value>>> {
        let request = cri::ContainerStatusRequest { container_id: id.to_owned(), verbose: true };
        let reply = self
            .call("ContainerStatus", QUERY_TIMEOUT, self.owner(id).container_status(Request::new(request)))
            .await?;
        Ok(reply.info.get(coracle_cri::MODULE_INFO).and_then(|text| serde_json::from_str(text).ok()))
    }

    pub(crate) async fn run_sandbox(
        &self,
        config: cri::PodSandboxConfig,
        runtime_handler: String,
    ) -> Result<String> {
        let _turn = self.creations.wait(namespace_of(&config)).await;
        let request = cri::RunPodSandboxRequest { config: Some(config), runtime_handler };
        let response = self.runtime.run_pod_sandbox(Request::new(request));
        let reply = self.call("RunPodSandbox", LIFECYCLE_TIMEOUT, response).await?;
        Ok(reply.pod_sandbox_id)
    }

    /// Stops a sandbox. Succeeds if it does not exist.
    pub(crate) async fn stop_sandbox(&self, id: &str) -> Result<()> {
        self.simulator.iter().for_each(|simulator| simulator.stop_sandbox(id));
        let request = cri::StopPodSandboxRequest { pod_sandbox_id: id.to_owned() };
        let response = self.runtime.stop_pod_sandbox(Request::new(request));
        ignore_not_found(self.call("StopPodSandbox", LIFECYCLE_TIMEOUT, response).await)
    }

    /// Removes a sandbox and its containers. Succeeds if it does not exist.
    pub(crate) async fn remove_sandbox(&self, id: &str) -> Result<()> {
        self.simulator.iter().for_each(|simulator| simulator.remove_sandbox(id));
        let request = cri::RemovePodSandboxRequest { pod_sandbox_id: id.to_owned() };
        let response = self.runtime.remove_pod_sandbox(Request::new(request));
        ignore_not_found(self.call("RemovePodSandbox", LIFECYCLE_TIMEOUT, response).await)
    }

    pub(crate) async fn create_container(
        &self,
        sandbox: &str,
        config: cri::ContainerConfig,
        sandbox_config: cri::PodSandboxConfig,
        is_simulated: bool,
    ) -> Result<String> {
        let _turn = self.creations.wait(namespace_of(&sandbox_config)).await;
        let request = cri::CreateContainerRequest {
            pod_sandbox_id: sandbox.to_owned(),
            config: Some(config),
            sandbox_config: Some(sandbox_config),
        };
        let response = self.select(is_simulated).create_container(Request::new(request));
        let reply = self.call("CreateContainer", LIFECYCLE_TIMEOUT, response).await?;
        Ok(reply.container_id)
    }

    pub(crate) async fn start_container(&self, id: &str, namespace: &str) -> Result<()> {
        let _turn = self.creations.wait(namespace).await;
        let request = cri::StartContainerRequest { container_id: id.to_owned() };
        self.call("StartContainer", LIFECYCLE_TIMEOUT, self.owner(id).start_container(Request::new(request)))
            .await?;
        Ok(())
    }

    /// Resizes a running container in place.
    pub(crate) async fn update_resources(&self, id: &str, linux: cri::LinuxContainerResources) -> Result<()> {
        let request = cri::UpdateContainerResourcesRequest {
            container_id: id.to_owned(),
            linux: Some(linux),
            ..Default::default()
        };
        let response = self.owner(id).update_container_resources(Request::new(request));
        self.call("UpdateContainerResources", QUERY_TIMEOUT, response).await?;
        Ok(())
    }

    /// Stops a container. Succeeds if it does not exist.
    pub(crate) async fn stop_container(&self, id: &str, grace_s: i64) -> Result<()> {
        let request = cri::StopContainerRequest { container_id: id.to_owned(), timeout: grace_s };
        let timeout = Duration::from_secs(u64::try_from(grace_s).unwrap_or(0)) + STOP_MARGIN;
        ignore_not_found(
            self.call("StopContainer", timeout, self.owner(id).stop_container(Request::new(request))).await,
        )
    }

    /// Reopens a container's log file after rotation.
    pub(crate) async fn reopen_log(&self, id: &str) -> Result<()> {
        let request = cri::ReopenContainerLogRequest { container_id: id.to_owned() };
        let response = self.runtime.reopen_container_log(Request::new(request));
        self.call("ReopenContainerLog", QUERY_TIMEOUT, response).await?;
        Ok(())
    }

    /// Removes a container. Succeeds if it does not exist.
    pub(crate) async fn remove_container(&self, id: &str) -> Result<()> {
        let request = cri::RemoveContainerRequest { container_id: id.to_owned() };
        let response = self.owner(id).remove_container(Request::new(request));
        ignore_not_found(self.call("RemoveContainer", LIFECYCLE_TIMEOUT, response).await)
    }

    /// Resource usage of each sandbox.
    pub(crate) async fn sandbox_stats(&self) -> Result<Vec<cri::PodSandboxStats>> {
        let request = cri::ListPodSandboxStatsRequest::default();
        let response = self.runtime.list_pod_sandbox_stats(Request::new(request));
        Ok(self.call("ListPodSandboxStats", QUERY_TIMEOUT, response).await?.stats)
    }

    /// Resource usage of each running container.
    pub(crate) async fn container_stats(&self) -> Result<Vec<cri::ContainerStats>> {
        let request = cri::ListContainerStatsRequest::default();
        let response = self.runtime.list_container_stats(Request::new(request));
        Ok(self.call("ListContainerStats", QUERY_TIMEOUT, response).await?.stats)
    }

    /// Resource usage of a container, which may have exited.
    pub(crate) async fn stats_of_container(&self, id: &str) -> Result<Option<cri::ContainerStats>> {
        let request = cri::ContainerStatsRequest { container_id: id.to_owned() };
        let response = self.owner(id).container_stats(Request::new(request));
        Ok(self.call("ContainerStats", QUERY_TIMEOUT, response).await?.stats)
    }

    /// The runtime's own metrics, by container ID.
    pub(crate) async fn container_metrics(&self) -> Result<HashMap<String, Vec<cri::Metric>>> {
        let request = cri::ListPodSandboxMetricsRequest::default();
        let response = self.runtime.list_pod_sandbox_metrics(Request::new(request));
        let pods = self.call("ListPodSandboxMetrics", QUERY_TIMEOUT, response).await?.pod_metrics;
        let containers = pods.into_iter().flat_map(|pod| pod.container_metrics);
        Ok(containers.map(|container| (container.container_id, container.metrics)).collect())
    }

    /// Runs a command in a container and waits for it to exit (CRI `ExecSync`).
    pub(crate) async fn exec(
        &self,
        id: &str,
        command: Vec<String>,
        timeout: Duration,
    ) -> Result<cri::ExecSyncResponse> {
        let request = cri::ExecSyncRequest {
            container_id: id.to_owned(),
            cmd: command,
            timeout: i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX),
        };
        let timeout = timeout + Duration::from_secs(1);
        self.call("ExecSync", timeout, self.owner(id).exec_sync(Request::new(request))).await
    }

    /// Returns the streaming URL for executing a command (CRI `Exec`).
    pub(crate) async fn exec_url(&self, request: cri::ExecRequest) -> Result<String> {
        let owner = self.owner(&request.container_id);
        Ok(self.call("Exec", QUERY_TIMEOUT, owner.exec(Request::new(request))).await?.url)
    }

    /// Returns the streaming URL for attaching to a container (CRI `Attach`).
    pub(crate) async fn attach_url(&self, request: cri::AttachRequest) -> Result<String> {
        let owner = self.owner(&request.container_id);
        Ok(self.call("Attach", QUERY_TIMEOUT, owner.attach(Request::new(request))).await?.url)
    }

    /// Returns the streaming URL for forwarding a pod's ports (CRI `PortForward`).
    pub(crate) async fn port_forward_url(&self, request: cri::PortForwardRequest) -> Result<String> {
        Ok(self
            .call("PortForward", QUERY_TIMEOUT, self.runtime.port_forward(Request::new(request)))
            .await?
            .url)
    }

    /// Subscribes to container events. The runtime may send only exits, as the kubelet starts containers
    /// itself.
    pub(crate) async fn events(&self) -> Result<BoxStream<cri::ContainerEventResponse>> {
        let mut request = Request::new(cri::GetEventsRequest::default());
        request.metadata_mut().insert(TERMINATION_EVENTS_ONLY, MetadataValue::from_static("true"));
        let events = self
            .call("GetContainerEvents", QUERY_TIMEOUT, self.runtime.get_container_events(request))
            .await?;
        let Some(simulator) = &self.simulator else { return Ok(events) };
        // The simulator's stream never ends, and would hide the end of the other.
        let closed = stream::iter([Err(Status::unavailable("container runtime event stream closed"))]);
        Ok(Box::pin(stream::select(events.chain(closed), simulator.exits())))
    }

    /// The image, if the node has it.
    pub(crate) async fn image_status(&self, image: &str) -> Result<Option<cri::Image>> {
        self.inspect_image(image_spec(image)).await
    }

    /// The image, if the node has it and it is not private to another namespace.
    pub(crate) async fn image_status_for(&self, image: &str, namespace: &str) -> Result<Option<cri::Image>> {
        let mut image = image_spec(image);
        image.annotations.insert(POD_NAMESPACE.to_owned(), namespace.to_owned());
        self.inspect_image(image).await
    }

    /// Waits until an image is compiled. Other runtimes ignore the request.
    pub(crate) async fn compile_image(&self, image: &str, namespace: &str) -> Result<()> {
        let mut image = image_spec(image);
        image.annotations.insert(coracle_cri::COMPILE_FOR.to_owned(), namespace.to_owned());
        let request = cri::ImageStatusRequest { image: Some(image), ..Default::default() };
        self.call("ImageStatus", COMPILE_TIMEOUT, self.images.image_status(Request::new(request)))
            .await
            .map(drop)
    }

    async fn inspect_image(&self, image: cri::ImageSpec) -> Result<Option<cri::Image>> {
        let request = cri::ImageStatusRequest { image: Some(image), ..Default::default() };
        let reply =
            self.call("ImageStatus", QUERY_TIMEOUT, self.images.image_status(Request::new(request))).await?;
        Ok(reply.image)
    }

    /// Pulls an image. Returns its reference and the pull's duration, excluding time spent queued.
    pub(crate) async fn pull_image(
        &self,
        image: cri::ImageSpec,
        auth: Option<cri::AuthConfig>,
        sandbox_config: cri::PodSandboxConfig,
    ) -> Result<(String, Duration)> {
        let namespace = namespace_of(&sandbox_config).to_owned();
        let name = image.image.clone();
        let request =
            cri::PullImageRequest { image: Some(image), auth, sandbox_config: Some(sandbox_config) };
        let pull =
            || self.call("PullImage", PULL_TIMEOUT, self.images.pull_image(Request::new(request.clone())));
        let is_unfinished = |error: &CallError| matches!(error, CallError::Timeout { .. });
        let pulled = self.pulls.run(&namespace, &name, pull, is_unfinished).await;
        if pulled.as_ref().is_err_and(|error| error.image_fault() == Some(ImageFault::OutOfSpace)) {
            self.pulls.report_out_of_space(namespace);
        }
        let (reply, took) = pulled?;
        Ok((reply.image_ref, took))
    }

    pub(crate) async fn remove_image(&self, image: &str) -> Result<()> {
        let request = cri::RemoveImageRequest { image: Some(image_spec(image)) };
        let response = self.images.remove_image(Request::new(request));
        ignore_not_found(self.call("RemoveImage", LIFECYCLE_TIMEOUT, response).await.map(drop))
    }

    /// The mount point of the image file system.
    pub(crate) async fn image_mountpoint(&self) -> Result<String> {
        let request = cri::ImageFsInfoRequest::default();
        let response = self.images.image_fs_info(Request::new(request));
        let reply = self.call("ImageFsInfo", QUERY_TIMEOUT, response).await?;
        let fs_id = reply.image_filesystems.into_iter().find_map(|filesystem| filesystem.fs_id);
        let call = "ImageFsInfo";
        fs_id.map(|id| id.mountpoint).ok_or(CallError::Incomplete { call, what: "a file system" })
    }

    pub(crate) async fn list_images(&self) -> Result<Vec<cri::Image>> {
        let request = cri::ListImagesRequest::default();
        let reply =
            self.call("ListImages", QUERY_TIMEOUT, self.images.list_images(Request::new(request))).await?;
        Ok(reply.images)
    }

    /// Awaits a response, and records the call in the metrics.
    async fn call<T>(
        &self,
        name: &'static str,
        timeout: Duration,
        response: impl Future<Output = std::result::Result<Response<T>, Status>>,
    ) -> Result<T> {
        let started_at = Instant::now();
        let result = await_response(name, timeout, response).await;
        if let Some(metrics) = &self.metrics {
            let has_failed =
                result.as_ref().is_err_and(|error| !error.is_compiling() && !error.is_unimplemented());
            metrics.record_runtime_call(name, started_at.elapsed(), has_failed);
        }
        result
    }
}

fn namespace_of(sandbox: &cri::PodSandboxConfig) -> &str {
    sandbox.metadata.as_ref().map_or("", |metadata| &metadata.namespace)
}

fn ignore_not_found<T>(result: Result<T>) -> Result<()> {
    match result {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

async fn await_response<T>(
    name: &'static str,
    timeout: Duration,
    response: impl Future<Output = std::result::Result<Response<T>, Status>>,
) -> Result<T> {
    // A panic in an in-process runtime fails only this call, as it would behind a socket.
    match tokio::time::timeout(timeout, AssertUnwindSafe(response).catch_unwind()).await {
        Ok(Ok(response)) => Ok(response?.into_inner()),
        Ok(Err(_)) => Err(Status::internal("the container runtime panicked").into()),
        Err(_) => Err(CallError::Timeout { call: name, limit_s: timeout.as_secs() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn frail() -> std::result::Result<Response<()>, Status> {
        panic!("simulated panic")
    }

    #[tokio::test]
    async fn panic_fails_only_the_current_call() {
        let failed = await_response("Version", QUERY_TIMEOUT, frail()).await.unwrap_err();
        assert!(matches!(failed, CallError::Rpc { code: Code::Internal, .. }), "{failed}");
    }

    #[test]
    fn compilation_is_recognized_by_its_code() {
        assert!(CallError::from(Status::new(COMPILING, "any message")).is_compiling());
        assert!(!CallError::from(Status::unavailable("compiling a")).is_compiling());
    }
}
