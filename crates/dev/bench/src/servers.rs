//! How each contender is configured and started. The page's text describes these settings, so keep it in step.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use http::StatusCode;
use serde_json::json;

use crate::client::{Api, Endpoint, dial, unless_status};
use crate::machine::free_address;
use crate::objects::{self, object};
use crate::options::Sizes;
use crate::programs::{Build, Programs, output};
use crate::results::Subject;
use crate::statistics::elapsed_ms;
use crate::system::{PRECISE, RELAXED, System};

/// The directory below a system's in which Coracle stores its state.
pub const DATA_DIR: &str = "data";
/// The cluster IPs of Kubernetes.
pub const SERVICE_RANGE: &str = "10.0.0.0/16";
/// Node flags with which a run does not depend on how full the disk is.
const IGNORE_DISK_USAGE: [&str; 2] = ["--eviction-hard=", "--image-gc-high-threshold=100"];
/// Connections of a client. Both API servers limit the streams on one.
const CONNECTIONS: usize = 4;
/// The module in the image [`objects::HELLO`].
pub const HELLO_MODULE: &[u8] = include_bytes!("../../../../wasm-samples/prebuilt/hello.wasm");

/// A control plane that can be started.
#[derive(Clone, Copy)]
pub enum Contender<'a> {
    Coracle(&'a Build),
    Kubernetes { etcd: &'a Path, apiserver: &'a Path, scheduler: Option<&'a Path> },
}

impl<'a> Contender<'a> {
    /// Returns the Coracle builds, and Kubernetes if all of the required components are installed.
    pub fn all(programs: &'a Programs, with_scheduler: bool) -> Vec<Self> {
        let kubernetes = || {
            let scheduler = if with_scheduler { Some(programs.peer("kube-scheduler")?) } else { None };
            let etcd = programs.peer("etcd")?;
            let apiserver = programs.peer("kube-apiserver")?;
            Some(Self::Kubernetes { etcd, apiserver, scheduler })
        };
        programs.builds.iter().map(Self::Coracle).chain(kubernetes()).collect()
    }

    pub async fn start(self) -> Result<Server> {
        match self {
            Self::Coracle(build) => Server::coracle(System::new()?, build, &["server"]).await,
            Self::Kubernetes { etcd, apiserver, scheduler } => {
                let mut server = Server::kubernetes(etcd, apiserver).await?;
                scheduler.map(|scheduler| server.add_scheduler(scheduler)).transpose()?;
                Ok(server)
            }
        }
    }
}

/// A running control plane.
pub struct Server {
    pub subject: Subject,
    pub system: System,
    pub endpoint: Endpoint,
    /// The time from starting the first process until `/readyz` succeeded.
    pub ready_ms: f64,
    /// The prefix of the server's bearer tokens. It is random because other local users can connect.
    secret: String,
    /// The arguments that stay the same when the server restarts.
    arguments: Vec<String>,
}

impl Server {
    /// Starts `coracle server`, `coracle server apiserver`, or `coracle up`.
    pub async fn coracle(system: System, build: &Build, arguments: &[impl AsRef<str>]) -> Result<Self> {
        Self::coracle_with(system, build, arguments, &[]).await
    }

    /// Like [`Self::coracle`], with further arguments that [`Self::restart`] omits.
    pub async fn coracle_with(
        system: System,
        build: &Build,
        arguments: &[impl AsRef<str>],
        first_start: &[&str],
    ) -> Result<Self> {
        let mut server = Self::new(build.subject.clone(), system, &format!("{DATA_DIR}/pki/ca.crt"))?;
        let address = server.endpoint.address;
        server.arguments = arguments.iter().map(|argument| argument.as_ref().to_owned()).collect();
        if server.arguments.first().is_some_and(|command| command != "up") {
            server.arguments.push(format!("--peer-port={}", free_address()?.port()));
        }
        server.arguments.extend([
            format!("--data-dir={}", server.system.dir().join(DATA_DIR).display()),
            format!("--bind-address={}", address.ip()),
            format!("--port={}", address.port()),
            "--token-auth-file=tokens.csv".to_owned(),
        ]);
        let started_at = Instant::now();
        server
            .system
            .spawn("coracle", Command::new(&build.path).args(&server.arguments).args(first_start))?;
        server.system.wait_for_output("ready in ").await?;
        server.wait_until_ready(started_at).await?;
        Ok(server)
    }

    /// Starts `coracle up` with one node, and returns it with the address of its gateway.
    pub async fn coracle_up(build: &Build) -> Result<(Self, SocketAddr)> {
        let (flags, gateway) = node_flags()?;
        let arguments = [vec!["up".to_owned()], flags].concat();
        Ok((Self::coracle(System::new()?, build, &arguments).await?, gateway))
    }

    /// Starts a Coracle server again after its process was killed.
    pub async fn restart(&mut self, build: &Build) -> Result<()> {
        self.system.spawn("coracle", Command::new(&build.path).args(&self.arguments))?;
        self.wait_until_ready(Instant::now()).await
    }

    /// Connects as a member of `system:masters`, which bypasses RBAC and flow control.
    pub async fn admin(&self) -> Result<Api> {
        Api::connect(&self.endpoint, &format!("{}-admin", self.secret), 1).await
    }

    /// Connects as an ordinary user whom RBAC authorizes. Call it once.
    pub async fn user(&self) -> Result<Api> {
        let group = "rbac.authorization.k8s.io";
        let binding = json!({
            "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"apiGroup": group, "kind": "User", "name": "bench"}],
        });
        let binding = object(&format!("{group}/v1"), "ClusterRoleBinding", "bench", binding);
        self.admin().await?.create(None, &binding).await?;
        let api = Api::connect(&self.endpoint, &format!("{}-bench", self.secret), CONNECTIONS).await?;
        self.system
            .wait_for("the role binding", RELAXED, async || api.get("/api/v1/namespaces").await)
            .await?;
        Ok(api)
    }

    /// How long to wait after a write, so that the work that the store defers is measured. Coracle's store flushes
    /// within five seconds, and etcd within a tenth of a second.
    pub fn flush_time(&self, sizes: &Sizes) -> Duration {
        sizes.ticks(if matches!(self.subject, Subject::Peer(_)) { 1.0 } else { 5.5 })
    }

    fn new(subject: Subject, system: System, ca_file: &str) -> Result<Self> {
        let secret = format!("{:x}", rand::random::<u128>());
        let users = ["admin,admin,1,system:masters", "bench,bench,2", "scheduler,system:kube-scheduler,3"];
        system.write("tokens.csv", users.map(|user| format!("{secret}-{user}\n")).concat())?;
        let endpoint = Endpoint { address: free_address()?, ca_file: system.dir().join(ca_file) };
        Ok(Self { subject, system, endpoint, ready_ms: 0.0, secret, arguments: Vec::new() })
    }

    pub async fn kubernetes(etcd: &Path, apiserver: &Path) -> Result<Self> {
        let mut server = Self::new(Subject::KUBERNETES, System::new()?, "server.crt")?;
        let ip = server.endpoint.address.ip();
        let port = server.endpoint.address.port();
        let identity = rcgen::generate_simple_self_signed([ip.to_string()])?;
        server.system.write("server.crt", identity.cert.pem())?;
        server.system.write("server.key", identity.signing_key.serialize_pem())?;
        server.system.write("server.pub", identity.signing_key.public_key_pem())?;
        let started_at = Instant::now();
        let etcd = start_etcd(&mut server.system, etcd).await?;
        let mut command = Command::new(apiserver);
        command.args([format!("--etcd-servers={etcd}"), format!("--secure-port={port}")]);
        command.args([format!("--bind-address={ip}"), format!("--advertise-address={ip}")]);
        command.args([
            "--tls-cert-file=server.crt",
            "--tls-private-key-file=server.key",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=Node,RBAC",
            "--enable-admission-plugins=NodeRestriction",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-account-key-file=server.pub",
            "--service-account-signing-key-file=server.key",
            "--service-cluster-ip-range",
            SERVICE_RANGE,
            "--allow-privileged",
            // Endpoints cannot contain loopback addresses.
            "--endpoint-reconciler-type=none",
        ]);
        server.system.spawn("kube-apiserver", &mut command)?;
        server.wait_until_ready(started_at).await?;
        Ok(server)
    }

    pub fn add_scheduler(&mut self, scheduler: &Path) -> Result<()> {
        self.write_kubeconfig("scheduler")?;
        let config = json!({
            "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
            // A negative rate disables the client's limit of 50 requests per second.
            "clientConnection": {"kubeconfig": "scheduler.kubeconfig", "qps": -1},
            "leaderElection": {"leaderElect": false},
        });
        self.system.write("scheduler.json", config.to_string())?;
        let arguments = ["--config=scheduler.json", "--secure-port=0"];
        self.system.spawn("kube-scheduler", Command::new(scheduler).args(arguments))
    }

    pub fn add_controller_manager(&mut self, controller_manager: &Path) -> Result<()> {
        self.write_kubeconfig("admin")?;
        let arguments = [
            "--kubeconfig=admin.kubeconfig",
            "--leader-elect=false",
            "--secure-port=0",
            "--kube-api-qps=-1",
            "--service-account-private-key-file=server.key",
            "--root-ca-file=server.crt",
        ];
        self.system.spawn("kube-controller-manager", Command::new(controller_manager).args(arguments))
    }

    /// Writes `USER.kubeconfig`.
    fn write_kubeconfig(&self, user: &str) -> Result<()> {
        let cluster = json!({"server": format!("https://{}", self.endpoint.address), "certificate-authority": "server.crt"});
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "bench",
            "clusters": [{"name": "bench", "cluster": cluster}],
            "users": [{"name": "bench", "user": {"token": format!("{}-{user}", self.secret)}}],
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
        });
        self.system.write(&format!("{user}.kubeconfig"), kubeconfig.to_string()).map(drop)
    }

    async fn wait_until_ready(&mut self, started_at: Instant) -> Result<()> {
        self.system.wait_for("/readyz", PRECISE, async || self.admin().await?.text("/readyz").await).await?;
        self.ready_ms = elapsed_ms(started_at);
        Ok(())
    }
}

/// Returns the commit that a build embeds, if any. Only a running server reports it.
pub async fn commit(build: &Build) -> Result<Option<String>> {
    let server = Server::coracle(System::new()?, build, &["server", "apiserver"]).await?;
    let version = server.admin().await?.get("/version").await?;
    Ok(version["gitCommit"].as_str().filter(|commit| *commit != "unknown").map(str::to_owned))
}

/// Runs a `coracle` command in the directory of `system`, against the cluster that runs there.
pub fn run_coracle(system: &System, build: &Build, arguments: &[&str]) -> Result<()> {
    let dir = system.dir();
    let mut command = Command::new(&build.path);
    command.args(arguments).current_dir(dir).env("KUBECONFIG", dir.join(DATA_DIR).join("kubeconfig"));
    output(&mut command).map(drop)
}

/// Creates a namespace with the ServiceAccount that pods need, unless a controller is faster.
pub async fn create_namespace(api: &Api, name: &str) -> Result<()> {
    api.create(None, &objects::namespace(name)).await?;
    let account = object("v1", "ServiceAccount", "default", json!({}));
    unless_status(StatusCode::CONFLICT, api.create(Some(name), &account).await).map(drop)
}

/// Returns the flags of a Coracle node, and the address of its gateway.
pub fn node_flags() -> Result<(Vec<String>, SocketAddr)> {
    let gateway = free_address()?;
    let mut flags = vec![
        format!("--node-ip={}", gateway.ip()),
        format!("--gateway-http-port={}", gateway.port()),
        format!("--gateway-https-port={}", free_address()?.port()),
    ];
    flags.extend(IGNORE_DISK_USAGE.map(str::to_owned));
    Ok((flags, gateway))
}

/// Starts a single etcd member and returns its URL.
pub async fn start_etcd(system: &mut System, etcd: &Path) -> Result<String> {
    let address = free_address()?;
    let url = format!("http://{address}");
    let peer = format!("http://{}", free_address()?);
    let mut command = Command::new(etcd);
    command.args(["--data-dir=etcd", "--quota-backend-bytes=8589934592"]);
    command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    system.spawn("etcd", command.arg(format!("--initial-cluster=default={peer}")))?;
    system.wait_for("etcd", PRECISE, async || dial(address).await).await?;
    Ok(url)
}

/// Starts `wasmtime serve` with the `hello` component, and returns its address once it listens. The processes of
/// one system share a cache, so only the first compiles the component.
pub async fn start_wasmtime(system: &mut System, wasmtime: &Path) -> Result<SocketAddr> {
    if !system.dir().join("hello.wasm").exists() {
        system.write("hello.wasm", HELLO_MODULE)?;
    }
    let address = free_address()?;
    let mut command = Command::new(wasmtime);
    command.args(["serve", "-Scli", &format!("--addr={address}"), "hello.wasm"]);
    command.env("XDG_CACHE_HOME", system.dir()).env("XDG_CONFIG_HOME", system.dir());
    system.spawn("wasmtime", &mut command)?;
    system.wait_for("wasmtime", PRECISE, async || dial(address).await).await?;
    Ok(address)
}

/// Starts nginx as a reverse proxy for `backend`, or else with a fixed response. Returns its address. It also serves
/// the files in the system's `site/static` directory.
pub async fn start_nginx(
    system: &mut System,
    nginx: &Path,
    backend: Option<SocketAddr>,
) -> Result<SocketAddr> {
    let address = free_address()?;
    let unlimited = "keepalive_requests 100000000;";
    let (upstream, location) = match backend {
        Some(backend) => (
            format!("upstream backend {{ server {backend}; keepalive 64; {unlimited} }}"),
            "proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection '';
             proxy_set_header Host $http_host; proxy_set_header X-Forwarded-For $remote_addr;",
        ),
        None => (String::new(), "return 200 'Hello';"),
    };
    let paths =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path tmp;"));
    let config = format!(
        "daemon off; pid nginx.pid; worker_processes auto; events {{}}
         http {{ access_log off; {unlimited} {} {upstream}
                 server {{ listen {address} reuseport; location / {{ {location} }}
                           location /static/ {{ root site; sendfile on; tcp_nopush on; }} }} }}",
        paths.concat()
    );
    system.write("nginx.conf", config)?;
    let mut command = Command::new(nginx);
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(system.dir());
    system.spawn("nginx", &mut command)?;
    system.wait_for("nginx", PRECISE, async || dial(address).await).await?;
    Ok(address)
}
