//! `coracle cluster`: starts `coracle up` as a separate process, either under a name or for one command.

mod job;
mod prepare;
mod run;

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use coracle_hint::WithHint as _;
use coracle_named_clusters::launch;
use coracle_named_clusters::named::{Named, NewCluster};
use coracle_util::datadir::create_private_dir;

use crate::cli::{ClusterCommand, StartArgs};
use crate::terminal;

pub(super) fn run(command: ClusterCommand, cli: &dyn coracle_drop_ins::Cli) -> Result<()> {
    match command {
        ClusterCommand::Create { name, persistent, kubeconfig, start } => {
            create(&Named::new(&name)?, persistent, kubeconfig.as_deref(), &start)
        }
        ClusterCommand::List => list(),
        ClusterCommand::Stop { name } => stop(&Named::new(&name)?),
        ClusterCommand::Delete { names } => names.iter().try_for_each(|name| delete(&Named::new(name)?)),
        ClusterCommand::Env { name, proxy } => print_environment(&Named::new(&name)?, proxy),
        ClusterCommand::Dump { name, output } => {
            println!("{}", dump_named(&Named::new(&name)?, &output)?.display());
            Ok(())
        }
        ClusterCommand::Run { start, dump, command } => {
            std::process::exit(run::run(&start, &dump, &command)?)
        }
        ClusterCommand::Control(command) => super::block_on(super::controls::run(command)),
        ClusterCommand::Envtest(arguments) => coracle_drop_ins::envtest::run(arguments, cli),
    }
}

fn create(cluster: &Named, is_persistent: bool, kubeconfig: Option<&Path>, start: &StartArgs) -> Result<()> {
    let name = cluster.name();
    let context = format!("coracle-{}", cluster.name());
    let flags = up_flags(start);
    let duplicate_error = format!("cluster {name:?} already exists");
    let new = NewCluster { context, flags, is_persistent, kubeconfig, retain: false, duplicate_error };
    let record = cluster.create(&new)?;
    terminal::note(format!("created cluster {name} and switched to context {}", record.context));
    // First, so that a script can collect diagnostics if the next step fails.
    print_environment(cluster, start.proxy)?;
    block_on(prepare::run(start, &record.ready, None))
        .with_context(|| format!("failed to prepare cluster {name}"))
        .hint(format!(
            "the cluster is still running; \
             see `coracle cluster dump {name}` and `coracle cluster delete {name}`"
        ))
}

fn list() -> Result<()> {
    let clusters = Named::all()?;
    let width = clusters.iter().map(|cluster| cluster.name().len()).fold("NAME".len(), usize::max);
    let print = |[name, status, storage, nodes, context]: [&str; 5]| {
        println!("{name:width$}   {status:8}   {storage:10}   {nodes:5}   {context}");
    };
    print(["NAME", "STATUS", "STORAGE", "NODES", "CONTEXT"]);
    for cluster in &clusters {
        let status = format!("{:?}", cluster.status()?);
        let storage = if cluster.is_persistent() { "persistent" } else { "ephemeral" };
        let (nodes, context) =
            cluster.record()?.map_or((0, "-".into()), |record| (record.ready.nodes.len(), record.context));
        print([cluster.name(), &status, storage, &nodes.to_string(), &context]);
    }
    Ok(())
}

fn stop(cluster: &Named) -> Result<()> {
    let name = cluster.name();
    if !cluster.is_persistent() {
        cluster.running()?;
        return Err(anyhow!("cluster {name} is ephemeral, so stopping it would delete its state")
            .hint(format!("to delete it, run `coracle cluster delete {name}`")));
    }
    cluster.stop().with_context(|| format!("failed to stop cluster {name}"))?;
    terminal::note(format!("stopped cluster {name}"));
    Ok(())
}

fn delete(cluster: &Named) -> Result<()> {
    match cluster.delete(None)? {
        true => terminal::note(format!("deleted cluster {}", cluster.name())),
        false => terminal::warning(format!("cluster {} does not exist", cluster.name())),
    }
    Ok(())
}

fn print_environment(cluster: &Named, with_proxy: bool) -> Result<()> {
    for (name, value) in cluster.running()?.ready.environment(with_proxy)? {
        println!("{name}={value}");
    }
    println!("CORACLE_CLUSTER={}", cluster.name());
    Ok(())
}

/// Returns the data directories of the named clusters.
pub(super) fn data_dirs() -> Result<Vec<PathBuf>> {
    let mut dirs = Vec::new();
    for cluster in Named::all()? {
        dirs.extend(cluster.record()?.map(|record| record.ready.data_dir));
    }
    Ok(dirs)
}

/// Converts the settings to arguments of `coracle up`.
fn up_flags(start: &StartArgs) -> Vec<OsString> {
    let mut flags = start.up_flags.clone();
    let has_proxy = launch::value_of(&flags, "--proxy-port").is_some();
    let options = [
        start.agents.map(|agents| format!("--agents={agents}")),
        start.emulated_version.map(|version| format!("--emulated-version={version}")),
        start.cert_manager.then(|| "--cert-manager".to_owned()),
        (start.proxy && !has_proxy).then(|| "--proxy-port=0".to_owned()),
    ];
    flags.extend(options.into_iter().flatten().map(OsString::from));
    flags.extend(start.image_rules.iter().flat_map(|file| ["--image-rules".into(), file.into()]));
    flags
}

/// Saves the diagnostics of a named cluster, and returns their directory. A stopped cluster has only its log.
pub(super) fn dump_named(cluster: &Named, output: &Path) -> Result<PathBuf> {
    let log = cluster.log()?;
    let record = cluster.record_if_running()?;
    block_on(dump(record.as_ref().map(|record| record.ready.kubeconfig.as_path()), &log, output))
}

async fn dump(kubeconfig: Option<&Path>, log: &fs::File, output: &Path) -> Result<PathBuf> {
    let mut dir = output.to_owned();
    // A reused workspace may contain an earlier dump.
    if fs::read_dir(output).is_ok_and(|mut entries| entries.next().is_some()) {
        dir.push(format!("{}-{}", jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ"), std::process::id()));
    }
    // The log matters most when the cluster is unresponsive.
    if let Some(kubeconfig) = kubeconfig
        && let Err(error) = dump_objects(kubeconfig, dir.clone()).await
    {
        terminal::warning(format!("failed to save the cluster's objects: {}", terminal::describe(&error).0));
    }
    create_private_dir(&dir)?;
    let path = dir.join("coracle.log");
    coracle_util::durable::write(&path, launch::read_log(log)?)
        .with_context(|| format!("failed to write {}", path.display()))?;
    Ok(dir)
}

async fn dump_objects(kubeconfig: &Path, dir: PathBuf) -> Result<()> {
    super::debug::dump(coracle_client::remote(kubeconfig, &coracle_client::user_agent("debug")).await?, dir)
        .await
}

/// Runs `task` on this thread. Unlike [`super::block_on`], leaves the resource limits that commands inherit unchanged.
pub(super) fn block_on<T>(task: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("failed to start the async runtime")?;
    let outcome = runtime.block_on(task);
    runtime.shutdown_timeout(super::JOIN_TIMEOUT);
    outcome
}
