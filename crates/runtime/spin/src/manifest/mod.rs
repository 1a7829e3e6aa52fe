//! `spin.toml`. [`Manifest::parse`] lists what each component consists of, the caller builds and reads those
//! files, and [`Manifest::lock`] turns their digests into a locked application.

mod schema;

use std::collections::BTreeMap;

use coracle_hint::Hints;
use serde_json::{Map, Value, json};

use crate::app::{App, AppError};
use crate::locked::{
    LockedApp, LockedComponent, LockedFile, LockedSource, LockedTrigger, Permissions, Variable,
};
use schema::{Application, ComponentTable, Document, TriggerTable, VariableTable};
pub use schema::{Build, Mount, Source};

/// The usual name of a manifest.
pub const FILE_NAME: &str = "spin.toml";

/// A manifest is invalid or unsupported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// It is not TOML, or does not have the expected structure.
    #[error("invalid Spin manifest: {0}")]
    Malformed(String),
    /// It is not a version 2 manifest.
    #[error("unsupported Spin manifest version: expected spin_manifest_version = 2")]
    Version(#[source] Hints),
    /// The application that it describes cannot run.
    #[error(transparent)]
    App(#[from] AppError),
}

/// A valid manifest.
#[derive(Debug, Clone)]
pub struct Manifest {
    /// The application's name.
    pub name: String,
    /// The inputs of each component, in the order of the file. Inline components come last.
    pub components: Vec<Inputs>,
    /// The application without digests and files.
    locked: LockedApp,
}

/// What a component is made from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inputs {
    /// The component's id.
    pub id: String,
    /// Its WebAssembly.
    pub source: Source,
    /// Its static files.
    pub files: Vec<Mount>,
    /// Glob patterns of files to omit, relative to the manifest's directory.
    pub exclude_files: Vec<String>,
    /// How to build `source`.
    pub build: Option<Build>,
}

/// The digests of a component's inputs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Digests {
    /// The digest of its WebAssembly.
    pub source: String,
    /// The digest of each static file, by its path in the guest.
    pub files: BTreeMap<String, String>,
}

impl Manifest {
    /// Parses a manifest, and checks that Coracle can run the application.
    ///
    /// # Errors
    /// See [`ManifestError`].
    pub fn parse(text: &str) -> Result<Self, ManifestError> {
        let malformed = |error: toml::de::Error| ManifestError::Malformed(error.to_string());
        let table: toml::Table = toml::from_str(text).map_err(malformed)?;
        if table.get("spin_manifest_version").and_then(toml::Value::as_integer) != Some(2) {
            return Err(ManifestError::Version("run `spin doctor` to upgrade a version 1 manifest".into()));
        }
        let document: Document = toml::from_str(text).map_err(malformed)?;
        let mut manifest = Self {
            name: document.application.name.clone(),
            components: Vec::new(),
            locked: LockedApp { metadata: to_metadata(document.application), ..LockedApp::default() },
        };
        for (name, table) in document.variables {
            let variable = to_variable(&name, table)?;
            manifest.locked.variables.insert(name, variable);
        }
        for (id, table) in document.component {
            manifest.add_component(id, table)?;
        }
        for (kind, tables) in document.trigger {
            for (index, table) in tables.into_iter().enumerate() {
                manifest.add_trigger(&kind, index + 1, table)?;
            }
        }
        // Validate with placeholders, so that problems are reported before anything is built.
        let placeholders: BTreeMap<String, Digests> =
            manifest.components.iter().map(|inputs| (inputs.id.clone(), Digests::default())).collect();
        App::from_locked(manifest.lock(&placeholders))?;
        Ok(manifest)
    }

    /// Returns the locked application, given the digests of each component by id. [`App::from_locked`] rejects
    /// the result if a component is missing or a file's path is invalid.
    #[must_use]
    pub fn lock(&self, digests: &BTreeMap<String, Digests>) -> LockedApp {
        let mut locked = self.locked.clone();
        for component in &mut locked.components {
            let Some(digests) = digests.get(&component.id) else { continue };
            component.source.digest = Some(digests.source.clone());
            for (path, digest) in &digests.files {
                component.files.push(LockedFile {
                    path: path.clone(),
                    digest: Some(digest.clone()),
                    inline: None,
                });
            }
        }
        locked
    }

    /// Adds the `number`th trigger of its type, and its component if that is defined inline.
    fn add_trigger(&mut self, kind: &str, number: usize, table: TriggerTable) -> Result<(), ManifestError> {
        let TriggerTable { id, component, dependencies, mut config } = table;
        let id = id.unwrap_or_else(|| format!("{kind}-trigger{number}"));
        let component = match component {
            None => None,
            Some(toml::Value::String(component)) => Some(component),
            Some(inline) => {
                let component = format!("{id}-component");
                self.add_component(component.clone(), inline)?;
                Some(component)
            }
        };
        if let Some(component) = component {
            config.insert("component".to_owned(), Value::String(component));
        }
        self.locked.triggers.push(LockedTrigger {
            id,
            trigger_type: kind.to_owned(),
            trigger_config: Value::Object(config),
            trigger_dependencies: dependencies,
        });
        Ok(())
    }

    fn add_component(&mut self, id: String, table: toml::Value) -> Result<(), ManifestError> {
        let table = table.try_into::<ComponentTable>().map_err(|error| {
            ManifestError::Malformed(format!("component {id:?}: {}", error.to_string().trim_end()))
        })?;
        self.locked.components.push(LockedComponent {
            id: id.clone(),
            metadata: Permissions {
                allowed_outbound_hosts: table.allowed_outbound_hosts,
                allowed_http_hosts: table.allowed_http_hosts,
                key_value_stores: table.key_value_stores,
                databases: table.sqlite_databases,
            },
            source: LockedSource { content_type: "application/wasm".to_owned(), digest: None },
            env: table.environment,
            config: table.variables,
            dependencies: table.dependencies,
            ..LockedComponent::default()
        });
        self.components.push(Inputs {
            id,
            source: table.source,
            files: table.files,
            exclude_files: table.exclude_files,
            build: table.build,
        });
        Ok(())
    }
}

fn to_metadata(application: Application) -> Map<String, Value> {
    let fields = [
        ("name", Value::String(application.name)),
        ("version", Value::String(application.version)),
        ("description", Value::String(application.description)),
        ("authors", json!(application.authors)),
        ("triggers", Value::Object(application.trigger)),
    ];
    fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

fn to_variable(name: &str, table: VariableTable) -> Result<Variable, ManifestError> {
    if table.required == table.default.is_some() {
        let problem = format!("variable {name:?}: expected either required = true or a default");
        return Err(ManifestError::Malformed(problem));
    }
    Ok(Variable { default: table.default, secret: table.secret })
}

#[cfg(test)]
mod tests;
