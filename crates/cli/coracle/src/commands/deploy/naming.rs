//! Selects the application for a source if neither `--name` nor `coracle.toml` does. The name comes from the project,
//! and is never that of another project's application.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_api::names::LABEL_BYTES_MAX;
use coracle_apps_api::{AppId, Application};
use coracle_apps_types::names;
use coracle_build::spin;
use coracle_hint::WithHint as _;
use coracle_images::Reference;

use super::identity::{COMMON_NAMES, Identity};
use super::source::Source;
use crate::commands::app::client::{AppClient, list_apps};
use crate::commands::connection::status_of;
use crate::commands::project_file::OUTPUT_DIRS;
use crate::terminal;

/// Like [`OUTPUT_DIRS`], these do not name a project. But they often hold only the assets of a server, so `coracle.toml`
/// does not apply to them.
const ASSET_DIRS: [&str; 2] = ["public", "www"];

/// The project that a source belongs to.
pub(super) struct Origin {
    /// The name of a new application.
    pub(super) name: String,
    /// The name of the source itself. It differs for an output directory, such as `dist`.
    source_name: String,
    identity: Identity,
}

impl Origin {
    pub(super) fn of(source: &Source) -> Result<Self> {
        let absolute =
            |path: &Path| path.canonicalize().with_context(|| format!("failed to open {}", path.display()));
        Ok(match source {
            Source::Image(image) => {
                let repository =
                    image.parse().map_or_else(|_| image.clone(), |image: Reference| image.repository());
                Self::named(image, Identity::of_image(&repository))
            }
            Source::File(path) => {
                let dir = absolute(&path.with_file_name("."))?;
                // Cargo writes a module to `target/TRIPLE/PROFILE`.
                let target = dir.ancestors().take(3).find(|dir| dir.ends_with("target"));
                let project = project_of(target.and_then(Path::parent).unwrap_or(&dir));
                let file = path.file_name().unwrap_or_default().to_string_lossy();
                Self::named(&file, Identity::of_project(project, &file))
            }
            Source::Spin { manifest, .. } => {
                let name = spin::read(manifest)?.name;
                Self::named(&name, Identity::of_project(&absolute(spin::directory_of(manifest))?, &name))
            }
            Source::Project(project) => Self::of_directory(project.dir()),
            Source::Site(dir) => Self::of_directory(dir),
        })
    }

    /// Returns the project's application in the namespace of `client`, whose name is [`Self::name`]. Also returns its
    /// description, if that has been read.
    pub(super) async fn select(&self, client: &AppClient) -> Result<(AppId, Option<Application>)> {
        let namespace = client.id.namespace();
        let mut candidates = vec![self.source_name.as_str(), self.name.as_str()];
        candidates.dedup();

        let mut taken = None;
        for name in candidates {
            let Ok(id) = AppId::new(namespace, name) else { continue };
            let candidate = AppClient { connection: client.connection.clone(), id };
            let Some(app) = unless_forbidden(candidate.find().await)? else { continue };
            if self.may_update(&app) {
                return Ok((candidate.id, Some(app)));
            }
            // An application of unknown origin that is named after the source may be this project's.
            if name == self.name || app.project.is_none() {
                taken.get_or_insert(app);
            }
        }

        // Another checkout may be in a directory with another name.
        let mut own = unless_forbidden(list_apps(&client.connection, namespace).await)?;
        own.retain(|app| self.is_default_app(app));
        match (&own[..], taken) {
            ([app], _) => {
                terminal::note(format_args!("this project is deployed as {}", app.name));
                Ok((AppId::new(namespace, &app.name)?, None))
            }
            ([first, second, ..], _) => bail!(
                anyhow!("this project is deployed as both {} and {}", first.name, second.name)
                    .hint("select an application with --name, or in coracle.toml")
            ),
            ([], Some(app)) => Err(name_taken(&app)),
            ([], None) => Ok((client.id.clone(), None)),
        }
    }

    /// Fails unless the project may update an application without naming it.
    pub(super) fn check(&self, app: &Application) -> Result<()> {
        if self.may_update(app) { Ok(()) } else { Err(name_taken(app)) }
    }

    /// The `project` of an application with this name after the project is deployed to it.
    pub(super) fn record(&self, name: &str, current: Option<&Application>) -> String {
        let is_default = [&self.name, &self.source_name].iter().any(|own| *own == name)
            || current.is_some_and(|app| self.is_default_app(app));
        let identity = self.identity.clone();
        if is_default { identity.with_default_name() } else { identity }.to_string()
    }

    fn may_update(&self, app: &Application) -> bool {
        if let Some(project) = &app.project {
            return self.identity.is_same(&Identity::parse(project));
        }
        // Setting secrets before the first deployment creates an application without code.
        let is_common =
            OUTPUT_DIRS.iter().chain(&ASSET_DIRS).chain(&COMMON_NAMES).any(|name| to_name(name) == app.name);
        app.image.is_empty() || (app.name == self.source_name && !is_common)
    }

    fn is_default_app(&self, app: &Application) -> bool {
        let recorded = Identity::parse(app.project.as_deref().unwrap_or_default());
        let is_preview = names::original_of(&app.name).is_some();
        recorded.has_default_name() && self.identity.is_same(&recorded) && !is_preview
    }

    fn named(source: &str, identity: Identity) -> Self {
        Self { name: to_name(source), source_name: to_name(source), identity }
    }

    fn of_directory(dir: &Path) -> Self {
        let project = project_of(dir);
        let output = dir.strip_prefix(project).unwrap_or(dir);
        Self {
            name: to_name(&project.to_string_lossy()),
            source_name: to_name(&dir.to_string_lossy()),
            identity: Identity::of_project(project, &output.to_string_lossy()),
        }
    }
}

/// The directory itself, or the project whose output it holds.
fn project_of(dir: &Path) -> &Path {
    let is_output = |dir: &Path| {
        OUTPUT_DIRS.iter().chain(&ASSET_DIRS).any(|name| dir.ends_with(name))
            && !dir.join(".git").exists()
            && dir.parent().and_then(Path::file_name).is_some()
    };
    dir.ancestors().find(|dir| !is_output(dir)).unwrap_or(dir)
}

/// A user who is limited to one application cannot read others, and cannot replace them either.
fn unless_forbidden<T: Default>(result: Result<T>) -> Result<T> {
    match result {
        Err(error) if status_of(&error).is_some_and(|status| status.code == 403) => Ok(T::default()),
        result => result,
    }
}

fn name_taken(app: &Application) -> anyhow::Error {
    let name = &app.name;
    let relation = if app.project.is_some() { "belongs" } else { "exists, and may belong" };
    anyhow!("the application {name} {relation} to another project").hint(format!(
        "if it is this project's application, pass --name {name}; otherwise, choose another name with --name"
    ))
}

/// The last part of a path or of an image's name, without its extension, tag or digest, as a DNS label.
fn to_name(source: &str) -> String {
    let last = source.rsplit('/').next().unwrap_or_default().trim_start_matches('.');
    let stem = last.split(['.', ':', '@']).next().unwrap_or_default();
    let letter = |character: char| {
        if character.is_ascii_alphanumeric() { character.to_ascii_lowercase() } else { '-' }
    };
    let name: String = stem.chars().map(letter).take(LABEL_BYTES_MAX).collect();
    // Consecutive dashes are reserved for previews.
    name.split('-').filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_name_from_file_or_image() {
        for (source, name) in [
            ("target/wasm32-wasip2/release/My_App.wasm", "my-app"),
            ("registry.example:5000/team/shop:v1.2", "shop"),
            ("shop@sha256:abc", "shop"),
        ] {
            assert_eq!(to_name(source), name);
        }
    }

    #[test]
    fn output_directory_is_named_after_its_project() {
        for (dir, name) in [
            ("/a/shop/dist", "shop"),
            ("/a/shop/build/public", "shop"),
            ("/build/shop", "shop"),
            ("/dist", "dist"),
        ] {
            assert_eq!(Origin::of_directory(Path::new(dir)).name, name, "{dir}");
        }
    }

    #[test]
    fn application_of_unknown_origin_is_updated_only_under_a_distinctive_name() {
        for (dir, name, expected) in [
            ("/a/shop", "shop", true),
            ("/a/app", "app", false),
            ("/a/shop/dist", "dist", false),
            ("/a/shop/dist", "shop", false),
        ] {
            let app =
                Application { name: name.to_owned(), image: "image".to_owned(), ..Application::default() };
            assert_eq!(Origin::of_directory(Path::new(dir)).may_update(&app), expected, "{dir} {name}");
        }
    }
}
