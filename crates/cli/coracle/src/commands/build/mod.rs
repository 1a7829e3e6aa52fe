//! `coracle build`: applies the flags and `coracle.toml`, calls `coracle-build`, and writes the result.

mod tagged;

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_build::files::{self, Selection};
use coracle_build::project::{self, Project};
use coracle_build::{Language, go, spin};
use coracle_images::Bundle;

use super::build_runtime::BuildRuntime;
use super::project_file::{self, ProjectFile};
use crate::cli::{BuildArgs, GoArgs};

pub(super) async fn run(
    BuildArgs { dir, output, go, image }: BuildArgs,
    ignored_flags: &[String],
) -> Result<()> {
    let is_image = !image.tag.is_empty();
    let extension = output.as_deref().and_then(Path::extension).and_then(|extension| extension.to_str());
    let is_compressed = matches!(extension, Some("gz" | "tgz"));
    let is_archive = is_compressed || extension == Some("tar");
    if let Some(manifest) = spin::manifest_in(&dir).filter(|_| !is_archive && !is_image) {
        go_options(go, None)?;
        ensure!(output.is_none(), "invalid --output for a Spin application: expected a .tar or .tar.gz file");
        return spin::build(&manifest).await;
    }
    let absolute = dir.canonicalize().with_context(|| format!("failed to open {}", dir.display()))?;
    let mut selection = Selection { base: absolute.clone(), ..Selection::default() };
    let mut source = absolute.clone();
    if let Some(file) = ProjectFile::nearest(&absolute)?.filter(|file| file.describes(&absolute)) {
        let migrations = file.migrations().map(|path| path.trim_start_matches('/').to_owned());
        source = file.source.map_or(source, |path| file.dir.join(path));
        selection = Selection {
            base: file.dir,
            files: file.files,
            migrations: Vec::new(),
            exclude: file.exclude,
            language: file.language,
            processes: file.processes,
            variables: project_file::variables(&file.settings),
        };
        if let Some(dir) = migrations {
            selection.add_migrations(dir);
        }
    }
    if is_image {
        tagged::announce(ignored_flags);
        let copied = tagged::copied(&absolute, &image.copy)?;
        // The Dockerfile of another language describes an interpreter or a Linux program that the image lacks.
        let is_go =
            open(&source, &selection, go.clone()).is_ok_and(|project| project.language == Language::Go);
        let stage = if is_go { tagged::final_stage(&absolute, &image)? } else { Default::default() };
        return tagged::store(bundle(&source, &selection, go, true).await?, copied, stage, image);
    }
    // An earlier output is not one of the project's files.
    selection.exclude.extend(output.as_deref().and_then(|output| pattern_for(output, &selection.base)));
    let output = output.unwrap_or_else(|| dir.join("app.wasm"));
    let content = if is_archive {
        bundle(&source, &selection, go, false).await?.into_archive(is_compressed)?
    } else {
        open(&dir, &selection, go)?.module(&selection, &BuildRuntime).await?
    };
    std::fs::write(&output, content).with_context(|| format!("failed to write {}", output.display()))?;
    println!("{}", output.display());
    Ok(())
}

/// Builds the application in `dir`, and collects its files.
async fn bundle(dir: &Path, selection: &Selection, go: GoArgs, is_image: bool) -> Result<Bundle> {
    let dir = dir.canonicalize().with_context(|| format!("failed to open {}", dir.display()))?;
    if project::is_site(&dir)? {
        go_options(go, None)?;
        return files::of_site(&dir, selection);
    }
    if let Some(manifest) = spin::manifest_in(&dir) {
        go_options(go, None)?;
        spin::build(&manifest).await?;
        return files::of_spin(&manifest, selection).await;
    }
    let project = open(&dir, selection, go)?;
    if is_image && project.language == Language::Go {
        // The image of a Go program usually has only the binary, and the repository may hold test keys and manifests.
        return files::of_module(project.module(selection, &BuildRuntime).await?, selection);
    }
    project.bundle(selection, &BuildRuntime).await
}

fn open(dir: &Path, selection: &Selection, go: GoArgs) -> Result<Project> {
    let mut project = Project::open_for(dir, selection.language, go.package.as_deref())?;
    project.go = go_options(go, Some(project.language))?;
    Ok(project)
}

/// Other languages reject the flags, but ignore the variables, which may be exported for another build. An empty
/// value counts as unset.
fn go_options(go: GoArgs, language: Option<Language>) -> Result<go::Options> {
    let values = [go.package, go.ldflags, go.tags].map(|value| value.filter(|text| !text.is_empty()));
    ensure!(
        language == Some(Language::Go) || !go.has_flags || values.iter().all(Option::is_none),
        "--package, --ldflags and --tags apply only to Go projects"
    );
    let [package, ldflags, tags] = values;
    Ok(go::Options { package, ldflags, tags })
}

/// Returns a `.gitignore` pattern for exactly this file, if it exists in `base`.
fn pattern_for(file: &Path, base: &Path) -> Option<String> {
    Some(format!("/{}", file.canonicalize().ok()?.strip_prefix(base).ok()?.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_does_not_exclude_other_files_with_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let base = dir.path().canonicalize().unwrap();
        let output = base.join("app");
        std::fs::write(&output, "").unwrap();
        assert_eq!(pattern_for(&output, &base).as_deref(), Some("/app"));
        assert_eq!(pattern_for(&output, &base.join("project")), None);
    }
}
