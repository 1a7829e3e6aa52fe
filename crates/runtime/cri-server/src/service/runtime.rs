//! `runtime.v1.RuntimeService` over a node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_cri::runtime::v1 as cri;
use coracle_cri::runtime::v1::runtime_service_server::RuntimeService;
use coracle_cri::{RUNTIME_NAME, TERMINATION_EVENTS_ONLY};
use futures::StreamExt;
use ipnet::IpNet;
use tokio_stream::wrappers::BroadcastStream;
use tonic::{Request, Response, Status};

use super::{Cri, ResponseStream, filter, stats, stream_chunks};
use crate::node::{Container, Sandbox, log_path, now_ns};

/// The only supported CRI version.
const API_VERSION: &str = "v1";
/// Accepted RuntimeClass handlers; all are aliases of the same runtime.
const HANDLERS: [&str; 5] = ["", "coracle", "spin", "wasm", "wasmtime"];
/// StopContainer's grace period is capped at this many seconds.
const GRACE_S_MAX: u64 = 7 * 24 * 3600;

type Reply<T> = Result<Response<T>, Status>;

impl Cri {
    fn sandboxes(&self, filter: Option<&cri::PodSandboxFilter>) -> Vec<cri::PodSandbox> {
        let all = self.node.sandboxes();
        all.iter().filter(|s| filter::matches_sandbox(filter, s)).map(|s| s.summary()).collect()
    }

    fn containers(&self, filter: Option<&cri::ContainerFilter>) -> Vec<cri::Container> {
        let all = self.node.containers();
        all.iter().filter(|c| filter::matches_container(filter, c)).map(|c| c.summary()).collect()
    }

    async fn container_stats(&self, filter: Option<&cri::ContainerStatsFilter>) -> Vec<cri::ContainerStats> {
        let mut containers = self.node.containers();
        containers.retain(|c| c.is_running() && filter::matches_container_stats(filter, c));
        stats::measure(&containers).await;
        containers.iter().map(|c| stats::container(c)).collect()
    }

    async fn sandbox_stats(&self, filter: Option<&cri::PodSandboxStatsFilter>) -> Vec<cri::PodSandboxStats> {
        let mut sandboxes = self.node.sandboxes();
        sandboxes.retain(|s| s.is_ready() && filter::matches_sandbox_stats(filter, s));
        let containers: Vec<_> = sandboxes.iter().flat_map(|s| s.containers()).collect();
        stats::measure(&containers).await;
        sandboxes.iter().map(|s| stats::sandbox(s)).collect()
    }

    async fn metrics(&self) -> Vec<cri::PodSandboxMetrics> {
        stats::measure(&self.node.containers()).await;
        self.node.sandboxes().iter().map(|sandbox| stats::metrics(sandbox)).collect()
    }
}

#[tonic::async_trait]
impl RuntimeService for Cri {
    type StreamPodSandboxesStream = ResponseStream<cri::StreamPodSandboxesResponse>;
    type StreamContainersStream = ResponseStream<cri::StreamContainersResponse>;
    type StreamContainerStatsStream = ResponseStream<cri::StreamContainerStatsResponse>;
    type StreamPodSandboxStatsStream = ResponseStream<cri::StreamPodSandboxStatsResponse>;
    type StreamPodSandboxMetricsStream = ResponseStream<cri::StreamPodSandboxMetricsResponse>;
    type GetContainerEventsStream = ResponseStream<cri::ContainerEventResponse>;

    async fn version(&self, request: Request<cri::VersionRequest>) -> Reply<cri::VersionResponse> {
        Ok(Response::new(cri::VersionResponse {
            version: request.into_inner().version,
            runtime_name: RUNTIME_NAME.to_owned(),
            runtime_version: env!("CARGO_PKG_VERSION").to_owned(),
            runtime_api_version: API_VERSION.to_owned(),
        }))
    }

    async fn status(&self, request: Request<cri::StatusRequest>) -> Reply<cri::StatusResponse> {
        let condition = |kind: &str, status, reason: &str, message: &str| cri::RuntimeCondition {
            r#type: kind.to_owned(),
            status,
            reason: reason.to_owned(),
            message: message.to_owned(),
        };
        let network = match self.node.network_is_ready() {
            true => condition("NetworkReady", true, "", ""),
            false => condition("NetworkReady", false, "NoPodCIDR", "the node has no pod CIDR yet"),
        };
        let handlers = HANDLERS.iter().map(|name| cri::RuntimeHandler {
            name: (*name).to_owned(),
            features: Some(cri::RuntimeHandlerFeatures {
                recursive_read_only_mounts: true,
                user_namespaces: false,
            }),
        });
        let mut info = HashMap::new();
        if request.into_inner().verbose {
            let objects = serde_json::json!({
                "sandboxes": self.node.sandboxes().len(),
                "containers": self.node.containers().len(),
            });
            info.insert("objects".to_owned(), objects.to_string());
        }
        Ok(Response::new(cri::StatusResponse {
            status: Some(cri::RuntimeStatus {
                conditions: vec![condition("RuntimeReady", true, "", ""), network, self.confinement.clone()],
            }),
            info,
            runtime_handlers: handlers.collect(),
            features: Some(cri::RuntimeFeatures::default()),
        }))
    }

    async fn runtime_config(
        &self,
        _: Request<cri::RuntimeConfigRequest>,
    ) -> Reply<cri::RuntimeConfigResponse> {
        // Neither driver applies without cgroups; this one does not need systemd.
        let linux = cri::LinuxRuntimeConfiguration { cgroup_driver: cri::CgroupDriver::Cgroupfs.into() };
        Ok(Response::new(cri::RuntimeConfigResponse { linux: Some(linux) }))
    }

    async fn update_runtime_config(
        &self,
        request: Request<cri::UpdateRuntimeConfigRequest>,
    ) -> Reply<cri::UpdateRuntimeConfigResponse> {
        let config = request.into_inner().runtime_config.unwrap_or_default();
        let cidrs = config.network_config.unwrap_or_default().pod_cidr;
        // A dual-stack node sends two CIDRs; the fabric uses only the first.
        if let Some(cidr) = cidrs.split(',').map(str::trim).find(|cidr| !cidr.is_empty()) {
            let cidr: IpNet =
                cidr.parse().map_err(|_| Status::invalid_argument(format!("invalid pod CIDR {cidr:?}")))?;
            let outdated = self.node.sandboxes_to_move(cidr);
            self.node.set_pod_cidr(cidr).map_err(|error| Status::internal(super::with_causes(&error)))?;
            // The kubelet recreates them with addresses that other nodes accept.
            for id in outdated {
                if let Err(error) = self.node.stop_sandbox(&id).await {
                    tracing::warn!(sandbox = %id, %error, "failed to stop a sandbox of the previous pod CIDR");
                }
            }
        }
        Ok(Response::new(cri::UpdateRuntimeConfigResponse {}))
    }

    async fn run_pod_sandbox(
        &self,
        request: Request<cri::RunPodSandboxRequest>,
    ) -> Reply<cri::RunPodSandboxResponse> {
        let cri::RunPodSandboxRequest { config, runtime_handler } = request.into_inner();
        if !HANDLERS.contains(&runtime_handler.as_str()) {
            return Err(Status::invalid_argument(format!(
                "unknown runtime handler {runtime_handler:?}: expected coracle, spin, wasm or wasmtime"
            )));
        }
        let config = config.ok_or_else(|| Status::invalid_argument("missing sandbox config"))?;
        let sandbox = self.node.run_sandbox(config, runtime_handler)?;
        Ok(Response::new(cri::RunPodSandboxResponse { pod_sandbox_id: sandbox.id.clone() }))
    }

    async fn stop_pod_sandbox(
        &self,
        request: Request<cri::StopPodSandboxRequest>,
    ) -> Reply<cri::StopPodSandboxResponse> {
        self.node.stop_sandbox(&request.into_inner().pod_sandbox_id).await?;
        Ok(Response::new(cri::StopPodSandboxResponse {}))
    }

    async fn remove_pod_sandbox(
        &self,
        request: Request<cri::RemovePodSandboxRequest>,
    ) -> Reply<cri::RemovePodSandboxResponse> {
        self.node.remove_sandbox(&request.into_inner().pod_sandbox_id).await?;
        Ok(Response::new(cri::RemovePodSandboxResponse {}))
    }

    async fn pod_sandbox_status(
        &self,
        request: Request<cri::PodSandboxStatusRequest>,
    ) -> Reply<cri::PodSandboxStatusResponse> {
        let request = request.into_inner();
        let sandbox = self.node.sandbox(&request.pod_sandbox_id)?;
        Ok(Response::new(cri::PodSandboxStatusResponse {
            status: Some(Sandbox::status(&sandbox)),
            info: HashMap::new(),
            containers_statuses: sandbox.containers().iter().map(|c| c.status()).collect(),
            timestamp: now_ns(),
        }))
    }

    async fn list_pod_sandbox(
        &self,
        request: Request<cri::ListPodSandboxRequest>,
    ) -> Reply<cri::ListPodSandboxResponse> {
        let items = self.sandboxes(request.into_inner().filter.as_ref());
        Ok(Response::new(cri::ListPodSandboxResponse { items }))
    }

    async fn stream_pod_sandboxes(
        &self,
        request: Request<cri::StreamPodSandboxesRequest>,
    ) -> Reply<ResponseStream<cri::StreamPodSandboxesResponse>> {
        let items = self.sandboxes(request.into_inner().filter.as_ref());
        let message = |pod_sandboxes| cri::StreamPodSandboxesResponse { pod_sandboxes };
        Ok(Response::new(stream_chunks(items, message)))
    }

    /// A no-op: limits are updated per container, and these pod totals are informational.
    async fn update_pod_sandbox_resources(
        &self,
        request: Request<cri::UpdatePodSandboxResourcesRequest>,
    ) -> Reply<cri::UpdatePodSandboxResourcesResponse> {
        self.node.sandbox(&request.into_inner().pod_sandbox_id)?;
        Ok(Response::new(cri::UpdatePodSandboxResourcesResponse {}))
    }

    async fn create_container(
        &self,
        request: Request<cri::CreateContainerRequest>,
    ) -> Reply<cri::CreateContainerResponse> {
        let request = request.into_inner();
        let config = request.config;
        let mut config = config.ok_or_else(|| Status::invalid_argument("missing container config"))?;
        // The sandbox's own log directory is outdated if the data directory has been moved.
        if let Some(path) = request.sandbox_config.and_then(|sandbox| log_path(&sandbox, Some(&config)))
            && path.is_absolute()
        {
            config.log_path = path.to_string_lossy().into_owned();
        }
        let container = self.node.create_container(&request.pod_sandbox_id, config).await?;
        Ok(Response::new(cri::CreateContainerResponse { container_id: container.id.clone() }))
    }

    async fn start_container(
        &self,
        request: Request<cri::StartContainerRequest>,
    ) -> Reply<cri::StartContainerResponse> {
        self.node.start_container(&request.into_inner().container_id).await?;
        Ok(Response::new(cri::StartContainerResponse {}))
    }

    async fn stop_container(
        &self,
        request: Request<cri::StopContainerRequest>,
    ) -> Reply<cri::StopContainerResponse> {
        let request = request.into_inner();
        let grace_s = u64::try_from(request.timeout).unwrap_or(0).min(GRACE_S_MAX);
        self.node.stop_container(&request.container_id, Duration::from_secs(grace_s)).await?;
        Ok(Response::new(cri::StopContainerResponse {}))
    }

    async fn remove_container(
        &self,
        request: Request<cri::RemoveContainerRequest>,
    ) -> Reply<cri::RemoveContainerResponse> {
        self.node.remove_container(&request.into_inner().container_id).await?;
        Ok(Response::new(cri::RemoveContainerResponse {}))
    }

    async fn list_containers(
        &self,
        request: Request<cri::ListContainersRequest>,
    ) -> Reply<cri::ListContainersResponse> {
        let containers = self.containers(request.into_inner().filter.as_ref());
        Ok(Response::new(cri::ListContainersResponse { containers }))
    }

    async fn stream_containers(
        &self,
        request: Request<cri::StreamContainersRequest>,
    ) -> Reply<ResponseStream<cri::StreamContainersResponse>> {
        let containers = self.containers(request.into_inner().filter.as_ref());
        let message = |containers| cri::StreamContainersResponse { containers };
        Ok(Response::new(stream_chunks(containers, message)))
    }

    async fn container_status(
        &self,
        request: Request<cri::ContainerStatusRequest>,
    ) -> Reply<cri::ContainerStatusResponse> {
        let request = request.into_inner();
        let container = self.node.container(&request.container_id)?;
        Ok(Response::new(cri::ContainerStatusResponse {
            status: Some(Container::status(&container)),
            info: if request.verbose {
                super::module::info(&container, &self.node).await
            } else {
                HashMap::new()
            },
        }))
    }

    async fn update_container_resources(
        &self,
        request: Request<cri::UpdateContainerResourcesRequest>,
    ) -> Reply<cri::UpdateContainerResourcesResponse> {
        let request = request.into_inner();
        let resources = request.linux.unwrap_or_default();
        self.node.update_resources(&request.container_id, &resources).await?;
        Ok(Response::new(cri::UpdateContainerResourcesResponse {}))
    }

    async fn reopen_container_log(
        &self,
        request: Request<cri::ReopenContainerLogRequest>,
    ) -> Reply<cri::ReopenContainerLogResponse> {
        self.node.reopen_log(&request.into_inner().container_id).await?;
        Ok(Response::new(cri::ReopenContainerLogResponse {}))
    }

    async fn checkpoint_container(
        &self,
        _: Request<cri::CheckpointContainerRequest>,
    ) -> Reply<cri::CheckpointContainerResponse> {
        Err(Status::unimplemented("WebAssembly containers cannot be checkpointed"))
    }

    async fn exec_sync(&self, request: Request<cri::ExecSyncRequest>) -> Reply<cri::ExecSyncResponse> {
        Ok(Response::new(self.run_exec_sync(request.into_inner()).await?))
    }

    async fn exec(&self, request: Request<cri::ExecRequest>) -> Reply<cri::ExecResponse> {
        let url = self.exec_url(request.into_inner()).await?;
        Ok(Response::new(cri::ExecResponse { url }))
    }

    async fn attach(&self, request: Request<cri::AttachRequest>) -> Reply<cri::AttachResponse> {
        let url = self.attach_url(request.into_inner()).await?;
        Ok(Response::new(cri::AttachResponse { url }))
    }

    async fn port_forward(
        &self,
        request: Request<cri::PortForwardRequest>,
    ) -> Reply<cri::PortForwardResponse> {
        let url = self.port_forward_url(request.into_inner()).await?;
        Ok(Response::new(cri::PortForwardResponse { url }))
    }

    async fn container_stats(
        &self,
        request: Request<cri::ContainerStatsRequest>,
    ) -> Reply<cri::ContainerStatsResponse> {
        let container = self.node.container(&request.into_inner().container_id)?;
        container.measure().await;
        let stats = Some(stats::container(&container));
        Ok(Response::new(cri::ContainerStatsResponse { stats }))
    }

    async fn list_container_stats(
        &self,
        request: Request<cri::ListContainerStatsRequest>,
    ) -> Reply<cri::ListContainerStatsResponse> {
        let stats = Self::container_stats(self, request.into_inner().filter.as_ref()).await;
        Ok(Response::new(cri::ListContainerStatsResponse { stats }))
    }

    async fn stream_container_stats(
        &self,
        request: Request<cri::StreamContainerStatsRequest>,
    ) -> Reply<ResponseStream<cri::StreamContainerStatsResponse>> {
        let stats = Self::container_stats(self, request.into_inner().filter.as_ref()).await;
        let message = |container_stats| cri::StreamContainerStatsResponse { container_stats };
        Ok(Response::new(stream_chunks(stats, message)))
    }

    async fn pod_sandbox_stats(
        &self,
        request: Request<cri::PodSandboxStatsRequest>,
    ) -> Reply<cri::PodSandboxStatsResponse> {
        let sandbox = self.node.sandbox(&request.into_inner().pod_sandbox_id)?;
        stats::measure(&sandbox.containers()).await;
        let stats = Some(stats::sandbox(&sandbox));
        Ok(Response::new(cri::PodSandboxStatsResponse { stats }))
    }

    async fn list_pod_sandbox_stats(
        &self,
        request: Request<cri::ListPodSandboxStatsRequest>,
    ) -> Reply<cri::ListPodSandboxStatsResponse> {
        let stats = self.sandbox_stats(request.into_inner().filter.as_ref()).await;
        Ok(Response::new(cri::ListPodSandboxStatsResponse { stats }))
    }

    async fn stream_pod_sandbox_stats(
        &self,
        request: Request<cri::StreamPodSandboxStatsRequest>,
    ) -> Reply<ResponseStream<cri::StreamPodSandboxStatsResponse>> {
        let stats = self.sandbox_stats(request.into_inner().filter.as_ref()).await;
        let message = |pod_sandbox_stats| cri::StreamPodSandboxStatsResponse { pod_sandbox_stats };
        Ok(Response::new(stream_chunks(stats, message)))
    }

    async fn get_container_events(
        &self,
        request: Request<cri::GetEventsRequest>,
    ) -> Reply<ResponseStream<cri::ContainerEventResponse>> {
        let terminations_only = request.metadata().contains_key(TERMINATION_EVENTS_ONLY);
        let all_events = (!terminations_only).then(|| self.node.events.enable_start_events());
        let events = BroadcastStream::new(self.node.events.subscribe()).map(move |event| {
            // Held until the stream ends.
            let _all_events = &all_events;
            // The last subscriber takes the event without cloning.
            let event = event.map(Arc::unwrap_or_clone);
            event.map_err(|_| {
                Status::data_loss(
                    "the client fell behind the event stream; list containers and subscribe again",
                )
            })
        });
        let shutdown = self.shutdown.clone().cancelled_owned();
        Ok(Response::new(Box::pin(events.take_until(shutdown))))
    }

    async fn list_metric_descriptors(
        &self,
        _: Request<cri::ListMetricDescriptorsRequest>,
    ) -> Reply<cri::ListMetricDescriptorsResponse> {
        let descriptors = stats::descriptors();
        Ok(Response::new(cri::ListMetricDescriptorsResponse { descriptors }))
    }

    async fn list_pod_sandbox_metrics(
        &self,
        _: Request<cri::ListPodSandboxMetricsRequest>,
    ) -> Reply<cri::ListPodSandboxMetricsResponse> {
        let pod_metrics = self.metrics().await;
        Ok(Response::new(cri::ListPodSandboxMetricsResponse { pod_metrics }))
    }

    async fn stream_pod_sandbox_metrics(
        &self,
        _: Request<cri::StreamPodSandboxMetricsRequest>,
    ) -> Reply<ResponseStream<cri::StreamPodSandboxMetricsResponse>> {
        let message = |pod_sandbox_metrics| cri::StreamPodSandboxMetricsResponse { pod_sandbox_metrics };
        Ok(Response::new(stream_chunks(self.metrics().await, message)))
    }
}
