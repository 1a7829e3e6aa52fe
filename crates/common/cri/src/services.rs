//! [`Services`]: one interface to a runtime's services, local or remote. An in-process runtime is passed the
//! messages directly; a remote one receives them over a socket.

use std::sync::Arc;

use tonic::codegen::BoxStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status, transport};

use crate::runtime::v1 as cri;
use crate::runtime::v1::image_service_client::ImageServiceClient;
use crate::runtime::v1::image_service_server::{ImageService, ImageServiceServer};
use crate::runtime::v1::runtime_service_client::RuntimeServiceClient;
use crate::runtime::v1::runtime_service_server::{RuntimeService, RuntimeServiceServer};
use crate::{Channel, MESSAGE_BYTES_MAX};

/// Any implementation of `runtime.v1.RuntimeService`.
pub type Runtime = dyn RuntimeService<
        StreamPodSandboxesStream = BoxStream<cri::StreamPodSandboxesResponse>,
        StreamContainersStream = BoxStream<cri::StreamContainersResponse>,
        StreamContainerStatsStream = BoxStream<cri::StreamContainerStatsResponse>,
        StreamPodSandboxStatsStream = BoxStream<cri::StreamPodSandboxStatsResponse>,
        GetContainerEventsStream = BoxStream<cri::ContainerEventResponse>,
        StreamPodSandboxMetricsStream = BoxStream<cri::StreamPodSandboxMetricsResponse>,
    >;

/// Any implementation of `runtime.v1.ImageService`.
pub type Images = dyn ImageService<StreamImagesStream = BoxStream<cri::StreamImagesResponse>>;

/// The services of a runtime. Cheap to clone.
#[derive(Clone)]
pub struct Services {
    /// Sandboxes and containers.
    pub runtime: Arc<Runtime>,
    /// Images.
    pub images: Arc<Images>,
    /// The channel to the node network and database APIs, which not every runtime implements.
    pub network: Channel,
}

impl Services {
    /// The services of a runtime behind a socket.
    #[must_use]
    pub fn remote(channel: transport::Channel) -> Self {
        let runtime = RuntimeServiceClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let images = ImageServiceClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        Self {
            runtime: Arc::new(Remote(runtime)),
            images: Arc::new(Remote(images)),
            network: Channel::Socket(channel),
        }
    }
}

/// Adds the gRPC servers of a runtime's two services to `routes`.
#[must_use]
pub fn add_routes(routes: Routes, runtime: Arc<Runtime>, images: Arc<Images>) -> Routes {
    let runtime = RuntimeServiceServer::new(Local(runtime))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let images = ImageServiceServer::new(Local(images))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    routes.add_service(runtime).add_service(images)
}

/// Adapts a gRPC client to its service trait.
struct Remote<C>(C);

/// Adapts a trait object to tonic's servers, which need a sized type.
struct Local<S: ?Sized>(Arc<S>);

type Reply<T> = Result<Response<T>, Status>;

/// Implements a service by forwarding to its client, and to its trait object. Lists unary methods first, then
/// server-streaming ones.
macro_rules! forward_service {
    (
        $service:ident by $client:ident and $object:ident
        { $($method:ident($request:ident) -> $reply:ident,)* }
        { $($list:ident($list_request:ident) -> $item:ident as $stream:ident,)* }
    ) => {
        #[tonic::async_trait]
        impl $service for Remote<$client<transport::Channel>> {
            $(type $stream = BoxStream<cri::$item>;)*

            $(async fn $method(&self, request: Request<cri::$request>) -> Reply<cri::$reply> {
                self.0.clone().$method(request).await
            })*

            $(async fn $list(&self, request: Request<cri::$list_request>) -> Reply<Self::$stream> {
                Ok(self.0.clone().$list(request).await?.map(|items| Box::pin(items) as _))
            })*
        }

        #[tonic::async_trait]
        impl $service for Local<$object> {
            $(type $stream = BoxStream<cri::$item>;)*

            $(async fn $method(&self, request: Request<cri::$request>) -> Reply<cri::$reply> {
                self.0.$method(request).await
            })*

            $(async fn $list(&self, request: Request<cri::$list_request>) -> Reply<Self::$stream> {
                self.0.$list(request).await
            })*
        }
    };
}

forward_service! {
    RuntimeService by RuntimeServiceClient and Runtime
    {
        version(VersionRequest) -> VersionResponse,
        status(StatusRequest) -> StatusResponse,
        runtime_config(RuntimeConfigRequest) -> RuntimeConfigResponse,
        update_runtime_config(UpdateRuntimeConfigRequest) -> UpdateRuntimeConfigResponse,
        run_pod_sandbox(RunPodSandboxRequest) -> RunPodSandboxResponse,
        stop_pod_sandbox(StopPodSandboxRequest) -> StopPodSandboxResponse,
        remove_pod_sandbox(RemovePodSandboxRequest) -> RemovePodSandboxResponse,
        pod_sandbox_status(PodSandboxStatusRequest) -> PodSandboxStatusResponse,
        list_pod_sandbox(ListPodSandboxRequest) -> ListPodSandboxResponse,
        update_pod_sandbox_resources(UpdatePodSandboxResourcesRequest) -> UpdatePodSandboxResourcesResponse,
        create_container(CreateContainerRequest) -> CreateContainerResponse,
        start_container(StartContainerRequest) -> StartContainerResponse,
        stop_container(StopContainerRequest) -> StopContainerResponse,
        remove_container(RemoveContainerRequest) -> RemoveContainerResponse,
        list_containers(ListContainersRequest) -> ListContainersResponse,
        container_status(ContainerStatusRequest) -> ContainerStatusResponse,
        update_container_resources(UpdateContainerResourcesRequest) -> UpdateContainerResourcesResponse,
        reopen_container_log(ReopenContainerLogRequest) -> ReopenContainerLogResponse,
        checkpoint_container(CheckpointContainerRequest) -> CheckpointContainerResponse,
        exec_sync(ExecSyncRequest) -> ExecSyncResponse,
        exec(ExecRequest) -> ExecResponse,
        attach(AttachRequest) -> AttachResponse,
        port_forward(PortForwardRequest) -> PortForwardResponse,
        container_stats(ContainerStatsRequest) -> ContainerStatsResponse,
        list_container_stats(ListContainerStatsRequest) -> ListContainerStatsResponse,
        pod_sandbox_stats(PodSandboxStatsRequest) -> PodSandboxStatsResponse,
        list_pod_sandbox_stats(ListPodSandboxStatsRequest) -> ListPodSandboxStatsResponse,
        list_metric_descriptors(ListMetricDescriptorsRequest) -> ListMetricDescriptorsResponse,
        list_pod_sandbox_metrics(ListPodSandboxMetricsRequest) -> ListPodSandboxMetricsResponse,
    }
    {
        stream_pod_sandboxes(StreamPodSandboxesRequest)
            -> StreamPodSandboxesResponse as StreamPodSandboxesStream,
        stream_containers(StreamContainersRequest) -> StreamContainersResponse as StreamContainersStream,
        stream_container_stats(StreamContainerStatsRequest)
            -> StreamContainerStatsResponse as StreamContainerStatsStream,
        stream_pod_sandbox_stats(StreamPodSandboxStatsRequest)
            -> StreamPodSandboxStatsResponse as StreamPodSandboxStatsStream,
        get_container_events(GetEventsRequest) -> ContainerEventResponse as GetContainerEventsStream,
        stream_pod_sandbox_metrics(StreamPodSandboxMetricsRequest)
            -> StreamPodSandboxMetricsResponse as StreamPodSandboxMetricsStream,
    }
}

forward_service! {
    ImageService by ImageServiceClient and Images
    {
        list_images(ListImagesRequest) -> ListImagesResponse,
        image_status(ImageStatusRequest) -> ImageStatusResponse,
        pull_image(PullImageRequest) -> PullImageResponse,
        remove_image(RemoveImageRequest) -> RemoveImageResponse,
        image_fs_info(ImageFsInfoRequest) -> ImageFsInfoResponse,
    }
    {
        stream_images(StreamImagesRequest) -> StreamImagesResponse as StreamImagesStream,
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn server_enforces_message_size_limit() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("cri.sock");
        // Accepted calls are forwarded to a runtime that does not exist.
        let absent = Services::remote(crate::connect_lazy(&directory.path().join("absent.sock")));
        let routes = add_routes(Routes::default(), absent.runtime, absent.images);
        tokio::spawn(crate::bind(&socket).await.unwrap().serve(routes, std::future::pending()));
        let client = Services::remote(crate::connect(&socket).await.unwrap());
        for (bytes, code) in
            [(MESSAGE_BYTES_MAX / 2, Code::Unavailable), (MESSAGE_BYTES_MAX, Code::OutOfRange)]
        {
            let request = Request::new(cri::VersionRequest { version: "v".repeat(bytes) });
            assert_eq!(client.runtime.version(request).await.unwrap_err().code(), code);
        }
    }
}
