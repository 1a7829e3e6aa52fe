//! A node for one test, and the requests that a kubelet would send it.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use coracle_cri::runtime::v1::image_service_client::ImageServiceClient;
use coracle_cri::runtime::v1::runtime_service_client::RuntimeServiceClient;
use coracle_cri::runtime::v1::*;
use coracle_cri::{COMPILING, Services};
use coracle_cri_server::{Config, Isolation, Service, WorkerConfig};
use coracle_images::{Store, builtin};
use coracle_pod_network::{Config as FabricConfig, Fabric, Stream};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

/// Longer than any operation here, but shorter than the test run's own timeout.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) struct Node {
    pub(crate) runtime: RuntimeServiceClient<Channel>,
    pub(crate) images: ImageServiceClient<Channel>,
    /// Both services, called in-process.
    pub(crate) services: Services,
    pub(crate) fabric: Fabric,
    pub(crate) store: Store,
    dir: TempDir,
    stop: CancellationToken,
    served: JoinHandle<()>,
}

impl Node {
    /// Starts a node that shares compiled code with other tests.
    pub(crate) async fn start() -> Self {
        Self::start_with_code_cache(Some(coracle_test_support::code_cache_dir())).await
    }

    /// Like [`Node::start`], but ignores `CORACLE_TEST_IN_PROCESS`.
    #[cfg(target_os = "linux")]
    pub(crate) async fn start_with_workers() -> Self {
        Self::start_with_samples(Some(coracle_test_support::code_cache_dir()), true).await
    }

    pub(crate) async fn start_with_code_cache(dir: Option<&Path>) -> Self {
        Self::start_with_samples(dir, uses_workers()).await
    }

    async fn start_with_samples(code_cache: Option<&Path>, has_workers: bool) -> Self {
        let store = Store::ephemeral(None, code_cache).unwrap();
        builtin::register(&store).unwrap();
        let node = Self::serve(tempfile::tempdir().unwrap(), store, has_workers).await;
        node.assign_pod_cidr().await;
        node
    }

    pub(crate) async fn start_in(dir: TempDir, store: Store) -> Self {
        Self::serve(dir, store, uses_workers()).await
    }

    async fn serve(dir: TempDir, store: Store, has_workers: bool) -> Self {
        let executable = Some(env!("CARGO_BIN_EXE_coracle-test-worker").into());
        let workers = WorkerConfig { executable, ..Default::default() };
        let fabric = Fabric::new(FabricConfig::new("node", "127.0.0.1".parse().unwrap())).unwrap();
        let config = Config {
            socket: dir.path().join("runtime.sock"),
            state_dir: dir.path().join("state"),
            allow_privileged: false,
            cluster: None,
            host_commands: None,
            isolation: if has_workers { Isolation::Workers(workers) } else { Isolation::InProcess },
            telemetry: Default::default(),
            metrics: Default::default(),
        };
        let socket = config.socket.clone();
        let service = Service::new(config, store.clone(), fabric.clone()).unwrap();
        let services = service.services();
        let stop = CancellationToken::new();
        let served = tokio::spawn({
            let stop = stop.clone();
            async move { service.run(stop).await.unwrap() }
        });
        let channel = loop {
            match coracle_cri::connect(&socket).await {
                Ok(channel) => break channel,
                Err(_) => tokio::task::yield_now().await,
            }
        };
        Self {
            runtime: RuntimeServiceClient::new(channel.clone()),
            images: ImageServiceClient::new(channel),
            services,
            fabric,
            store,
            dir,
            stop,
            served,
        }
    }

    async fn assign_pod_cidr(&self) {
        let network_config = Some(NetworkConfig { pod_cidr: "10.128.0.0/18".to_owned() });
        let runtime_config = Some(RuntimeConfig { network_config });
        let request = UpdateRuntimeConfigRequest { runtime_config };
        self.runtime.clone().update_runtime_config(request).await.unwrap();
    }

    /// Shuts the runtime down and returns its persistent state.
    pub(crate) async fn stop(self) -> (TempDir, Store) {
        self.stop.cancel();
        self.served.await.unwrap();
        (self.dir, self.store)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) async fn sandbox(&self, name: &str) -> Pod<'_> {
        self.annotated(name, &[]).await
    }

    pub(crate) async fn annotated(&self, name: &str, annotations: &[(&str, &str)]) -> Pod<'_> {
        let own = annotations.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        self.configured(name, |config| config.annotations = own).await
    }

    pub(crate) async fn configured(&self, name: &str, set: impl FnOnce(&mut PodSandboxConfig)) -> Pod<'_> {
        let mut config = PodSandboxConfig {
            metadata: Some(PodSandboxMetadata {
                name: name.to_owned(),
                uid: format!("uid-{name}"),
                namespace: "default".to_owned(),
                attempt: 0,
            }),
            hostname: name.to_owned(),
            log_directory: self.path("logs").join(name).display().to_string(),
            labels: HashMap::from([("app".to_owned(), name.to_owned())]),
            ..Default::default()
        };
        set(&mut config);
        let request = RunPodSandboxRequest { config: Some(config.clone()), runtime_handler: String::new() };
        let reply = self.runtime.clone().run_pod_sandbox(request).await.unwrap();
        let id = reply.into_inner().pod_sandbox_id;
        Pod { node: self, id, config }
    }

    /// The last value of a metric of the only container of the only pod.
    pub(crate) async fn metric(&self, name: &str) -> u64 {
        let request = ListPodSandboxMetricsRequest {};
        let metrics = self.runtime.clone().list_pod_sandbox_metrics(request).await.unwrap().into_inner();
        let pod = &metrics.pod_metrics[0];
        let mut metrics = pod.metrics.iter().chain(&pod.container_metrics[0].metrics);
        metrics.rfind(|metric| metric.name == name).unwrap().value.unwrap().value
    }

    pub(crate) async fn status(&self, container: &str) -> ContainerStatus {
        let request = ContainerStatusRequest { container_id: container.to_owned(), verbose: false };
        let reply = self.runtime.clone().container_status(request).await.unwrap();
        reply.into_inner().status.unwrap()
    }

    /// Polls until the container has exited, as kubelets without events do.
    pub(crate) async fn exited(&self, container: &str) -> ContainerStatus {
        tokio::time::timeout(TIMEOUT, async {
            loop {
                let status = self.status(container).await;
                if status.state() == ContainerState::ContainerExited {
                    return status;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await
        .expect("the container did not exit")
    }

    pub(crate) async fn stop_container(&self, id: &str, timeout: i64) {
        let container_id = id.to_owned();
        let request = StopContainerRequest { container_id, timeout };
        self.runtime.clone().stop_container(request).await.unwrap();
    }
}

/// Whether nodes run their guests in worker processes.
pub(crate) fn uses_workers() -> bool {
    cfg!(target_os = "linux") && std::env::var_os("CORACLE_TEST_IN_PROCESS").is_none_or(|value| value != "1")
}

/// The process IDs of a namespace's workers, on all nodes in this process.
pub(crate) fn workers_of(namespace: &str) -> Vec<i32> {
    let is_worker = |pid: &i32| {
        let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        read("status").contains(&format!("\nPPid:\t{}\n", std::process::id()))
            && read("cmdline").starts_with(&format!("coracle-worker\0{namespace}\0"))
    };
    let all = std::fs::read_dir("/proc").unwrap().flatten();
    all.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_worker).collect()
}

pub(crate) struct Pod<'a> {
    pub(crate) node: &'a Node,
    pub(crate) id: String,
    pub(crate) config: PodSandboxConfig,
}

/// Returns a default container configuration.
pub(crate) fn container(sample: &str, args: &[&str]) -> ContainerConfig {
    ContainerConfig {
        metadata: Some(ContainerMetadata { name: sample.to_owned(), attempt: 0 }),
        image: Some(ImageSpec {
            image: format!("coracle.local/samples/{sample}:latest"),
            ..Default::default()
        }),
        args: args.iter().map(|arg| (*arg).to_owned()).collect(),
        log_path: format!("{sample}/0.log"),
        ..Default::default()
    }
}

/// An idle container for exec tests.
pub(crate) fn idle_container(sample: &str) -> ContainerConfig {
    let mut config = container(sample, &["infinity"]);
    config.command = vec!["sleep".to_owned()];
    config
}

pub(crate) async fn exec(
    node: &Node,
    id: &str,
    cmd: &[&str],
    timeout: i64,
) -> Result<ExecSyncResponse, tonic::Status> {
    let cmd = cmd.iter().map(|word| (*word).to_owned()).collect();
    let request = ExecSyncRequest { container_id: id.to_owned(), cmd, timeout };
    node.runtime.clone().exec_sync(request).await.map(tonic::Response::into_inner)
}

pub(crate) fn with_memory_limit(mut config: ContainerConfig, bytes: i64) -> ContainerConfig {
    config.linux = Some(LinuxContainerConfig {
        resources: Some(LinuxContainerResources { memory_limit_in_bytes: bytes, ..Default::default() }),
        security_context: None,
    });
    config
}

pub(crate) fn with_mount(
    mut config: ContainerConfig,
    host: &Path,
    guest: &str,
    readonly: bool,
) -> ContainerConfig {
    config.mounts.push(Mount {
        host_path: host.display().to_string(),
        container_path: guest.to_owned(),
        readonly,
        ..Default::default()
    });
    config
}

impl Pod<'_> {
    pub(crate) async fn create(&self, config: ContainerConfig) -> Result<String, tonic::Status> {
        let request = CreateContainerRequest {
            pod_sandbox_id: self.id.clone(),
            config: Some(config),
            sandbox_config: Some(self.config.clone()),
        };
        loop {
            match self.node.runtime.clone().create_container(request.clone()).await {
                Ok(reply) => return Ok(reply.into_inner().container_id),
                Err(status) if status.code() == COMPILING => {}
                Err(status) => return Err(status),
            }
        }
    }

    pub(crate) async fn start(&self, id: &str) -> Result<(), tonic::Status> {
        let request = StartContainerRequest { container_id: id.to_owned() };
        self.node.runtime.clone().start_container(request).await.map(|_| ())
    }

    pub(crate) async fn run(&self, config: ContainerConfig) -> String {
        let id = self.create(config).await.unwrap();
        self.start(&id).await.unwrap();
        id
    }

    /// Runs a container to completion.
    pub(crate) async fn complete(&self, config: ContainerConfig) -> ContainerStatus {
        let id = self.run(config).await;
        self.node.exited(&id).await
    }

    /// Returns the container's log lines without timestamps.
    pub(crate) fn log(&self, sample: &str) -> Vec<String> {
        let path = Path::new(&self.config.log_directory).join(sample).join("0.log");
        let text = std::fs::read_to_string(path).unwrap_or_default();
        text.lines().map(|line| line.split_once(' ').unwrap().1.to_owned()).collect()
    }

    /// Polls until the container's log lines satisfy `condition`.
    pub(crate) async fn wait_for_log(&self, sample: &str, condition: impl Fn(&[String]) -> bool) {
        let poll = async {
            while !condition(&self.log(sample)) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let outcome = tokio::time::timeout(TIMEOUT, poll).await;
        assert!(outcome.is_ok(), "timed out waiting for the log of {sample}: {:?}", self.log(sample));
    }

    pub(crate) async fn ip(&self) -> IpAddr {
        let request = PodSandboxStatusRequest { pod_sandbox_id: self.id.clone(), verbose: false };
        let reply = self.node.runtime.clone().pod_sandbox_status(request).await.unwrap();
        reply.into_inner().status.unwrap().network.unwrap().ip.parse().unwrap()
    }

    pub(crate) async fn dial(&self, port: u16) -> Stream {
        let to = SocketAddr::new(self.ip().await, port);
        self.node.fabric.dial(to.ip(), to.port()).await.unwrap()
    }

    /// Sends an HTTP/1.1 request on a new connection and returns the raw response.
    pub(crate) async fn http(&self, port: u16, request: &str) -> String {
        let mut stream = self.dial(port).await;
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response)).await.unwrap().unwrap();
        String::from_utf8(response).unwrap()
    }

    pub(crate) async fn get(&self, port: u16, path: &str) -> String {
        self.http(port, &format!("GET {path} HTTP/1.1\r\nHost: pod\r\nConnection: close\r\n\r\n")).await
    }
}
