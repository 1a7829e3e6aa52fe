//! `coracle build`, and the build step of `coracle run DIR`. Each language has a module that runs its toolchain.

pub(super) mod files;
mod go;
mod javascript;
pub(super) mod project;
mod python;
mod rust;
pub(super) mod sources;
pub(super) mod spin;
mod tool;

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_images::Bundle;

use self::files::Selection;
use self::project::Project;
use super::project_file::ProjectFile;
use crate::cli::BuildArgs;

pub(super) async fn run(BuildArgs { dir, output }: BuildArgs) -> Result<()> {
    let extension = output.as_deref().and_then(Path::extension).and_then(|it| it.to_str());
    let is_compressed = matches!(extension, Some("gz" | "tgz"));
    let is_archive = is_compressed || extension == Some("tar");
    if let Some(manifest) = spin::manifest_in(&dir).filter(|_| !is_archive) {
        ensure!(output.is_none(), "invalid --output for a Spin application: expected a .tar or .tar.gz file");
        return spin::build(&manifest).await;
    }
    let output = output.unwrap_or_else(|| dir.join("app.wasm"));
    let content = if is_archive {
        bundle(&dir, &output).await?.into_archive(is_compressed)?
    } else {
        Project::open(&dir)?.build().await?
    };
    std::fs::write(&output, content).with_context(|| format!("failed to write {}", output.display()))?;
    println!("{}", output.display());
    Ok(())
}

/// Builds the application in `dir`, and collects its files except for an earlier `output`.
async fn bundle(dir: &Path, output: &Path) -> Result<Bundle> {
    let mut dir = dir.canonicalize().with_context(|| format!("failed to open {}", dir.display()))?;
    let mut selection = Selection { base: dir.clone(), files: Vec::new(), exclude: Vec::new() };
    if let Some(file) = ProjectFile::nearest(&dir)?.filter(|file| file.describes(&dir)) {
        if let Some(source) = &file.source {
            dir = file.dir.join(source).canonicalize().with_context(|| format!("failed to open {source}"))?;
        }
        selection = Selection { base: file.dir, files: file.files, exclude: file.exclude };
        selection.files.extend(file.migrations.map(|path| path.trim_start_matches('/').to_owned()));
    }
    selection.exclude.extend(output.file_name().map(|name| name.to_string_lossy().into_owned()));
    if files::is_site(&dir)? {
        return files::of_site(&dir, &selection);
    }
    if let Some(manifest) = spin::manifest_in(&dir) {
        spin::build(&manifest).await?;
        return files::of_spin(&manifest, &selection).await;
    }
    let project = Project::open(&dir)?;
    files::of_project(&project, project.build().await?, &selection)
}
