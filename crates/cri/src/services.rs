//! [`Services`]: one interface to a runtime's services, local or remote. An in-process runtime is passed the
//! messages directly; a remote one receives them over a socket.

use std::sync::Arc;

use tonic::codegen::BoxStream;
use tonic::service::Routes;
use tonic::{Request, transport};

use crate::Channel;
use crate::grpc::{self, Client, Handler, Methods, Reply, Server};
use crate::runtime::v1 as cri;
use crate::runtime::v1::image_service_server::ImageService;
use crate::runtime::v1::runtime_service_server::RuntimeService;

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
    /// The channel to the node network API, which not every runtime implements.
    pub network: Channel,
}

impl Services {
    /// The services of a runtime behind a socket.
    #[must_use]
    pub fn remote(channel: transport::Channel) -> Self {
        let client = Arc::new(Client::new(channel.clone()));
        Self { runtime: client.clone(), images: client, network: Channel::Socket(channel) }
    }
}

/// Adds the gRPC servers of a runtime's two services to `routes`.
#[must_use]
pub fn add_routes(routes: Routes, runtime: Arc<Runtime>, images: Arc<Images>) -> Routes {
    routes.add_service(Server(runtime)).add_service(Server(images))
}

/// The HTTP path of a method.
macro_rules! path {
    ($service:ident, $rpc:ident) => {
        concat!("/runtime.v1.", stringify!($service), "/", stringify!($rpc))
    };
}

/// Implements a service for [`Client`], and [`Methods`] for its trait object. Lists unary methods first, then
/// server-streaming ones, each with its name in the protocol and in Rust.
macro_rules! service {
    (
        $service:ident as $object:ident
        { $($rpc:ident: $method:ident($request:ident) -> $reply:ident,)* }
        { $($list_rpc:ident: $list:ident($list_request:ident) -> $item:ident as $stream:ident,)* }
    ) => {
        #[tonic::async_trait]
        impl $service for Client {
            $(type $stream = BoxStream<cri::$item>;)*

            $(async fn $method(&self, request: Request<cri::$request>) -> Reply<cri::$reply> {
                let request = grpc::encode_request(request);
                grpc::decode_response(self.unary(path!($service, $rpc), request).await?)
            })*

            $(async fn $list(&self, request: Request<cri::$list_request>) -> Reply<Self::$stream> {
                let request = grpc::encode_request(request);
                let response = self.server_streaming(path!($service, $list_rpc), request).await?;
                Ok(response.map(grpc::decode_stream))
            })*
        }

        impl Methods for $object {
            const NAME: &'static str = concat!("runtime.v1.", stringify!($service));

            fn handler(path: &str) -> Option<Handler<Self>> {
                Some(match path {
                    $(path!($service, $rpc) => |service, request| Box::pin(async move {
                        service.$method(grpc::decode_request(request)?).await.map(grpc::encode_response)
                    }),)*
                    $(path!($service, $list_rpc) => |service, request| Box::pin(async move {
                        Ok(service.$list(grpc::decode_request(request)?).await?.map(grpc::encode_stream))
                    }),)*
                    _ => return None,
                })
            }
        }
    };
}

service! {
    RuntimeService as Runtime
    {
        Version: version(VersionRequest) -> VersionResponse,
        Status: status(StatusRequest) -> StatusResponse,
        RuntimeConfig: runtime_config(RuntimeConfigRequest) -> RuntimeConfigResponse,
        UpdateRuntimeConfig: update_runtime_config(UpdateRuntimeConfigRequest) -> UpdateRuntimeConfigResponse,
        RunPodSandbox: run_pod_sandbox(RunPodSandboxRequest) -> RunPodSandboxResponse,
        StopPodSandbox: stop_pod_sandbox(StopPodSandboxRequest) -> StopPodSandboxResponse,
        RemovePodSandbox: remove_pod_sandbox(RemovePodSandboxRequest) -> RemovePodSandboxResponse,
        PodSandboxStatus: pod_sandbox_status(PodSandboxStatusRequest) -> PodSandboxStatusResponse,
        ListPodSandbox: list_pod_sandbox(ListPodSandboxRequest) -> ListPodSandboxResponse,
        UpdatePodSandboxResources: update_pod_sandbox_resources(UpdatePodSandboxResourcesRequest)
            -> UpdatePodSandboxResourcesResponse,
        CreateContainer: create_container(CreateContainerRequest) -> CreateContainerResponse,
        StartContainer: start_container(StartContainerRequest) -> StartContainerResponse,
        StopContainer: stop_container(StopContainerRequest) -> StopContainerResponse,
        RemoveContainer: remove_container(RemoveContainerRequest) -> RemoveContainerResponse,
        ListContainers: list_containers(ListContainersRequest) -> ListContainersResponse,
        ContainerStatus: container_status(ContainerStatusRequest) -> ContainerStatusResponse,
        UpdateContainerResources: update_container_resources(UpdateContainerResourcesRequest)
            -> UpdateContainerResourcesResponse,
        ReopenContainerLog: reopen_container_log(ReopenContainerLogRequest) -> ReopenContainerLogResponse,
        CheckpointContainer: checkpoint_container(CheckpointContainerRequest) -> CheckpointContainerResponse,
        ExecSync: exec_sync(ExecSyncRequest) -> ExecSyncResponse,
        Exec: exec(ExecRequest) -> ExecResponse,
        Attach: attach(AttachRequest) -> AttachResponse,
        PortForward: port_forward(PortForwardRequest) -> PortForwardResponse,
        ContainerStats: container_stats(ContainerStatsRequest) -> ContainerStatsResponse,
        ListContainerStats: list_container_stats(ListContainerStatsRequest) -> ListContainerStatsResponse,
        PodSandboxStats: pod_sandbox_stats(PodSandboxStatsRequest) -> PodSandboxStatsResponse,
        ListPodSandboxStats: list_pod_sandbox_stats(ListPodSandboxStatsRequest)
            -> ListPodSandboxStatsResponse,
        ListMetricDescriptors: list_metric_descriptors(ListMetricDescriptorsRequest)
            -> ListMetricDescriptorsResponse,
        ListPodSandboxMetrics: list_pod_sandbox_metrics(ListPodSandboxMetricsRequest)
            -> ListPodSandboxMetricsResponse,
    }
    {
        StreamPodSandboxes: stream_pod_sandboxes(StreamPodSandboxesRequest)
            -> StreamPodSandboxesResponse as StreamPodSandboxesStream,
        StreamContainers: stream_containers(StreamContainersRequest)
            -> StreamContainersResponse as StreamContainersStream,
        StreamContainerStats: stream_container_stats(StreamContainerStatsRequest)
            -> StreamContainerStatsResponse as StreamContainerStatsStream,
        StreamPodSandboxStats: stream_pod_sandbox_stats(StreamPodSandboxStatsRequest)
            -> StreamPodSandboxStatsResponse as StreamPodSandboxStatsStream,
        GetContainerEvents: get_container_events(GetEventsRequest)
            -> ContainerEventResponse as GetContainerEventsStream,
        StreamPodSandboxMetrics: stream_pod_sandbox_metrics(StreamPodSandboxMetricsRequest)
            -> StreamPodSandboxMetricsResponse as StreamPodSandboxMetricsStream,
    }
}

service! {
    ImageService as Images
    {
        ListImages: list_images(ListImagesRequest) -> ListImagesResponse,
        ImageStatus: image_status(ImageStatusRequest) -> ImageStatusResponse,
        PullImage: pull_image(PullImageRequest) -> PullImageResponse,
        RemoveImage: remove_image(RemoveImageRequest) -> RemoveImageResponse,
        ImageFsInfo: image_fs_info(ImageFsInfoRequest) -> ImageFsInfoResponse,
    }
    {
        StreamImages: stream_images(StreamImagesRequest) -> StreamImagesResponse as StreamImagesStream,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tonic::Code;

    use super::*;

    /// Serves both services on a socket in `directory`. They forward to a runtime that does not exist.
    async fn connect_to_server(directory: &std::path::Path) -> Client {
        let absent = Services::remote(crate::connect_lazy(&directory.join("absent.sock")));
        let routes = add_routes(Routes::default(), absent.runtime, absent.images);
        let incoming = crate::bind(directory.join("cri.sock")).await.unwrap();
        tokio::spawn(incoming.serve(routes, Box::pin(std::future::pending())));
        Client::new(crate::connect(directory.join("cri.sock")).await.unwrap())
    }

    #[test]
    fn every_method_of_the_protocol_has_a_handler() {
        let (mut service, mut methods) = ("", 0);
        for line in include_str!("../../../proto/runtime/v1/api.proto").lines() {
            match line.trim().split([' ', '(']).collect::<Vec<_>>()[..] {
                ["service", name, ..] => service = name,
                ["rpc", name, ..] => {
                    let path = format!("/runtime.v1.{service}/{name}");
                    assert!(Runtime::handler(&path).is_some() != Images::handler(&path).is_some(), "{path}");
                    methods += 1;
                }
                _ => {}
            }
        }
        assert!(methods > 0);
    }

    #[tokio::test]
    async fn a_failed_call_has_the_code_that_grpc_specifies() {
        let directory = tempfile::tempdir().unwrap();
        let client = connect_to_server(directory.path()).await;
        let too_large = vec![0; crate::MESSAGE_BYTES_MAX + 1];
        for (path, message, code) in [
            ("/runtime.v1.RuntimeService/Version", Vec::new(), Code::Unavailable),
            ("/runtime.v1.ImageService/StreamImages", Vec::new(), Code::Unavailable),
            ("/runtime.v1.RuntimeService/Reboot", Vec::new(), Code::Unimplemented),
            ("/runtime.v1.RuntimeService/Version", vec![0xff], Code::Internal),
            ("/runtime.v1.RuntimeService/Version", too_large, Code::OutOfRange),
        ] {
            let status = client.unary(path, Request::new(Bytes::from(message))).await.unwrap_err();
            assert_eq!(status.code(), code, "{path}: {status}");
        }
    }
}
