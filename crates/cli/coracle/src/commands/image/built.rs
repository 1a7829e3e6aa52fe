//! The images from `coracle build --tag`, in `~/.cache/coracle/images`, and `coracle image built`.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use coracle_hint::WithHint as _;
use coracle_images::local::{cache_dir, puller};
use coracle_images::{AppImage, BuiltImages, ImageInfo, Progress, Reference};
use tempfile::NamedTempFile;

use crate::cli::{BuiltCommand, ClusterArgs};
use crate::terminal;

pub(super) async fn run(command: BuiltCommand, cluster: &ClusterArgs) -> Result<()> {
    let built = match command {
        BuiltCommand::Tag { .. } | BuiltCommand::Rm { .. } => BuiltImages::write(&dir()?)?,
        _ => BuiltImages::read(&dir()?)?,
    };
    match command {
        BuiltCommand::Ls => super::list(built.store())?,
        BuiltCommand::Push { image, login } => {
            find(&built, &image)?;
            let puller = puller(built.store().clone(), &cluster.dir.data_dir);
            let progress = Progress::default();
            let credentials = super::registry_credentials(&puller, &image, &login, cluster, true).await?;
            let push = puller.push(&image, &image, &credentials, &progress);
            let digest = terminal::with_progress(format!("Pushing {image}"), &progress, push).await;
            println!("{image} {}", digest.with_context(|| format!("failed to push {image}"))?);
        }
        BuiltCommand::Save { output: Some(output), images } => save(&built, &images, &output)?,
        BuiltCommand::Save { output: None, images } => {
            ensure!(!io::stdout().is_terminal(), "--output is required if standard output is a terminal");
            let copied = io::copy(&mut temporary_archive(&built, &images)?, &mut io::stdout());
            copied
                .and_then(|_| io::Write::flush(&mut io::stdout()))
                .context("failed to write the archive")?;
        }
        BuiltCommand::Tag { source, target } => built.tag(&find(&built, &source)?, target)?,
        BuiltCommand::Rm { force, mut images } => {
            images.retain(|image| !force || built.store().resolve(image).is_some());
            super::remove(built.store(), &images)?;
        }
    }
    Ok(())
}

/// Stores a new image, and removes old ones if there are too many.
pub(in crate::commands) fn add(app: &AppImage, tags: Vec<Reference>) -> Result<ImageInfo> {
    let built = BuiltImages::write(&dir()?)?;
    let image = built.add(app, tags).context("failed to store the image")?;
    for tag in built.evict(&image)? {
        terminal::note(format!("Removed the old image {tag}"));
    }
    Ok(image)
}

/// Returns an archive of the built image with this name, if there is one.
pub(in crate::commands) fn export(name: &str) -> Result<Option<NamedTempFile>> {
    // A user without a cache directory has built nothing.
    let Ok(dir) = dir() else { return Ok(None) };
    if !dir.try_exists().with_context(|| format!("failed to open {}", dir.display()))? {
        return Ok(None);
    }
    let built = BuiltImages::read(&dir)?;
    built.store().resolve(name).map(|_| temporary_archive(&built, &[name.to_owned()])).transpose()
}

fn temporary_archive(built: &BuiltImages, images: &[String]) -> Result<NamedTempFile> {
    let archive = NamedTempFile::new().context("failed to create a temporary file")?;
    save(built, images, archive.path())?;
    Ok(archive)
}

fn save(built: &BuiltImages, images: &[String], output: &Path) -> Result<()> {
    images.iter().try_for_each(|image| find(built, image).map(drop))?;
    Ok(coracle_images::save(built.store(), images, output)?)
}

fn find(built: &BuiltImages, name: &str) -> Result<ImageInfo> {
    let image = built.store().resolve(name).with_context(|| format!("image {name} not found"));
    image.hint("build it with `coracle build --tag`; `coracle image built ls` lists the built images")
}

fn dir() -> Result<PathBuf> {
    let cache =
        cache_dir().context("failed to locate the built images").hint("set HOME or XDG_CACHE_HOME")?;
    Ok(cache.join("images"))
}
