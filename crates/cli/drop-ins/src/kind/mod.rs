//! A drop-in `kind`, whose clusters are the named clusters of `coracle cluster`. Messages that scripts may match are
//! kind's.

pub(crate) mod config;
mod flags;
mod internal;
mod load;
mod node_image;
mod nodes;
mod patches;
mod version;

use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Parser as _;
use coracle_cli_support::kubeconfig;
use coracle_cli_support::{logs, terminal};
use coracle_hint::WithHint as _;
use coracle_named_clusters::named::{Named, NewCluster, Status};

use self::config::Config;
use self::flags::{Build, Command, Create, CreateFlags, Delete, Export, Get, Kind, NameFlag, VERSION};
use crate::Cli;

/// Whether a program name is kind's. Installers add a version or a platform, as in `kind-v0.17.0`.
pub(super) fn matches_name(name: &str) -> bool {
    name.strip_prefix("kind").is_some_and(|rest| rest.is_empty() || rest.starts_with(['-', '_']))
}

pub(super) fn run(arguments: &[OsString], cli: &dyn Cli) -> Result<()> {
    let kind = Kind::parse_from(flags::normalize(arguments));
    logs::init(0, logs::Format::Text);
    let status = |text: String| {
        if !kind.quiet {
            terminal::note(text);
        }
    };
    match &kind.command {
        Command::Build(Build::NodeImage { source, image, .. }) => {
            node_image::build(source.as_deref(), image)?;
            status(format!("Image {image:?} build completed."));
        }
        Command::Create(Create::Cluster(flags)) => create(flags, kind.verbosity, status)?,
        Command::Delete(Delete::Cluster { name, kubeconfig }) => {
            let cluster = name.cluster()?;
            status(format!("Deleting cluster {:?} ...", cluster.name()));
            let nodes = running_nodes(&cluster).unwrap_or_default();
            if delete(&cluster, kubeconfig.path())? {
                status(format!("Deleted nodes: {}", quoted(&nodes)));
            }
        }
        Command::Delete(Delete::Clusters { names, all, kubeconfig }) => {
            let mut clusters = names.iter().map(|name| Named::new(name)).collect::<Result<Vec<_>>>()?;
            if *all {
                clusters = Named::all()?.into_iter().filter(|cluster| !cluster.is_persistent()).collect();
            }
            let outcomes: Vec<_> = clusters
                .iter()
                .map(|cluster| delete(cluster, kubeconfig.path()).map(|_| cluster.name()))
                .collect();
            status(format!(
                "Deleted clusters: {}",
                quoted(&outcomes.into_iter().collect::<Result<Vec<_>>>()?)
            ));
        }
        Command::Get(get) => print(get, status)?,
        Command::Export(Export::Kubeconfig { name, kubeconfig, internal }) => {
            let cluster = name.cluster()?;
            let mut record = cluster.running()?;
            let path = kubeconfig::path_to_update(kubeconfig.path())?;
            let internal = internal.then(|| internal::entries(&record)).transpose()?;
            cluster.export(&mut record, &path)?;
            if let Some(entries) = internal {
                entries.add_to(&path)?;
            }
            status(format!("Set kubectl context to {:?}", record.context));
        }
        Command::Export(Export::Logs { name, output }) => {
            export_logs(&name.cluster()?, output.clone(), status, cli)?
        }
        Command::Load(load) => load::run(load, status, cli)?,
        Command::Version if kind.quiet => println!("{VERSION}"),
        Command::Version => {
            let os = if cfg!(target_os = "macos") { "darwin" } else { std::env::consts::OS };
            let arch = coracle_util::host::architecture();
            println!("kind v{VERSION} coracle{} {os}/{arch}", env!("CARGO_PKG_VERSION"));
        }
    }
    Ok(())
}

fn create(flags: &CreateFlags, verbosity: u32, status: impl Fn(String)) -> Result<()> {
    let mut config = match flags.config.as_deref() {
        None | Some("") => Config::default(),
        Some("-") => Config::read("/dev/stdin".as_ref())?,
        Some(path) => Config::read(path.as_ref())?,
    };
    config.override_with(flags.name.given(), flags.image.as_deref().filter(|image| !image.is_empty()));
    config.resolve_built_images()?;
    let cluster = Named::new(config.name())?;
    status(format!("Creating cluster {:?} ...", cluster.name()));
    let mut file = tempfile::NamedTempFile::new().context("failed to create a temporary file")?;
    file.write_all(&serde_json::to_vec(&config)?)?;
    let mut up_flags: Vec<OsString> =
        vec!["--kind-compat".into(), "--kind-config".into(), file.path().into()];
    up_flags.extend((0..verbosity.min(2)).map(|_| "--verbose".into()));
    up_flags
        .extend(std::env::var("CORACLE_UP_FLAGS").unwrap_or_default().split_whitespace().map(OsString::from));
    let new = NewCluster {
        context: format!("kind-{}", cluster.name()),
        flags: up_flags,
        is_persistent: false,
        kubeconfig: flags.kubeconfig.path(),
        retain: flags.retain,
        duplicate_error: format!("node(s) already exist for a cluster with the name {:?}", cluster.name()),
    };
    let context = cluster.create(&new).context("failed to create cluster")?.context;
    let explicit = new.kubeconfig.map(|path| format!(" --kubeconfig {}", path.display())).unwrap_or_default();
    status(format!(
        "Set kubectl context to {context:?}\nYou can now use your cluster with:\n\n\
         kubectl cluster-info --context {context}{explicit}"
    ));
    Ok(())
}

/// kind does not create persistent clusters, so a script that cleans up after it must not destroy one.
fn delete(cluster: &Named, kubeconfig: Option<&Path>) -> Result<bool> {
    let name = cluster.name();
    ensure!(
        !cluster.is_persistent(),
        anyhow!("failed to delete cluster {name:?}: the cluster is persistent")
            .hint(format!("run `coracle cluster delete {name}`"))
    );
    cluster.delete(kubeconfig)
}

fn print(get: &Get, status: impl Fn(String)) -> Result<()> {
    let (mut lines, if_none);
    match get {
        Get::Clusters => {
            lines = Vec::new();
            if_none = "No kind clusters found.".to_owned();
            for cluster in Named::all()? {
                // Scripts reuse a cluster that is listed, which is impossible once it has stopped.
                if !cluster.is_persistent() && cluster.status()? != Status::Stopped {
                    lines.push(cluster.name().to_owned());
                }
            }
        }
        Get::Nodes { all_clusters: true, .. } => {
            lines = Named::all()?.iter().map(running_nodes).collect::<Result<Vec<_>>>()?.concat();
            if_none = "No kind nodes for any cluster.".to_owned();
        }
        Get::Nodes { name, .. } => {
            let cluster = name.cluster()?;
            lines = running_nodes(&cluster)?;
            if_none = format!("No kind nodes found for cluster {:?}.", cluster.name());
        }
        Get::Kubeconfig { name, internal } => {
            let record = name.cluster()?.running()?;
            let entries = if *internal { internal::entries(&record)? } else { record.entries };
            print!("{}", entries.to_yaml()?);
            return Ok(());
        }
    }
    if lines.is_empty() {
        status(if_none);
        return Ok(());
    }
    // In one write, since `grep -q` closes the pipe at its first match.
    Ok(std::io::stdout().write_all(format!("{}\n", lines.join("\n")).as_bytes())?)
}

fn export_logs(
    cluster: &Named,
    output: Option<PathBuf>,
    status: impl Fn(String),
    cli: &dyn Cli,
) -> Result<()> {
    cluster.log()?;
    let output = match output {
        Some(output) => output,
        None => tempfile::Builder::new().prefix("kind-logs-").tempdir()?.keep(),
    };
    status(format!("Exporting logs for cluster {:?} to:", cluster.name()));
    println!("{}", cli.dump(cluster, &output)?.display());
    Ok(())
}

fn running_nodes(cluster: &Named) -> Result<Vec<String>> {
    let record = cluster.record_if_running()?;
    Ok(record.map(|record| record.ready.nodes).unwrap_or_default())
}

/// Formats a list as Go's `%q` does.
fn quoted(names: &[impl std::fmt::Debug]) -> String {
    format!("[{}]", names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(" "))
}

impl NameFlag {
    fn cluster(&self) -> Result<Named> {
        Named::new(self.given().unwrap_or(config::DEFAULT_NAME))
    }
}
