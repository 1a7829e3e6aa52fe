//! `coracle run`: runs a module or a job application to completion.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_apps_api::AppId;
use coracle_hint::WithHint as _;

use super::app::input;
use super::app::runs::{InputFiles, OutputDir, Runs, Start};
use super::connection::Connection;
use super::deploy::source::{Selection, Source};
use super::output;
use super::project_file::ProjectFile;
use super::target::Target;
use crate::cli::RunArgs;

pub(super) async fn run(arguments: RunArgs) -> Result<()> {
    let project = match (&arguments.source, &arguments.app, &arguments.namespace) {
        (Some(_), ..) | (_, Some(_), Some(_)) => None,
        _ => ProjectFile::nearest(&std::env::current_dir().context("failed to read the working directory")?)?,
    };
    let app = arguments.app.clone().or(project.as_ref().map(|file| file.name.clone()));
    if arguments.source.is_none() && app.is_none() {
        bail!(anyhow!("nothing to run").hint("pass a .wasm file or --app NAME"));
    }
    let start = request(&arguments).await?;

    let target = Target::resolve(&arguments.cluster)?;
    let cluster = target.announce("run").await?;
    let namespace = arguments.namespace.clone().or(project.and_then(|file| file.namespace));
    let namespace = namespace.as_deref().unwrap_or(cluster.default_namespace());
    let connection = Connection::new(target.config().await?, "run")?;
    let runs = match &app {
        Some(name) => Runs::of_app(connection, &AppId::new(namespace, name)?),
        None => Runs::of_modules(connection, namespace),
    };

    if arguments.detach {
        let run = runs.start(start).await?;
        return output::write(format!("{}\n", run.name).as_bytes());
    }
    let output_dir = arguments
        .output_dir
        .as_deref()
        .map(|path| OutputDir::create(path, arguments.overwrite))
        .transpose()?;
    std::process::exit(runs.run_attached(target.config().await?, start, false, output_dir.as_ref()).await?)
}

async fn request(arguments: &RunArgs) -> Result<Start> {
    let mut start = Start::with_limits(&arguments.limits);
    start.parameters.extend(arguments.arguments.iter().map(|argument| ("arg", argument.clone())));
    start.parameters.extend(arguments.retries.map(|count| ("retries", count.to_string())));
    start.parameters.extend(arguments.retention.clone().map(|duration| ("retention", duration)));
    start.parameters.extend(arguments.network.then(|| ("network", true.to_string())));
    start.idempotency_key.clone_from(&arguments.idempotency_key);
    start.files = InputFiles::find(&arguments.files)?;
    if let Some(file) = &arguments.input {
        start.stdin = input::bytes("the input", (file != Path::new("-")).then_some(file))?;
    }

    let Some(source) = &arguments.source else { return Ok(start) };
    let source = Source::classify(source)?;
    if let Some(image) = source.image() {
        start.parameters.push(("image", image.to_owned()));
        return Ok(start);
    }
    let base = source.dir().unwrap_or(Path::new(".")).to_owned();
    start.module = Some(source.body(&Selection { base, ..Selection::default() }).await?);
    Ok(start)
}
