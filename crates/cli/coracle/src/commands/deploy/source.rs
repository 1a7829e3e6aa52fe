//! What the argument of `coracle deploy` refers to, and the request body that deploys it.
//!
//! Anything that exists on disk or could be a mistyped path is never taken for an image.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
pub(in crate::commands) use coracle_build::files::Selection;
use coracle_build::project::{self, Project};
use coracle_build::sources::Sources;
use coracle_build::{files, spin};
use coracle_hint::WithHint as _;
use coracle_images::{AppImage, Bundle, Digest};

use crate::commands::build_runtime::BuildRuntime;
use crate::terminal;

/// What to deploy.
pub(in crate::commands) enum Source {
    /// The reference of an image in a registry.
    Image(String),
    /// A module, or an archive for the applications API.
    File(PathBuf),
    /// Source code, which is built first.
    Project(Project),
    /// The absolute path of a static site.
    Site(PathBuf),
    /// A Spin application. It is built first if the argument was its directory.
    Spin { manifest: PathBuf, is_built: bool },
}

impl Source {
    pub(in crate::commands) fn classify(argument: &str) -> Result<Self> {
        let path = Path::new(argument);
        match path.metadata() {
            Ok(found) if found.is_dir() => Self::of_directory(path),
            Ok(_) if argument.ends_with(".toml") => Ok(Self::Spin { manifest: path.into(), is_built: true }),
            Ok(_) => Ok(Self::File(path.into())),
            Err(_) if is_image(argument) => Ok(Self::Image(argument.to_owned())),
            Err(error) if error.kind() == ErrorKind::NotFound && !is_path(argument) => bail!(
                anyhow!("failed to read {argument}: no such file or directory")
                    .hint(format!("to deploy an image, add its tag or registry, as in {argument}:latest"))
            ),
            Err(error) => Err(error).with_context(|| format!("failed to read {argument}")),
        }
    }

    fn of_directory(dir: &Path) -> Result<Self> {
        if project::is_site(dir)? {
            let absolute = dir.canonicalize().with_context(|| format!("failed to open {}", dir.display()))?;
            return Ok(Self::Site(absolute));
        }
        match spin::manifest_in(dir) {
            Some(manifest) => Ok(Self::Spin { manifest, is_built: false }),
            None => Project::open(dir).map(Self::Project),
        }
    }

    /// The directory of a project, site or Spin application.
    pub(in crate::commands) fn dir(&self) -> Option<&Path> {
        match self {
            Self::Image(_) | Self::File(_) => None,
            Self::Project(project) => Some(project.dir()),
            Self::Site(dir) => Some(dir),
            Self::Spin { manifest, .. } => Some(spin::directory_of(manifest)),
        }
    }

    /// The `image` parameter of the request.
    pub(in crate::commands) fn image(&self) -> Option<&str> {
        if let Self::Image(image) = self { Some(image) } else { None }
    }

    /// Builds the application if necessary, and returns the request body, which is empty for an image.
    pub(in crate::commands) async fn body(&self, selection: &Selection) -> Result<Vec<u8>> {
        let bundle = match self {
            Self::Image(_) => return Ok(Vec::new()),
            Self::File(path) => {
                let body =
                    std::fs::read(path).with_context(|| format!("failed to read {}", path.display()))?;
                if Bundle::is_archive(&body) {
                    return Ok(body);
                }
                ensure!(
                    body.starts_with(b"\0asm"),
                    "{} is not a WebAssembly module or a tar archive",
                    path.display()
                );
                files::of_module(body, selection)?
            }
            Self::Project(project) => project.bundle(selection, &BuildRuntime).await?,
            Self::Site(dir) => files::of_site(dir, selection)?,
            Self::Spin { manifest, is_built } => {
                if !is_built {
                    spin::build(manifest).await?;
                }
                files::of_spin(manifest, selection).await?
            }
        };
        Ok(bundle.into_body()?)
    }

    /// Calls `deploy` with the body, and again whenever a file changes, which cancels the call in progress. Failed
    /// builds and deployments are reported. Returns only if the source cannot be watched.
    pub(super) async fn watch(
        &self,
        selection: &Selection,
        deploy: impl AsyncFn(Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        let root = match self {
            Self::Image(_) => bail!("--watch requires a file or directory instead of an image"),
            Self::File(path) | Self::Site(path) => path.as_path(),
            Self::Project(project) => project.source_root(),
            Self::Spin { manifest, .. } => spin::directory_of(manifest),
        };
        let named = selection.files.iter().map(|path| selection.base.join(path));
        let roots: Vec<PathBuf> = named.chain([root.to_owned()]).collect();
        let mut is_repeated = false;
        loop {
            let started_at = SystemTime::now();
            let mut sources = Sources::read(&roots);
            let body = self.body(selection).await;
            let is_edited = match self {
                Self::Spin { manifest, is_built: false } => Some(spin::is_edited_since(manifest, started_at)),
                Self::Project(project) if project.writes_files() => {
                    Some(project.is_edited_since(selection, started_at))
                }
                _ => None,
            };
            if let Some(is_edited) = is_edited {
                // Repeat only once, in case the build itself writes a watched file.
                is_repeated = !is_repeated && is_edited;
                if is_repeated {
                    continue;
                }
                // The build's output can be anywhere in the directory.
                sources = Sources::read(&roots);
            }
            let attempt = async {
                if let Err(error) = async { deploy(body?).await }.await {
                    terminal::error(&error);
                    terminal::note("Waiting for changes");
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = attempt => {}
                () = sources.changed() => {}
            }
        }
    }
}

/// The manifest digest of the image that the server builds from a request body, for client-side dry runs.
pub(super) fn digest(body: Vec<u8>) -> Result<Digest> {
    Ok(AppImage::from_body(body.into())?.digest())
}

fn is_path(argument: &str) -> bool {
    argument.starts_with(['.', '/', '~'])
        || ["/", ".wasm", ".toml", ".tar", ".gz", ".tgz"].iter().any(|end| argument.ends_with(end))
}

/// Whether the argument has a tag, a digest or a registry.
fn is_image(argument: &str) -> bool {
    let is_registry =
        |first: &str| (first.contains('.') || first == "localhost") && !Path::new(first).exists();
    let has_registry = argument.split_once('/').is_some_and(|(first, _)| is_registry(first));
    !is_path(argument) && (argument.contains(':') || has_registry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_path_is_not_an_image() {
        for path in ["dist", "web/dist", "./a:b", "app.wasm", "example.com/app.wasm"] {
            assert!(Source::classify(path).is_err(), "{path}");
        }
        for image in ["shop:v1", "ghcr.io/team/shop", "localhost/shop"] {
            assert_eq!(Source::classify(image).unwrap().image(), Some(image));
        }
    }

    #[test]
    fn source_code_is_not_a_site() {
        for (other, is_site) in [("app.wasm", true), ("package.json", false), ("server.py", false)] {
            let dir = tempfile::tempdir().unwrap();
            for name in ["index.html", other] {
                std::fs::write(dir.path().join(name), "").unwrap();
            }
            assert_eq!(matches!(Source::of_directory(dir.path()), Ok(Source::Site(_))), is_site, "{other}");
        }
    }
}
