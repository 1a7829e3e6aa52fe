//! What `coracle run` deploys, according to its flags and `coracle.toml`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_apps_api::AppId;
use coracle_hint::WithHint as _;

use super::source::{Selection, Source};
use crate::cli::RunArgs;
use crate::commands::app::change::Change;
use crate::commands::project_file::{FILE_NAME, ProjectFile};
use crate::terminal;

pub(super) struct Plan {
    pub(super) source: Source,
    pub(super) selection: Selection,
    pub(super) change: Change,
    /// Whether the settings that `change` does not specify are removed.
    pub(super) replaces: bool,
    pub(super) timeout: Duration,
    /// The path of the `coracle.toml` that applies.
    pub(super) project_file: Option<PathBuf>,
    name: String,
    namespace: Option<String>,
}

impl Plan {
    /// Validates the settings, so that a mistake is reported before a long build.
    pub(super) fn read(arguments: &RunArgs) -> Result<Self> {
        let (source, file) = locate(arguments)?;
        let flags = &arguments.settings;
        let file = file.as_ref();
        let parameters = file.map(ProjectFile::parameters).unwrap_or_default();
        let mut change = Change::merge(parameters, &flags.options(), &flags.unset)?;
        if flags.replace {
            change.unset.clear();
        }
        if let Some(dir) = &mut change.options.migrations {
            *dir = dir.trim_start_matches("./").trim_end_matches('/').to_owned();
        }
        change.options.validate().map_err(|status| anyhow!(change.reword(&status)))?;
        ensure!(
            source.image().is_none() || arguments.files.is_empty(),
            "--file cannot be used with an image"
        );

        let base = file.map(|file| file.dir.as_path()).or(source.dir()).unwrap_or(Path::new("."));
        let mut selection = Selection {
            base: base.to_owned(),
            files: file.iter().flat_map(|file| &file.files).chain(&arguments.files).cloned().collect(),
            exclude: file.iter().flat_map(|file| &file.exclude).chain(&arguments.exclude).cloned().collect(),
            entry_point: file.and_then(|file| file.entry_point.clone()),
        };
        let migrations = change.options.migrations.iter().map(|dir| dir.trim_start_matches('/').to_owned());
        // A module can have the directory among its embedded files, which the server checks.
        let is_embedded = |dir: &String| {
            matches!(source, Source::File(_)) && matches!(base.join(dir).try_exists(), Ok(false))
        };
        selection.files.extend(migrations.filter(|dir| !is_embedded(dir)));
        let name = arguments.name.clone().or_else(|| Some(file?.name.clone()));
        Ok(Self {
            name: name.map_or_else(|| source.default_name(), Ok)?,
            namespace: arguments.namespace.clone().or_else(|| file?.namespace.clone()),
            project_file: file.map(|file| file.dir.join(FILE_NAME)),
            replaces: flags.replace,
            timeout: arguments.wait.timeout,
            source,
            selection,
            change,
        })
    }

    pub(super) fn id(&self, default_namespace: &str) -> Result<AppId> {
        let id = AppId::new(self.namespace.as_deref().unwrap_or(default_namespace), &self.name);
        id.map_err(|error| {
            anyhow!("{error}").hint("set a name with --name, and a namespace with --namespace")
        })
    }

    /// Packages the application's current migrations directory, if that setting is kept and the project has it.
    pub(super) fn keep_migrations(&mut self, dir: &str) {
        let is_changed = self.replaces
            || self.change.options.migrations.is_some()
            || self.change.unset.iter().any(|name| name == "migrations");
        let dir = dir.trim_start_matches('/');
        if !is_changed && self.selection.base.join(dir).is_dir() {
            self.selection.files.push(dir.to_owned());
        }
    }
}

/// Returns the source, and the `coracle.toml` that applies to it.
fn locate(arguments: &RunArgs) -> Result<(Source, Option<ProjectFile>)> {
    let standalone = || Source::classify(&arguments.source).map(|source| (source, None));
    // Anything else is an image, or an error that `classify` reports.
    let Some(path) = Path::new(&arguments.source).canonicalize().ok().filter(|_| !arguments.no_project)
    else {
        return standalone();
    };
    let dir = path.parent().filter(|_| !path.is_dir()).unwrap_or(&path);
    let Some(file) = ProjectFile::nearest(dir)? else { return standalone() };
    let file_path = file.dir.join(FILE_NAME);
    if !file.describes(&path) {
        terminal::note(format_args!(
            "ignoring {}, whose source is not {}",
            file_path.display(),
            arguments.source
        ));
        return standalone();
    }
    terminal::note(format_args!("using {}", file_path.display()));
    let source = if path == file.dir || path == file_path {
        source_of(&file)
    } else {
        Source::classify(&arguments.source)
    };
    Ok((source?, Some(file)))
}

fn source_of(file: &ProjectFile) -> Result<Source> {
    let classify =
        |path: &Path| Source::classify(path.to_str().context("invalid project path: expected UTF-8")?);
    let Some(source) = &file.source else { return classify(&file.dir) };
    let path = file.dir.join(source);
    match Source::classify(source) {
        Ok(image @ Source::Image(_)) if !path.exists() => Ok(image),
        _ => classify(&path).with_context(|| format!("{FILE_NAME}: invalid source {source:?}")),
    }
}
