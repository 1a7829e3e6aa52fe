//! [`Cluster`]: an in-process cluster whose components and settings a test can access. Users' tests start the
//! binary instead, with `coracle_testkit::Cluster`.

use std::future::{Future, IntoFuture};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::Output;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use coracle_api::{ServedApis, Version};
use coracle_cluster::{Cluster as Inner, ClusterConfig, LoopbackBlock};
use coracle_cri_server::{Isolation, WorkerConfig};
use coracle_kubelet::Settings;
use coracle_kubelet::plan::image_gc::Policy;
use coracle_pki::SecurityConfig;
use coracle_server::{Datastore, Progress};
use coracle_test_support::{Logs, code_cache_dir, home_variables};
use coracle_testkit::{eventually, pod_is_ready};
use k8s_openapi::api::core::v1::{Event, Pod, Service};
use kube::Api;
use kube::api::ListParams;

/// Configures a cluster; await it to start the cluster.
#[derive(Debug, Clone)]
pub struct Builder {
    config: ClusterConfig,
    addresses: Arc<LoopbackBlock>,
}

impl Builder {
    /// Sets the number of agents: 1 by default, 0 for only a control plane.
    #[must_use]
    pub fn agents(mut self, agents: u16) -> Self {
        self.config.agents = agents;
        self
    }

    /// Gives LoadBalancer Services addresses of a range, as `--load-balancer-range` does.
    ///
    /// # Errors
    /// If `range` is not an IPv4 CIDR.
    pub fn load_balancer_range(mut self, range: &str) -> Result<Self> {
        self.config.load_balancer_range = Some(range.parse()?);
        Ok(self)
    }

    /// Adds fake nodes. `spec` is the YAML of `--fake-nodes-config`, or `{}` for the defaults.
    ///
    /// # Errors
    /// If `spec` is invalid.
    pub fn fake_nodes(mut self, count: u16, spec: &str) -> Result<Self> {
        self.config.fake_nodes = count;
        self.config.fake_spec = spec.parse()?;
        Ok(self)
    }

    /// Sets the number of servers; 1 by default.
    #[must_use]
    pub fn servers(mut self, servers: u16) -> Self {
        self.config.servers = servers;
        self
    }

    /// Makes nodes garbage-collect every unused image within seconds.
    #[must_use]
    pub fn aggressive_image_gc(mut self) -> Self {
        self.config.node.image_gc = Policy { high_percent: 0, low_percent: 0, min_age_s: 1, max_age_s: 0 };
        self
    }

    /// Configures the nodes' kubelets.
    #[must_use]
    pub fn node(mut self, change: impl FnOnce(&mut Settings)) -> Self {
        change(&mut self.config.node);
        self
    }

    /// Configures the nodes' gateways.
    #[must_use]
    pub fn gateway(mut self, change: impl FnOnce(&mut coracle_gateway::Settings)) -> Self {
        change(&mut self.config.gateway);
        self
    }

    /// Configures the security flags of `coracle up`.
    #[must_use]
    pub fn security(mut self, change: impl FnOnce(&mut SecurityConfig)) -> Self {
        change(&mut self.config.security);
        self
    }

    /// Authorizes every authenticated request, as `--authorization-mode=AlwaysAllow` does.
    #[must_use]
    pub fn always_allow(mut self) -> Self {
        self.config.overrides.always_allow = true;
        self
    }

    /// Emulates Kubernetes 1.`minor`, as `--emulated-version` does.
    #[must_use]
    pub fn emulated_version(mut self, minor: u8) -> Self {
        self.config.overrides.served_apis = ServedApis::new(Version::v1(minor));
        self
    }

    /// Uses the etcd at `endpoints` (`http://…`) instead of the embedded store.
    #[must_use]
    pub fn datastore(mut self, endpoints: Vec<String>) -> Self {
        self.config.datastore = Some(Datastore::plain(endpoints));
        self
    }

    /// Configures the ACME flags of `coracle up`.
    #[must_use]
    pub fn acme(mut self, acme: coracle_controllers::AcmeConfig) -> Self {
        self.config.acme = Some(acme);
        self
    }

    /// Configures the console, as the flags of `coracle up` do.
    #[must_use]
    pub fn console(mut self, console: coracle_server::ConsoleConfig) -> Self {
        self.config.console = console;
        self
    }

    /// Persists state in `dir` instead of in memory and a temporary directory.
    #[must_use]
    pub fn data_dir(mut self, dir: &Path) -> Self {
        self.config.data_dir = Some(dir.to_owned());
        self.config.ephemeral = false;
        self
    }
}

impl IntoFuture for Builder {
    type Output = Result<Cluster>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Cluster>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let logs = Logs::capture();
            coracle_images::local::set_code_cache_dir(code_cache_dir());
            let inner = Inner::start(self.config, Progress::quiet()).await?;
            Ok(Cluster { inner, _addresses: self.addresses, _logs: logs })
        })
    }
}

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    inner: Inner,
    _addresses: Arc<LoopbackBlock>,
    _logs: Logs,
}

impl Cluster {
    /// Returns a builder for an ephemeral single-node cluster; await it to start the cluster.
    ///
    /// Pods run in worker processes, as they do in a persistent cluster.
    #[must_use]
    pub fn start() -> Builder {
        let addresses = Arc::new(LoopbackBlock::reserve().expect("a loopback block should be free"));
        let mut config = ClusterConfig { port: 0, node_ip: addresses.first(), ..ClusterConfig::ephemeral() };
        if cfg!(target_os = "linux") {
            let executable = Some(env!("CARGO_BIN_EXE_coracle-e2e-worker").into());
            config.isolation = Isolation::Workers(WorkerConfig { executable, ..WorkerConfig::default() });
        }
        Builder { config, addresses }
    }

    /// An in-process client with administrator permissions.
    #[must_use]
    pub fn client(&self) -> kube::Client {
        self.inner.admin_client()
    }

    /// Injects faults, moves the clock, resets namespaces and takes snapshots.
    #[must_use]
    pub fn controls(&self) -> coracle_client::controls::Controls {
        coracle_client::controls::Controls::new(self.client())
    }

    /// An administrator's client for the server at `index`.
    ///
    /// # Panics
    /// When there is no such server.
    #[must_use]
    pub fn client_of(&self, index: usize) -> kube::Client {
        self.inner.servers()[index].admin_client()
    }

    /// The embedded store of the first server.
    pub fn store(&self) -> Result<&dyn coracle_store::Kv> {
        Ok(&**self.inner.servers()[0].store().context("the cluster uses an external datastore")?)
    }

    /// URL of the `index`-th server (from 0).
    ///
    /// # Panics
    /// When there is no such server.
    #[must_use]
    pub fn url_of(&self, index: usize) -> &str {
        self.inner.servers()[index].url()
    }

    /// Stops the server at `index`. Returns `false` if `index` is 0 or out of range.
    pub async fn stop_server(&mut self, index: usize) -> bool {
        self.inner.stop_server(index).await
    }

    /// Path of the administrator's kubeconfig.
    #[must_use]
    pub fn kubeconfig(&self) -> PathBuf {
        self.inner.kubeconfig_path().to_owned()
    }

    /// Address of the `index`-th node (from 0), where its node ports listen.
    #[must_use]
    pub fn node_ip(&self, index: u8) -> Ipv4Addr {
        self.inner.node_ip(u32::from(index))
    }

    /// The cluster's own directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        self.inner.data_dir()
    }

    /// Imports a wasm file's bytes as an image that every node can run.
    ///
    /// # Errors
    /// When the reference is malformed or the image cannot be stored.
    pub fn load_image(&self, wasm: &[u8], reference: &str) -> Result<()> {
        self.inner.load_image(wasm, reference)
    }

    /// Applies a manifest of one or more documents.
    ///
    /// # Errors
    /// If the manifest is invalid or the server rejects it.
    pub async fn apply(&self, manifest: &str) -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), manifest)?;
        for document in coracle_client::manifest::read(file.path())? {
            coracle_client::manifest::apply(&self.client(), &document).await?;
        }
        Ok(())
    }

    /// Waits until the pod is Ready and returns it.
    ///
    /// # Errors
    /// On timeout. The error includes the pod's status.
    pub async fn ready_pod(&self, namespace: &str, name: &str) -> Result<Pod> {
        let pods: Api<Pod> = Api::namespaced(self.client(), namespace);
        eventually(&format!("pod {namespace}/{name} to be Ready"), || async {
            let pod = pods.get(name).await?;
            if pod_is_ready(&pod) {
                return Ok(pod);
            }
            bail!("status is {}", serde_json::to_string(&pod.status)?)
        })
        .await
    }

    /// Waits for an event about an object, such as `FailedMount` of a pod, and returns its message.
    ///
    /// # Errors
    /// On timeout.
    pub async fn event(&self, name: &str, reason: &str) -> Result<String> {
        let events: Api<Event> = Api::all(self.client());
        eventually(&format!("{reason} of {name}"), || async {
            let all = events.list(&ListParams::default()).await?.items;
            let mut found = all.into_iter().filter(|event| {
                event.reason.as_deref() == Some(reason) && event.involved_object.name.as_deref() == Some(name)
            });
            found.next().and_then(|event| event.message).context("not reported yet")
        })
        .await
    }

    /// Node port of a Service's first port.
    ///
    /// # Errors
    /// When there is no such Service or it has none.
    pub async fn node_port(&self, namespace: &str, name: &str) -> Result<u16> {
        let services: Api<Service> = Api::namespaced(self.client(), namespace);
        let service = services.get(name).await?;
        let port = service.spec.and_then(|s| s.ports).and_then(|p| p.first()?.node_port);
        port.and_then(|p| u16::try_from(p).ok()).context("the Service has no node port")
    }

    /// Sends an HTTP GET from the host, like a client outside the cluster.
    ///
    /// # Errors
    /// If the connection fails or the response is not HTTP.
    pub async fn http_get(&self, address: Ipv4Addr, port: u16, path: &str) -> Result<(u16, String)> {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let exchange = async {
            let mut stream = tokio::net::TcpStream::connect((address, port)).await?;
            let request =
                format!("GET {path} HTTP/1.1\r\nHost: {address}:{port}\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            let mut response = Vec::new();
            stream.read_to_end(&mut response).await?;
            anyhow::Ok(String::from_utf8_lossy(&response).into_owned())
        };
        let response = tokio::time::timeout(std::time::Duration::from_secs(60), exchange).await??;
        let (head, body) = response.split_once("\r\n\r\n").context("no HTTP response")?;
        let code = head.split(' ').nth(1).and_then(|c| c.parse().ok()).context("no status code")?;
        Ok((code, body.to_owned()))
    }

    /// Runs `program` (such as kubectl) with this cluster's KUBECONFIG.
    ///
    /// # Errors
    /// When it does not start or fails; its output is in the error.
    pub async fn run(&self, program: &Path, arguments: &[&str]) -> Result<String> {
        let output = self.run_raw(program, arguments).await?;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            bail!("{} {}: {}: {stdout}{stderr}", program.display(), arguments.join(" "), output.status);
        }
        Ok(stdout)
    }

    /// Like [`Cluster::run`], but returns the output even if the program fails.
    ///
    /// # Errors
    /// When it does not start.
    pub async fn run_raw(&self, program: &Path, arguments: &[&str]) -> Result<Output> {
        let home = self.data_dir().join("home");
        tokio::fs::create_dir_all(&home).await?;
        tokio::process::Command::new(program)
            .args(arguments)
            .env("KUBECONFIG", self.kubeconfig())
            .envs(home_variables(&home))
            .env("TMPDIR", &home)
            .kill_on_drop(true)
            .output()
            .await
            .with_context(|| program.display().to_string())
    }

    /// Stops everything in order: guests, then nodes, then the control plane.
    pub async fn stop(self) {
        self.inner.stop().await;
    }
}
