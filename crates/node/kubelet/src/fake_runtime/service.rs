//! CRI services of the fake runtime. Calls that a fake node's kubelet never makes are unimplemented.

use coracle_cri::runtime::v1 as cri;
use coracle_cri::runtime::v1::image_service_server::ImageService;
use coracle_cri::runtime::v1::runtime_service_server::RuntimeService;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::FakeRuntime;

type Reply<T> = Result<Response<T>, Status>;

/// Implements a service from four sections: methods given as an expression over the runtime and the request,
/// unimplemented methods, unimplemented streams, and verbatim items.
macro_rules! serve {
    (
        $service:ident for $runtime:ident, $req:ident
        { $($method:ident($request:ident) -> $reply:ident = $answer:expr;)* }
        { $($absent:ident($absent_request:ident) -> $absent_reply:ident;)* }
        { $($many:ident($many_request:ident) -> $item:ident as $stream:ident;)* }
        $($rest:tt)*
    ) => {
        #[tonic::async_trait]
        impl $service for FakeRuntime {
            $(#[allow(unused_variables, reason = "not every handler uses both arguments")]
            async fn $method(&self, request: Request<cri::$request>) -> Reply<cri::$reply> {
                let $runtime = self;
                let $req = request.into_inner();
                Ok(Response::new($answer))
            })*

            $(async fn $absent(&self, _: Request<cri::$absent_request>) -> Reply<cri::$absent_reply> {
                Err(unimplemented())
            })*

            $(type $stream = BoxStream<cri::$item>;

            async fn $many(&self, _: Request<cri::$many_request>) -> Reply<Self::$stream> {
                Err(unimplemented())
            })*

            $($rest)*
        }
    };
}

serve! {
    RuntimeService for runtime, req
    {
        version(VersionRequest) -> VersionResponse = cri::VersionResponse {
            runtime_name: "fake".to_owned(),
            runtime_version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Default::default()
        };
        status(StatusRequest) -> StatusResponse = ready();
        update_runtime_config(UpdateRuntimeConfigRequest) -> UpdateRuntimeConfigResponse = empty(());
        run_pod_sandbox(RunPodSandboxRequest) -> RunPodSandboxResponse =
            cri::RunPodSandboxResponse { pod_sandbox_id: runtime.run_sandbox(req.config.unwrap_or_default())? };
        stop_pod_sandbox(StopPodSandboxRequest) -> StopPodSandboxResponse =
            { runtime.stop_sandbox(&req.pod_sandbox_id); empty(()) };
        remove_pod_sandbox(RemovePodSandboxRequest) -> RemovePodSandboxResponse =
            { runtime.remove_sandbox(&req.pod_sandbox_id); empty(()) };
        pod_sandbox_status(PodSandboxStatusRequest) -> PodSandboxStatusResponse = cri::PodSandboxStatusResponse {
            status: Some(runtime.sandbox_status(&req.pod_sandbox_id)?),
            ..Default::default()
        };
        list_pod_sandbox(ListPodSandboxRequest) -> ListPodSandboxResponse =
            cri::ListPodSandboxResponse { items: runtime.sandboxes(&req.filter.unwrap_or_default().label_selector) };
        create_container(CreateContainerRequest) -> CreateContainerResponse =
            cri::CreateContainerResponse { container_id: runtime.create(req)? };
        start_container(StartContainerRequest) -> StartContainerResponse =
            runtime.start(&req.container_id).await.map(empty)?;
        stop_container(StopContainerRequest) -> StopContainerResponse =
            runtime.stop(&req.container_id, req.timeout).await.map(empty)?;
        remove_container(RemoveContainerRequest) -> RemoveContainerResponse =
            { runtime.remove(&req.container_id); empty(()) };
        list_containers(ListContainersRequest) -> ListContainersResponse = cri::ListContainersResponse {
            containers: runtime.containers(&req.filter.unwrap_or_default().label_selector),
        };
        container_status(ContainerStatusRequest) -> ContainerStatusResponse =
            cri::ContainerStatusResponse { status: Some(runtime.container(&req.container_id)?), ..Default::default() };
        update_container_resources(UpdateContainerResourcesRequest) -> UpdateContainerResourcesResponse = empty(());
        exec_sync(ExecSyncRequest) -> ExecSyncResponse =
            cri::ExecSyncResponse { exit_code: runtime.exec(&req.container_id, &req.cmd)?, ..Default::default() };
    }
    {
        runtime_config(RuntimeConfigRequest) -> RuntimeConfigResponse;
        update_pod_sandbox_resources(UpdatePodSandboxResourcesRequest) -> UpdatePodSandboxResourcesResponse;
        reopen_container_log(ReopenContainerLogRequest) -> ReopenContainerLogResponse;
        checkpoint_container(CheckpointContainerRequest) -> CheckpointContainerResponse;
        exec(ExecRequest) -> ExecResponse;
        attach(AttachRequest) -> AttachResponse;
        port_forward(PortForwardRequest) -> PortForwardResponse;
        container_stats(ContainerStatsRequest) -> ContainerStatsResponse;
        list_container_stats(ListContainerStatsRequest) -> ListContainerStatsResponse;
        pod_sandbox_stats(PodSandboxStatsRequest) -> PodSandboxStatsResponse;
        list_pod_sandbox_stats(ListPodSandboxStatsRequest) -> ListPodSandboxStatsResponse;
        list_metric_descriptors(ListMetricDescriptorsRequest) -> ListMetricDescriptorsResponse;
        list_pod_sandbox_metrics(ListPodSandboxMetricsRequest) -> ListPodSandboxMetricsResponse;
    }
    {
        stream_pod_sandboxes(StreamPodSandboxesRequest) -> StreamPodSandboxesResponse as StreamPodSandboxesStream;
        stream_containers(StreamContainersRequest) -> StreamContainersResponse as StreamContainersStream;
        stream_container_stats(StreamContainerStatsRequest)
            -> StreamContainerStatsResponse as StreamContainerStatsStream;
        stream_pod_sandbox_stats(StreamPodSandboxStatsRequest)
            -> StreamPodSandboxStatsResponse as StreamPodSandboxStatsStream;
        stream_pod_sandbox_metrics(StreamPodSandboxMetricsRequest)
            -> StreamPodSandboxMetricsResponse as StreamPodSandboxMetricsStream;
    }

    type GetContainerEventsStream = BoxStream<cri::ContainerEventResponse>;

    async fn get_container_events(&self, _: Request<cri::GetEventsRequest>) -> Reply<Self::GetContainerEventsStream> {
        Ok(Response::new(self.exits()))
    }
}

serve! {
    ImageService for runtime, req
    {
        list_images(ListImagesRequest) -> ListImagesResponse = cri::ListImagesResponse { images: runtime.images() };
        image_status(ImageStatusRequest) -> ImageStatusResponse = {
            let name = req.image.unwrap_or_default().image;
            cri::ImageStatusResponse { image: runtime.images().into_iter().find(|image| image.id == name), ..Default::default() }
        };
        pull_image(PullImageRequest) -> PullImageResponse = {
            let image_ref = req.image.unwrap_or_default().image;
            runtime.pull(&image_ref, &req.sandbox_config.and_then(|config| config.metadata).unwrap_or_default())?;
            cri::PullImageResponse { image_ref }
        };
    }
    {
        remove_image(RemoveImageRequest) -> RemoveImageResponse;
        image_fs_info(ImageFsInfoRequest) -> ImageFsInfoResponse;
    }
    {
        stream_images(StreamImagesRequest) -> StreamImagesResponse as StreamImagesStream;
    }
}

impl FakeRuntime {
    /// The events of containers that exit on their own. They exit only while the stream is polled.
    pub(crate) fn exits(&self) -> BoxStream<cri::ContainerEventResponse> {
        Box::pin(futures::stream::unfold(self.clone(), |runtime| async move {
            let (container_id, uid) = runtime.next_exit().await;
            Some((Ok(stopped(container_id, uid)), runtime))
        }))
    }
}

/// An empty response.
fn empty<T: Default>((): ()) -> T {
    T::default()
}

fn ready() -> cri::StatusResponse {
    let holds =
        |kind: &str| cri::RuntimeCondition { r#type: kind.to_owned(), status: true, ..Default::default() };
    let conditions = vec![holds("RuntimeReady"), holds("NetworkReady")];
    cri::StatusResponse { status: Some(cri::RuntimeStatus { conditions }), ..Default::default() }
}

fn stopped(container_id: String, uid: String) -> cri::ContainerEventResponse {
    let metadata = Some(cri::PodSandboxMetadata { uid, ..Default::default() });
    cri::ContainerEventResponse {
        container_id,
        container_event_type: cri::ContainerEventType::ContainerStoppedEvent.into(),
        pod_sandbox_status: Some(cri::PodSandboxStatus { metadata, ..Default::default() }),
        ..Default::default()
    }
}

fn unimplemented() -> Status {
    Status::unimplemented("not supported by simulated containers")
}
