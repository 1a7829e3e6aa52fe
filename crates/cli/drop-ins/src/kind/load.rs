//! `kind load`. Linux images cannot be loaded, but a workflow that builds one need not change if an image rule
//! replaces it. Loaded images are compiled, so that compilation does not count toward a test's timeouts for pods.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use coracle_cli_support::terminal;
use coracle_hint::WithHint as _;
use coracle_image_rules::{GUIDE, ImageRules};
use coracle_images::ArchiveError;
use coracle_named_clusters::named::Record;
use tempfile::NamedTempFile;

use super::flags::{Load, LoadTarget};
use crate::Cli;

const BUILD_HINT: &str = "to build the image from source, run `coracle build --tag IMAGE`";
const MODULE_HINT: &str = "to load a .wasm file, run `coracle image load FILE IMAGE`";

pub(super) fn run(load: &Load, status: impl Fn(String), cli: &dyn Cli) -> Result<()> {
    let (Load::DockerImage { target, .. } | Load::ImageArchive { target, .. }) = load;
    let record = running(target)?;
    let mut loaded = Vec::new();
    let mut import = |archive: &Path| {
        loaded.extend(cli.load_images(&record.ready.data_dir, archive)?);
        anyhow::Ok(())
    };
    match load {
        Load::DockerImage { images, .. } => {
            let rules = image_rules(&record)?;
            for image in images {
                if let Some(archive) = cli.export_built_image(image)? {
                    import(archive.path()).with_context(|| format!("failed to load image {image}"))?;
                    continue;
                }
                match save(image).and_then(|archive| import(archive.path())) {
                    Err(error) if rules.iter().any(|rule| rule.matches_image(image)) => {
                        terminal::warning(format!(
                            "image {image} was not loaded, so pods will use its image rule: {}",
                            terminal::describe(&error).0
                        ))
                    }
                    other => other.with_context(|| format!("failed to load image {image}")).hint([
                        BUILD_HINT.to_owned(),
                        MODULE_HINT.to_owned(),
                        rules_hint(),
                    ])?,
                }
            }
        }
        Load::ImageArchive { archives, .. } => {
            for archive in archives {
                match import(seekable(archive)?.as_ref().map_or(archive.as_path(), |copy| copy.path())) {
                    Err(error) if is_linux_image(&error) && record.image_rules.is_some() => {
                        terminal::warning(format!(
                            "skipped the Linux images in {}, which can only run through an image rule",
                            archive.display()
                        ))
                    }
                    Err(error) if is_linux_image(&error) => return Err(error.hint(rules_hint())),
                    other => other?,
                }
            }
        }
    }
    for name in loaded {
        cli.compile_image(&target.name.cluster()?, &name)?;
        status(format!("Image: {name:?} loaded on all nodes."));
    }
    Ok(())
}

fn rules_hint() -> String {
    format!(
        "for a Linux image, add an image rule and create the cluster with CORACLE_IMAGE_RULES; see {GUIDE}"
    )
}

fn running(target: &LoadTarget) -> Result<Record> {
    let record = target.name.cluster()?.running()?;
    let nodes = &record.ready.nodes;
    if let Some(unknown) = target.nodes.iter().find(|node| !nodes.contains(node)) {
        bail!("unknown node: {unknown:?}");
    }
    if !target.nodes.is_empty() && nodes.iter().any(|node| !target.nodes.contains(node)) {
        terminal::warning("ignoring --nodes: all nodes share one image store");
    }
    Ok(record)
}

fn image_rules(record: &Record) -> Result<ImageRules> {
    Ok(match &record.image_rules {
        None => ImageRules::default(),
        Some((name, _)) if name == Path::new(coracle_image_rules::BUILTIN) => ImageRules::load(name)?,
        Some((path, dir)) => ImageRules::load(&dir.join(path))?,
    })
}

/// Exports an image from the container engine that kind would use.
fn save(image: &str) -> Result<NamedTempFile> {
    let engine = std::env::var("KIND_EXPERIMENTAL_PROVIDER").ok().filter(|engine| !engine.is_empty());
    let engine = engine.as_deref().unwrap_or("docker");
    let archive = NamedTempFile::new().context("failed to create a temporary file")?;
    let output = Command::new(engine).args(["save", "-o"]).arg(archive.path()).arg(image).output();
    let output = output.with_context(|| format!("failed to run {engine}"))?;
    if !output.status.success() {
        // The engine's message is not printed directly, because the caller may skip the image.
        let printed = String::from_utf8_lossy(&output.stderr);
        let cause = match printed.lines().find(|line| !line.is_empty()) {
            Some(line) => line.trim_start_matches("error: ").to_owned(),
            None => output.status.to_string(),
        };
        bail!("failed to run {engine} save: {cause}");
    }
    Ok(archive)
}

/// Copies a pipe, such as `/dev/stdin`, to a file. Returns `None` if `path` is a file already.
fn seekable(path: &Path) -> Result<Option<NamedTempFile>> {
    if path.is_file() {
        return Ok(None);
    }
    let mut copy = NamedTempFile::new().context("failed to create a temporary file")?;
    let copied = File::open(path).and_then(|mut source| std::io::copy(&mut source, &mut copy));
    copied.with_context(|| format!("failed to read {}", path.display()))?;
    Ok(Some(copy))
}

fn is_linux_image(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ArchiveError>().is_some_and(ArchiveError::is_linux_image)
}
