//! What `coracle deploy` deploys, according to its flags and `coracle.toml`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_apps_api::AppId;
use coracle_build::processes::{RELEASE, WEB};
use coracle_hint::WithHint as _;

use super::naming::Origin;
use super::processes::Formation;
use super::source::{Selection, Source};
use crate::cli::DeployArgs;
use crate::commands::app::change::UserChange;
use crate::commands::project_file::{self, FILE_NAME, ProjectFile};
use crate::terminal;

pub(super) struct Plan {
    pub(super) source: Source,
    pub(super) selection: Selection,
    pub(super) settings: UserChange,
    /// Whether the settings that are not specified are removed.
    pub(super) replaces: bool,
    pub(super) timeout: Duration,
    /// The path of the `coracle.toml` that applies.
    pub(super) project_file: Option<PathBuf>,
    /// The preview to deploy to, instead of the application itself.
    pub(super) preview: Option<Preview>,
    pub(super) origin: Origin,
    /// The name that the user chose.
    pub(super) name: Option<String>,
    pub(super) namespace: Option<String>,
}

pub(super) struct Preview {
    pub(super) suffix: String,
    pub(super) expires_in: Option<String>,
    pub(super) copies_secrets: bool,
}

impl Plan {
    /// Validates the settings, so that a mistake is reported before a long build.
    pub(super) fn read(arguments: &DeployArgs) -> Result<Self> {
        let (mut source, file) = locate(arguments)?;
        let language = file.as_ref().and_then(|file| file.language);
        if let (Source::Project(project), Some(language)) = (&mut source, language) {
            project.language = language;
        }
        let flags = &arguments.settings;
        let file = file.as_ref();
        let mut from_file = file.map(|file| file.settings.clone()).unwrap_or_default();
        if arguments.preview.is_some() {
            from_file.set.retain(|(setting, _)| setting.is_in_preview(arguments.copy_secrets));
        }
        let mut settings = UserChange::merge(from_file, flags.change(), &flags.unset)?;
        let mut migrations = None;
        if let Some((_, dir)) =
            settings.change.set.iter_mut().find(|(setting, _)| setting.field == "migrations")
        {
            *dir = dir.trim_start_matches("./").trim_end_matches('/').to_owned();
            migrations = Some(dir.clone());
        }
        settings.check_values()?;
        ensure!(
            source.image().is_none() || arguments.files.is_empty(),
            "--file cannot be used with an image"
        );

        let base = file.map(|file| file.dir.as_path()).or(source.dir()).unwrap_or(Path::new("."));
        let mut selection = Selection {
            base: base.to_owned(),
            files: file.iter().flat_map(|file| &file.files).chain(&arguments.files).cloned().collect(),
            migrations: Vec::new(),
            exclude: file.iter().flat_map(|file| &file.exclude).chain(&arguments.exclude).cloned().collect(),
            language,
            processes: file.map(|file| file.processes.clone()).unwrap_or_default(),
            variables: project_file::variables(&settings.change),
        };
        let migrations = migrations.into_iter().map(|dir| dir.trim_start_matches('/').to_owned());
        // A module can have the directory among its embedded files, which the server checks.
        let is_embedded = |dir: &String| {
            matches!(source, Source::File(_)) && matches!(base.join(dir).try_exists(), Ok(false))
        };
        for dir in migrations.filter(|dir| !is_embedded(dir)) {
            selection.add_migrations(dir);
        }
        Ok(Self {
            origin: Origin::of(&source)?,
            name: arguments.name.clone().or_else(|| Some(file?.name.clone())),
            namespace: arguments.namespace.clone().or_else(|| file?.namespace.clone()),
            project_file: file.map(|file| file.dir.join(FILE_NAME)),
            replaces: flags.replace,
            preview: arguments.preview.clone().map(|suffix| Preview {
                suffix,
                expires_in: arguments.expires_in.clone(),
                copies_secrets: arguments.copy_secrets,
            }),
            timeout: arguments.wait.timeout,
            source,
            selection,
            settings,
        })
    }

    pub(super) fn id(&self, default_namespace: &str) -> Result<AppId> {
        let name = self.name.as_ref().unwrap_or(&self.origin.name);
        let id = AppId::new(self.namespace.as_deref().unwrap_or(default_namespace), name);
        id.map_err(|error| {
            anyhow!("{error}").hint("set a name with --name, and a namespace with --namespace")
        })
    }

    /// Reads the start commands, which only a project has. They can change between the builds of `--watch`.
    pub(super) fn formation(&self) -> Result<Formation> {
        let processes = match &self.source {
            Source::Project(project) => project.processes(&self.selection)?,
            _ => return Ok(Formation::unknown()),
        };
        let mut formation =
            Formation::new(processes.contains(WEB), processes.contains(RELEASE), processes.workers());
        formation.database = processes.database;
        formation.has_timers = processes.has_timers;
        Ok(formation)
    }

    /// Packages the application's current migrations directory, if that setting is kept and the project has it.
    pub(super) fn keep_migrations(&mut self, dir: &str) {
        let change = &self.settings.change;
        let is_set = change.set.iter().any(|(setting, _)| setting.field == "migrations");
        let is_changed = self.replaces || is_set || change.unsets("migrations");
        let dir = dir.trim_start_matches('/');
        if !is_changed && self.selection.base.join(dir).is_dir() {
            self.selection.add_migrations(dir.to_owned());
        }
    }
}

/// Returns the source, and the `coracle.toml` that applies to it.
fn locate(arguments: &DeployArgs) -> Result<(Source, Option<ProjectFile>)> {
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
