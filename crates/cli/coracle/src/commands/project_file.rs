//! Finds and parses `coracle.toml`. `docs/reference/coracle-toml.md` describes the format and the search.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_apps_api::AppId;
use coracle_apps_types::settings::{self, Change, Setting, Shape};
use coracle_build::Language;
use serde::Deserialize;
use toml::{Spanned, Value};

pub(super) const FILE_NAME: &str = "coracle.toml";
/// The directories that site generators write to.
pub(super) const OUTPUT_DIRS: [&str; 4] = ["dist", "build", "out", "_site"];

/// The contents of a `coracle.toml`.
#[derive(Debug, Default)]
pub(super) struct ProjectFile {
    /// The file's directory, which its paths are relative to.
    pub(super) dir: PathBuf,
    pub(super) name: String,
    pub(super) namespace: Option<String>,
    pub(super) source: Option<String>,
    pub(super) language: Option<Language>,
    /// Start commands by process type.
    pub(super) processes: BTreeMap<String, String>,
    pub(super) files: Vec<String>,
    pub(super) exclude: Vec<String>,
    /// The other keys. A list replaces the application's, and a table is merged by name.
    pub(super) settings: Change,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Schedule {
    cron: String,
    path: Option<String>,
    #[serde(default)]
    public: bool,
}

impl ProjectFile {
    /// Reads the file in `dir`, an absolute path, or in its closest parent that has one. The search ends at the root of
    /// a Git repository, and before a directory with another owner, such as `/tmp`.
    pub(super) fn nearest(dir: &Path) -> Result<Option<Self>> {
        let owner = |dir: &Path| dir.metadata().map(|metadata| metadata.uid()).ok();
        for parent in dir.ancestors().take_while(|parent| owner(parent) == owner(dir)) {
            let path = parent.join(FILE_NAME);
            let context = || format!("failed to read {}", path.display());
            if path.try_exists().with_context(context)? {
                let text = coracle_util::text::read(&path).with_context(context)?;
                return Self::parse(parent, &text).map(Some).with_context(context);
            }
            if parent.join(".git").exists() {
                break;
            }
        }
        Ok(None)
    }

    fn parse(dir: &Path, text: &str) -> Result<Self> {
        let entries: BTreeMap<Spanned<String>, Value> =
            toml::from_str(text).map_err(|error| anyhow!("{}", error.to_string().trim_end()))?;
        let mut file = Self { dir: dir.to_owned(), ..Self::default() };
        for (key, value) in entries {
            let line = text.bytes().take(key.span().start).filter(|byte| *byte == b'\n').count() + 1;
            file.add(key.get_ref(), &value).with_context(|| format!("line {line}"))?;
        }
        ensure!(!file.name.is_empty(), "missing key `name`");
        AppId::new(file.namespace.as_deref().unwrap_or("default"), &file.name)?;
        Ok(file)
    }

    fn add(&mut self, key: &str, value: &Value) -> Result<()> {
        let context = || format!("invalid {key}");
        match key {
            "name" => self.name = scalar(value).with_context(context)?,
            "namespace" => self.namespace = Some(scalar(value).with_context(context)?),
            "source" => self.source = Some(scalar(value).with_context(context)?),
            "language" => {
                let language =
                    Language::deserialize(value.clone()).map_err(|error| anyhow!("{}", error.message()));
                self.language = Some(language.with_context(context)?);
            }
            "processes" => self.processes = table(value).with_context(context)?,
            "files" => self.files = list(value, scalar).with_context(context)?,
            "exclude" => self.exclude = list(value, scalar).with_context(context)?,
            _ => {
                let setting = setting_with_key(key)?;
                let texts = texts(setting, value).with_context(context)?;
                if value.is_array() {
                    self.settings.unset.push((setting, None));
                }
                self.settings.set.extend(texts.into_iter().map(|text| (setting, text)));
            }
        }
        Ok(())
    }

    /// Whether `source`, a canonical path, is this application's code. Other contents of the project, such as its
    /// documentation or a nested project, must not replace the application.
    pub(super) fn describes(&self, source: &Path) -> bool {
        let Ok(relative) = source.strip_prefix(&self.dir) else { return false };
        if relative == Path::new("") || relative == Path::new(FILE_NAME) {
            return true;
        }
        if let Some(own) = &self.source {
            return self.dir.join(own).canonicalize().is_ok_and(|own| own == source);
        }
        let is_module = relative.extension().is_some_and(|extension| extension == "wasm");
        relative == Path::new("spin.toml")
            || OUTPUT_DIRS.iter().any(|dir| relative.starts_with(dir))
            || (is_module && (relative.parent() == Some(Path::new("")) || relative.starts_with("target")))
    }

    /// The directory of SQL migration files.
    pub(super) fn migrations(&self) -> Option<&str> {
        let (_, dir) = self.settings.set.iter().find(|(setting, _)| setting.field == "migrations")?;
        Some(dir)
    }
}

/// The variables that a change sets.
pub(super) fn variables(change: &Change) -> BTreeMap<String, String> {
    let pairs = change.set.iter().filter(|(setting, _)| setting.field == "env");
    let pairs = pairs.filter_map(|(_, text)| text.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn setting_with_key(key: &str) -> Result<&'static Setting> {
    match settings::find(key) {
        Some(setting) if setting.key() == key => Ok(setting),
        Some(setting) => bail!("unknown key `{key}`: expected `{}`", setting.key()),
        None => bail!("unknown key `{key}`"),
    }
}

/// Converts the value of a key to the values of the setting's flag.
fn texts(setting: &Setting, value: &Value) -> Result<Vec<String>> {
    match setting.shape {
        Shape::Text | Shape::Number(_) | Shape::Boolean | Shape::Choice(_) => Ok(vec![scalar(value)?]),
        Shape::List | Shape::Arguments => list(value, scalar),
        Shape::Schedules => list(value, schedule),
        Shape::Map => {
            let mut pairs = Vec::new();
            for (name, text) in table(value)? {
                ensure!(!name.contains('='), "expected a name without `=` instead of {name:?}");
                pairs.push(format!("{name}={text}"));
            }
            Ok(pairs)
        }
    }
}

/// Text needs no quotes if it is an integer or a Boolean. Floats would change, as `1.10` does.
fn scalar(value: &Value) -> Result<String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Boolean(flag) => Ok(flag.to_string()),
        _ => bail!("expected a string in quotes"),
    }
}

fn list(value: &Value, item: fn(&Value) -> Result<String>) -> Result<Vec<String>> {
    value.as_array().context("expected a list")?.iter().map(item).collect()
}

fn table(value: &Value) -> Result<BTreeMap<String, String>> {
    let entry =
        |(name, value): (&String, &Value)| Ok((name.clone(), scalar(value).with_context(|| name.clone())?));
    value.as_table().context("expected a table")?.iter().map(entry).collect()
}

fn schedule(value: &Value) -> Result<String> {
    let schedule = Schedule::deserialize(value.clone()).map_err(|error| anyhow!("{}", error.message()))?;
    let Schedule { cron, path, public } = schedule;
    Ok(coracle_apps_types::Schedule { cron, path, public }.to_string())
}

#[cfg(test)]
mod tests {
    use coracle_apps_types::AppSpec;
    use coracle_apps_types::validation::validate;

    use super::*;

    const REFERENCE: &str = include_str!("../../../../../docs/reference/coracle-toml.md");

    fn parse(text: &str) -> Result<ProjectFile> {
        ProjectFile::parse(Path::new("/project"), text)
    }

    #[test]
    fn reference_has_a_valid_example_and_every_key() {
        let example = REFERENCE.split_once("```toml\n").unwrap().1.split_once("```").unwrap().0;
        validate(&parse(example).unwrap().settings.apply(&AppSpec::default()).unwrap()).unwrap();
        for setting in settings::ALL {
            assert!(REFERENCE.contains(&format!("| `{}` |", setting.key())), "{}", setting.key());
        }
    }

    #[test]
    fn every_setting_has_a_key() {
        for setting in settings::ALL {
            let (value, text, replaces) = match setting.shape {
                Shape::Text | Shape::Number(_) | Shape::Choice(_) => ("1", "1", false),
                Shape::Boolean => ("true", "true", false),
                Shape::Map => ("{a = 1}", "a=1", false),
                Shape::List | Shape::Arguments => ("['a']", "a", true),
                Shape::Schedules => ("[{cron = '@daily'}]", "@daily", true),
            };
            let change = parse(&format!("name = 'a'\n{} = {value}", setting.key())).unwrap().settings;
            assert_eq!(change.set, [(setting, text.to_owned())]);
            assert_eq!(change.unsets(setting.field), replaces, "{}", setting.key());
        }
    }

    #[test]
    fn errors_name_the_line_and_the_key() {
        for (text, expected) in [
            ("host = 'a.test'", "line 2: unknown key `host`: expected `hosts`"),
            ("hosts = 'a.test'", "line 2: invalid hosts: expected a list"),
            ("[env]\nA = 1.10", "line 2: invalid env: A: expected a string in quotes"),
            ("[[schedules]]\npath = '/'", "line 2: invalid schedules: missing field `cron`"),
        ] {
            assert_eq!(format!("{:#}", parse(&format!("name = 'a'\n{text}")).unwrap_err()), expected);
        }
    }

    #[test]
    fn applies_only_to_the_project_and_its_build_output() {
        let file = parse("name = 'a'").unwrap();
        for source in ["", "dist", "app.wasm", "target/release/a.wasm", "spin.toml"] {
            assert!(file.describes(&file.dir.join(source)), "{source}");
        }
        for source in ["docs", "worker/app.wasm", "worker/dist", "/other/app.wasm"] {
            assert!(!file.describes(&file.dir.join(source)), "{source}");
        }
    }
}
