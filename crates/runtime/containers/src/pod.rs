//! A pod in the process that runs its guests, which is a worker or the node itself.

use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use coracle_cri::runtime::v1::PodSandboxConfig;
use coracle_engine::code::{CodeLoader, CodeSource};
use coracle_file_quota::Quota;
use coracle_host_interfaces::keyvalue::cluster;
use coracle_images::Digest;
use coracle_pod_network::PodNet;
use coracle_util::lru::{self, LruCache};
use coracle_wasi::account::{Account, BudgetUsage, NodeAccount, PodAccount};
use coracle_wasi::files::{ContainerFs, Layout, Restrictions, Volumes};
use coracle_wasi::host::{Host, SharedCompilation};
use coracle_wasi::log::{ContainerLog, LocalLogFiles, LogFiles};
use coracle_wasi::program::{Program, ProgramSource};
use coracle_wasi::spec::{GuestSpec, SpecError};
use coracle_wasi::spin::{self, SpinApp};
use coracle_wasi::stdio::Console;
use coracle_wasi::usage::Usage;
use coracle_wasi::workload::{InstanceTemplate, Main, Workload};
use futures::FutureExt as _;
use futures::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::backend::{
    Backend, CreatedContainer, Launch, MainSource, Pod, PodParts, RUN_IMAGES_MAX, StartOptions, Started,
};
use crate::databases::DatabaseJob;
use crate::dns;
use crate::error::ContainerError;
use crate::identity::Identity;
use crate::mounts::ephemeral_limits;
use crate::running::Running;

/// How long CreateContainer waits for compilation before telling the caller to retry. Small programs finish
/// within it, and kubelets limit concurrent creations.
const COMPILE_WAIT_MAX: Duration = Duration::from_secs(3);
/// Pod annotation. With the value `none`, the pod cannot use the cluster's key-value stores.
const STORE_ANNOTATION: &str = "keyvalue.coracle.dev/store";

/// What a pod needs from its node, besides files and the network.
pub struct NodeServices {
    /// Provides compiled code.
    pub code: Arc<dyn CodeSource>,
    /// Access to the cluster's key-value stores, if the node has it.
    pub cluster: Option<Arc<dyn cluster::Transport>>,
    /// Opens the containers' log files.
    pub logs: &'static dyn LogFiles,
}

/// A pod whose guests run in this process.
pub struct LocalPod {
    host: Arc<Host>,
    node: NodeServices,
    config: PodSandboxConfig,
    account: Arc<PodAccount>,
    volumes: Arc<Volumes>,
    /// Compilations that the pod keeps alive, and when each was first requested.
    compilations: Mutex<HashMap<ProgramSource, (Instant, SharedCompilation)>>,
    /// The programs of its latest runs, which therefore stay loaded.
    run_programs: Mutex<LruCache<ProgramSource, Arc<Program>>>,
    /// The users of those runs by image, since resolving one reads files. All runs have the same security context.
    run_identities: Mutex<LruCache<Digest, Identity>>,
}

struct LocalContainer {
    pod: Arc<LocalPod>,
    launch: Launch,
    main: Main,
    spec: GuestSpec,
    files: ContainerFs,
    quota: Quota,
    net: PodNet,
}

/// Runs guests in the node's process.
pub struct InProcess(pub Arc<Host>);

impl Backend for InProcess {
    fn account(&self) -> &NodeAccount {
        self.0.account()
    }

    fn budget_usage(&self) -> BoxFuture<'_, BudgetUsage> {
        Box::pin(ready(BudgetUsage::of(self.account())))
    }

    fn precompile(&self, code: CodeLoader, source: ProgramSource) -> Option<BoxFuture<'static, ()>> {
        let is_needed = !self.0.programs().is_loaded(&source);
        is_needed.then(|| self.0.get_or_load_program(&(Arc::new(code) as _), source).map(drop).boxed())
    }

    fn new_pod(self: Arc<Self>, parts: PodParts) -> Arc<dyn Pod> {
        let node = NodeServices { code: Arc::new(parts.code), cluster: parts.cluster, logs: &LocalLogFiles };
        LocalPod::new(Arc::clone(&self.0), node, parts.config, parts.account)
    }

    fn run_database_job(
        &self,
        _: PodParts,
        job: DatabaseJob,
    ) -> BoxFuture<'_, Result<String, ContainerError>> {
        Box::pin(async move { Ok(job.run(self.account(), Box::pin(std::future::pending())).await?) })
    }

    fn shut_down(&self) -> BoxFuture<'_, ()> {
        Box::pin(ready(()))
    }
}

impl Pod for LocalPod {
    fn create(
        self: Arc<Self>,
        mut launch: Launch,
        net: PodNet,
    ) -> BoxFuture<'static, Result<Box<dyn CreatedContainer>, ContainerError>> {
        Box::pin(async move {
            let mut spec = GuestSpec::new(&launch.config, &self.config)?;
            if let Some(run) = &launch.run {
                spec.apply_run(run);
                self.volumes.cache_image_directories();
            }
            let limits = ephemeral_limits(&launch.config)?;
            self.volumes.ephemeral_quota().set_limit(limits.pod);
            let quota = self.volumes.ephemeral_quota().child(limits.container);

            // Programs are loaded before the file system is built, since a slow compilation repeats this call.
            let load = |source| self.load_program(&launch.image.name, source);
            let (main, files) = match &launch.main {
                MainSource::Spin(manifest) => {
                    let app = spin::configure(manifest, &mut spec)?;
                    let sources = spin::sources(&app, &launch.image)?;
                    let programs = try_join_all(sources.into_iter().map(load)).await?;
                    let files = self.build_root_fs(&mut launch, &net, &quota, limits.layer)?;
                    let app = SpinApp::new(app, programs, &launch.image, &spec, &files)?;
                    (Main::Spin(Arc::new(app)), files)
                }
                MainSource::Program { source, tools } => {
                    if let Some(tools) = tools {
                        load(ProgramSource::new(*tools, "")).await?;
                    }
                    let program = load(source.clone()).await?;
                    if launch.run.is_some() {
                        self.run_programs.lock().insert(source.clone(), Arc::clone(&program));
                    }
                    let files = self.build_root_fs(&mut launch, &net, &quota, limits.layer)?;
                    spec.select_process_type(&files)?;
                    (Main::Program(program), files)
                }
            };
            Ok(Box::new(LocalContainer { pod: self, launch, main, spec, files, quota, net }) as _)
        })
    }
}

impl LocalPod {
    /// Creates a pod without containers.
    pub fn new(
        host: Arc<Host>,
        node: NodeServices,
        config: PodSandboxConfig,
        account: Arc<PodAccount>,
    ) -> Arc<Self> {
        let volumes = Arc::new(Volumes::new(&account.namespace, account.budget().clone()));
        Arc::new(Self {
            host,
            node,
            config,
            account,
            volumes,
            compilations: Mutex::default(),
            run_programs: Mutex::new(lru::new(RUN_IMAGES_MAX)),
            run_identities: Mutex::new(lru::new(RUN_IMAGES_MAX)),
        })
    }

    /// Loads a container's program. If compilation is slow, returns `ContainerError::Compiling` so that the caller
    /// retries. A retry joins the first attempt, so that a failure between calls is reported.
    async fn load_program(&self, image: &str, source: ProgramSource) -> Result<Arc<Program>, ContainerError> {
        let start = || (Instant::now(), self.host.get_or_load_program(&self.node.code, source.clone()));
        let (started_at, compilation) =
            self.compilations.lock().entry(source.clone()).or_insert_with(start).clone();

        // After a timeout, the entry remains and keeps the compilation running.
        let Ok(result) = tokio::time::timeout_at(started_at + COMPILE_WAIT_MAX, compilation).await else {
            return Err(ContainerError::Compiling(image.to_owned()));
        };
        self.compilations.lock().remove(&source);
        result.map_err(|source| ContainerError::Program { image: image.to_owned(), source })
    }

    fn build_root_fs(
        &self,
        launch: &mut Launch,
        net: &PodNet,
        quota: &Quota,
        bytes_max: u64,
    ) -> Result<ContainerFs, SpecError> {
        let mut mounts: Vec<_> =
            launch.mounts.drain(..).map(|mount| mount.into_mount_point(&self.volumes)).collect();
        let Launch { config, image, upper_dir, .. } = &*launch;
        if let Some(dns) = &self.config.dns_config {
            mounts.extend(dns::resolv_conf_mount(dns, &mounts));
        }

        let security = config.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
        let writable = !security.is_some_and(|security| security.readonly_rootfs);
        let sysctls = self.config.linux.as_ref().map(|linux| &linux.sysctls);
        let restrictions = security.map(|security| Restrictions {
            masked: &security.masked_paths,
            read_only: &security.readonly_paths,
        });
        let Identity { credentials, image_owner } = self.identity(launch)?;

        let layout = Layout {
            image: image.root.clone(),
            upper_dir,
            bytes_max,
            quota: quota.clone(),
            writable,
            builtin: &image.builtin,
            directories: &[&config.working_dir],
            mounts,
            restrictions: restrictions.unwrap_or_default(),
            sysctls: sysctls.cloned().unwrap_or_default(),
            sockets: net.socket_table(),
            ca_bundle: launch.ca_bundle.clone(),
            volumes: Arc::clone(&self.volumes),
            credentials,
            image_owner,
        };
        ContainerFs::new(layout)
            .map_err(|failed| SpecError::Mount { what: failed.target, problem: failed.code.to_string() })
    }

    fn identity(&self, launch: &Launch) -> Result<Identity, SpecError> {
        if launch.run.is_none() {
            return Identity::new(&launch.config, &launch.image);
        }
        if let Some(known) = self.run_identities.lock().get(&launch.image.id) {
            return Ok(known.clone());
        }
        let identity = Identity::new(&launch.config, &launch.image)?;
        self.run_identities.lock().insert(launch.image.id, identity.clone());
        Ok(identity)
    }

    fn cluster_client(&self) -> Option<cluster::Client> {
        if self.config.annotations.get(STORE_ANNOTATION).is_some_and(|store| store == "none") {
            return None;
        }
        let transport = self.node.cluster.clone()?;
        let pod = self.config.metadata.as_ref()?;
        Some(cluster::Client::new(transport, &pod.namespace, &pod.name, &pod.uid))
    }
}

impl CreatedContainer for LocalContainer {
    fn start(self: Box<Self>, options: StartOptions) -> BoxFuture<'static, Result<Started, ContainerError>> {
        Box::pin(ready(self.spawn(options)))
    }
}

impl LocalContainer {
    fn spawn(
        self,
        StartOptions { limits, signals, telemetry, mut run }: StartOptions,
    ) -> Result<Started, ContainerError> {
        let Self { pod, launch, main, spec, files, quota, net } = self;
        let account = Arc::new(Account::new(0, Arc::clone(&pod.account)));
        account.set_limits(&limits.resources);
        pod.account.update_sum(limits.pod_memory_sum);

        let opened = run.as_mut().and_then(|run| run.log.take());
        let log = ContainerLog::open_with(pod.node.logs, launch.log_path.as_deref(), opened, &quota)
            .map_err(ContainerError::Log)?;
        let console = Console::new(log, launch.config.stdin, launch.config.tty);
        let console = if spec.is_session() { console.into_session() } else { console };
        let workload = Arc::new(Workload::new(InstanceTemplate {
            host: Arc::clone(&pod.host),
            code: Arc::clone(&pod.node.code),
            modules: launch.image.modules,
            main,
            cluster: pod.cluster_client(),
            spec,
            files,
            net,
            account,
            signals,
            console,
            telemetry,
        }));

        let exit = match launch.run.zip(run) {
            Some((spec, descriptors)) => workload.spawn_run(spec, descriptors.channel.into()),
            None => workload.spawn()?,
        };
        Ok(Started {
            container: Arc::new(Running::Guest(Arc::clone(&workload))),
            exit: Box::pin(exit.map(move |exit| (exit, Some(Usage::of(&workload))))),
        })
    }
}
