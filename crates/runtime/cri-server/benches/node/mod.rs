//! A node in this process, driven over its socket as a kubelet drives it.

use std::time::Duration;

use coracle_cri::runtime::v1::runtime_service_client::RuntimeServiceClient;
use coracle_cri::runtime::v1::*;
use coracle_cri_server::{Config, Isolation, Service};
use coracle_images::{Store, builtin};
use coracle_pod_network::{Config as FabricConfig, Fabric};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

pub(crate) struct Node {
    pub(crate) client: RuntimeServiceClient<Channel>,
    pub(crate) images: Store,
    stop: CancellationToken,
    served: JoinHandle<()>,
    _dir: TempDir,
}

impl Node {
    pub(crate) async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let images = Store::open(Some(&dir.path().join("images"))).unwrap();
        builtin::register(&images).unwrap();
        let fabric = Fabric::new(FabricConfig::new("bench", "127.0.0.1".parse().unwrap())).unwrap();
        fabric.set_pod_cidr("10.128.0.0/16".parse().unwrap());
        let config = Config {
            socket: dir.path().join("sock"),
            state_dir: dir.path().join("state"),
            allow_privileged: false,
            cluster: None,
            host_commands: None,
            isolation: Isolation::InProcess,
            telemetry: Default::default(),
            metrics: Default::default(),
        };
        let socket = config.socket.clone();
        let service = Service::new(config, images.clone(), fabric).unwrap();
        let stop = CancellationToken::new();
        let served = tokio::spawn({
            let stop = stop.clone();
            async move { service.run(stop).await.unwrap() }
        });
        let client = loop {
            match coracle_cri::connect(&socket).await {
                Ok(channel) => break RuntimeServiceClient::new(channel),
                Err(_) => tokio::task::yield_now().await,
            }
        };
        Self { client, images, stop, served, _dir: dir }
    }

    pub(crate) async fn stop(self) {
        self.stop.cancel();
        self.served.await.unwrap();
    }

    /// Creates a pod sandbox and returns its id.
    pub(crate) async fn sandbox(&mut self, name: &str) -> String {
        let metadata = PodSandboxMetadata {
            name: name.to_owned(),
            namespace: "default".to_owned(),
            uid: name.to_owned(),
            attempt: 0,
        };
        let config =
            PodSandboxConfig { metadata: Some(metadata), hostname: name.to_owned(), ..Default::default() };
        let request = RunPodSandboxRequest { config: Some(config), runtime_handler: String::new() };
        self.client.run_pod_sandbox(request).await.unwrap().into_inner().pod_sandbox_id
    }

    /// Runs a container and returns its id. `image` is a sample's name unless it contains a slash.
    pub(crate) async fn run(&mut self, pod: &str, image: &str) -> String {
        let (name, image) = match image.contains('/') {
            true => ("main", image.to_owned()),
            false => (image, format!("coracle.local/samples/{image}:latest")),
        };
        let config = ContainerConfig {
            metadata: Some(ContainerMetadata { name: name.to_owned(), attempt: 0 }),
            image: Some(ImageSpec { image, ..Default::default() }),
            ..Default::default()
        };
        let request = CreateContainerRequest {
            pod_sandbox_id: pod.to_owned(),
            config: Some(config),
            sandbox_config: None,
        };
        let container_id = self.client.create_container(request).await.unwrap().into_inner().container_id;
        let request = StartContainerRequest { container_id: container_id.clone() };
        self.client.start_container(request).await.unwrap();
        container_id
    }

    pub(crate) async fn remove(&mut self, container: &str) {
        let request = RemoveContainerRequest { container_id: container.to_owned() };
        self.client.remove_container(request).await.unwrap();
    }
}

pub(crate) fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

pub(crate) fn median(figures: &[f64]) -> f64 {
    let mut figures = figures.to_vec();
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}
