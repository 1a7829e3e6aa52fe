//! The cluster that all tests of a run share, with a namespace for each. `docs/contributing/testing.md` lists what
//! such a test must not do.
//!
//! The first test that needs the cluster starts it under a file lock. Tests may be separate processes, so the cluster
//! belongs to none of them: a detached shell stops it and deletes its directory once the run's process has exited.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{LazyLock, Mutex};

use anyhow::{Context as _, Result, bail, ensure};
use coracle_client::controls::Controls;
use coracle_test_support::tool;
use k8s_openapi::api::core::v1::Namespace;
use kube::Api;
use kube::api::{DeleteParams, PostParams};
use rustix::process::{Pid, test_kill_process};
use serde_json::{Value, json};

use super::api::Clients;
use super::cluster::assert_no_panic;
use super::procfs::stat_field;
use super::wait::block_on;
use super::{Cluster, TIMEOUT, retry, wrap};

/// How the namespaces of tests start.
const NAMESPACE_PREFIX: &str = "e2e-";

/// Its arguments are the run's process ID, the cluster's directory, and the cluster's command line.
const SUPERVISOR: &str = r#"
run=$1 dir=$2
shift 2
is_running() {
    # The run may belong to another user, or be a zombie.
    if [ -d /proc/self ]; then read -r _ _ state _ < "/proc/$run/stat" && [ "$state" != Z ]; else kill -0 "$run"; fi
}
{
    while is_running; do sleep 1; done | { "$@" > ready.json 2> log; echo $? > exit-status; }
    cd / && rm -rf "$dir"
} &
"#;

/// A test's part of the shared cluster. Dropping it deletes the test's namespaces and prints its part of the log.
pub(super) struct Tenancy {
    shared: SharedCluster,
    namespace: String,
    /// All namespaces that have been created.
    namespaces: Mutex<Vec<String>>,
    /// The size of the log when the test started.
    log_start: usize,
}

struct SharedCluster {
    dir: PathBuf,
    ready_json: Value,
    data_dir: PathBuf,
}

impl Cluster {
    /// Creates a namespace in the shared cluster. That cluster is ephemeral, and has the node `node-1` with workers and
    /// a gateway on free ports.
    pub(crate) fn shared() -> Self {
        Self::try_shared().unwrap()
    }

    /// Like [`Cluster::shared`], for scripts. `None` if curl or kubectl is missing.
    pub(crate) fn shared_with_tools() -> Option<Self> {
        tool("curl")?;
        tool("kubectl")?;
        Some(Self::shared())
    }

    /// Creates another namespace that accepts pods, and returns its [unique name](Cluster::unique_name).
    pub(crate) async fn add_namespace(&self, name: &str) -> Result<String> {
        let namespace = self.unique_name(name);
        self.create_namespace(&namespace).await?;
        Ok(namespace)
    }

    /// Returns a DNS label that no other test has, for a cluster-scoped object, an API group, an image or a user.
    pub(crate) fn unique_name(&self, name: &str) -> String {
        format!("{}-{name}", self.namespace())
    }

    /// Returns a host name below `name`, such as `shop.test` or `localhost`, that no other test has.
    pub(crate) fn unique_host(&self, name: &str) -> String {
        format!("{}.{name}", self.namespace())
    }

    fn try_shared() -> Result<Self> {
        let shared = SharedCluster::connect()?;
        let namespace = format!("{NAMESPACE_PREFIX}{:08x}", rand::random::<u32>());
        eprintln!("using the namespace {namespace} of the shared cluster in {}", shared.dir.display());

        let home = tempfile::tempdir()?;
        let kubeconfig = home.path().join("kubeconfig");
        let text = fs::read_to_string(shared.data_dir.join("kubeconfig"))?;
        ensure!(text.contains("namespace: default"), "the kubeconfig names no namespace");
        coracle_util::durable::write(
            &kubeconfig,
            text.replace("namespace: default", &format!("namespace: {namespace}")),
        )?;

        let mut cluster = Self::new(home, shared.data_dir.clone(), kubeconfig);
        cluster.shell.export("no_proxy", "*");
        cluster.ready_json = shared.ready_json.clone();
        let log_start = read_log(&shared.dir, 0).len();
        cluster.tenancy = Some(Tenancy { shared, namespace, namespaces: Mutex::default(), log_start });

        block_on(async || cluster.create_namespace(cluster.namespace()).await)?;
        Ok(cluster)
    }

    async fn create_namespace(&self, name: &str) -> Result<()> {
        let namespace: Namespace = serde_json::from_value(json!({"metadata": {"name": name}}))?;
        Api::<Namespace>::all(self.client()).create(&PostParams::default(), &namespace).await?;
        if let Some(tenancy) = &self.tenancy {
            tenancy.namespaces.lock().unwrap().push(name.to_owned());
        }

        // A pod needs both.
        for object in ["serviceaccounts/default", "configmaps/kube-root-ca.crt"] {
            self.until_object(&format!("/api/v1/namespaces/{name}/{object}"), |_| true).await?;
        }
        Ok(())
    }
}

impl Tenancy {
    pub(super) fn namespace(&self) -> &str {
        &self.namespace
    }

    async fn delete_namespaces(&self) -> Result<()> {
        let client = Clients::default().get(&self.shared.data_dir.join("kubeconfig"));
        let namespaces = self.namespaces.lock().unwrap().clone();
        let api = Api::<Namespace>::all(client.clone());
        for namespace in &namespaces {
            // The test may have deleted it.
            if api.get_opt(namespace).await?.is_none() {
                continue;
            }

            // Unlike a deletion, a reset waits for neither grace periods nor finalizers.
            Controls::new(client.clone()).reset_namespace(namespace).await?;
            api.delete(namespace, &DeleteParams::default()).await?;
        }
        Ok(())
    }
}

impl Drop for Tenancy {
    fn drop(&mut self) {
        // A test that returns an error does not panic, so the log is always printed. Only failed tests show output.
        let log = String::from_utf8_lossy(&read_log(&self.shared.dir, self.log_start)).into_owned();
        let is_relevant = |line: &&str| line.contains(&self.namespace) || !line.contains(NAMESPACE_PREFIX);
        let relevant = log.lines().filter(is_relevant).collect::<Vec<_>>().join("\n");
        eprintln!("log of the shared cluster during this test:\n{relevant}");

        if let Err(error) = self.shared.check_running() {
            assert!(std::thread::panicking(), "{error:#}");
            eprintln!("{error:#}");
            return;
        }

        let deleted = block_on(async || tokio::time::timeout(TIMEOUT, self.delete_namespaces()).await?);
        if let Err(error) = deleted {
            eprintln!("failed to delete the namespace {}: {error:#}", self.namespace);
        }
        assert_no_panic(&relevant);
    }
}

impl SharedCluster {
    /// Starts the run's cluster unless another test has done so, and waits until it is ready.
    fn connect() -> Result<Self> {
        let dir = std::env::temp_dir().join(format!("e2e-shared-{}", run_id()));
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        start_once(&dir).context("failed to start the shared cluster")?;

        let line = retry("the shared cluster", || {
            let printed = fs::read_to_string(dir.join("ready.json")).unwrap_or_default();
            ensure!(printed.ends_with('\n') || dir.join("exit-status").exists(), "{}", full_log(&dir));
            Ok(printed)
        });
        let Ok(ready_json) = serde_json::from_str::<Value>(&line) else {
            bail!("the shared cluster failed to start:\n{}", full_log(&dir));
        };

        let data_dir = PathBuf::from(ready_json["dataDir"].as_str().context("no data directory")?);
        let shared = Self { dir, ready_json, data_dir };
        shared.check_running()?;
        Ok(shared)
    }

    fn check_running(&self) -> Result<()> {
        if let Ok(status) = fs::read_to_string(self.dir.join("exit-status")) {
            bail!("the shared cluster has exited with status {}:\n{}", status.trim(), full_log(&self.dir));
        }

        let pid = i32::try_from(self.ready_json["pid"].as_i64().context("no process ID")?)?;
        let is_running = Pid::from_raw(pid).is_some_and(|pid| test_kill_process(pid).is_ok());
        ensure!(is_running, "the shared cluster has been killed:\n{}", full_log(&self.dir));
        Ok(())
    }
}

fn start_once(dir: &Path) -> Result<()> {
    let lock = File::create(dir.join("lock"))?;
    lock.lock()?;
    if dir.join("log").exists() {
        return Ok(());
    }

    let up = Cluster::start().free_gateway_ports().up_command(dir)?;
    let run = run_process().to_string();
    let mut supervisor = wrap(&["sh", "-c", SUPERVISOR, "sh", &run, &dir.to_string_lossy()], &up);
    // Test runners signal a test's process group, and wait until its pipes are closed.
    supervisor.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());

    fs::write(dir.join("log"), "")?;
    ensure!(supervisor.status()?.success(), "the shell failed");
    Ok(())
}

/// Identifies the run of cargo-nextest, or else this process. It is short, because socket paths contain it.
fn run_id() -> &'static str {
    static ID: LazyLock<String> = LazyLock::new(|| match std::env::var("NEXTEST_RUN_ID") {
        Ok(id) => id.rsplit('-').next().unwrap_or_default().to_owned(),
        Err(_) => format!("{:08x}", rand::random::<u32>()),
    });
    &ID
}

/// The ID of the process that lives as long as the run: cargo-nextest, or else this one.
fn run_process() -> i32 {
    if std::env::var_os("NEXTEST_RUN_ID").is_none() {
        return std::process::id().cast_signed();
    }

    // A target runner may stand between cargo-nextest and the test.
    let parent = std::os::unix::process::parent_id().cast_signed();
    let mut ancestors = std::iter::successors(Some(parent), |pid| stat_field(*pid, 4));
    let is_nextest = |pid: &i32| {
        fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with("cargo-nextest"))
    };
    ancestors.find(is_nextest).unwrap_or(parent)
}

fn full_log(dir: &Path) -> String {
    String::from_utf8_lossy(&read_log(dir, 0)).into_owned()
}

fn read_log(dir: &Path, offset: usize) -> Vec<u8> {
    let log = fs::read(dir.join("log")).unwrap_or_default();
    log.get(offset..).unwrap_or_default().to_vec()
}
