//! Reads only the modules and static files of a locked application.
//!
//! Other fields are skipped without allocating. [`App`](super::App) validates
//! them when a container is created.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::component::{check_id, files_dir, to_file};
use super::{AppError, COMPONENTS_MAX, Content, TRIGGERS_MAX, check_count};
use crate::locked::{LockedFile, LockedSource};

/// What an image must contain for a [`Component`](super::Component).
#[derive(Debug)]
pub struct ComponentLayout {
    /// The component's name.
    pub id: String,
    /// The digest of its WebAssembly.
    pub digest: String,
    /// The absolute path of its directory in the image.
    pub files_dir: String,
    /// Its static files, by normalized path below that directory.
    pub files: BTreeMap<String, Content>,
}

impl ComponentLayout {
    /// Lists the components of a locked application that a trigger names.
    ///
    /// # Errors
    /// If a component id or file is invalid, or a trigger has an unknown type.
    pub fn list(json: &[u8]) -> Result<Vec<Self>, AppError> {
        let Outline { triggers, components } =
            serde_json::from_slice(json).map_err(|error| AppError::Malformed(error.to_string()))?;
        check_count("components", components.len(), COMPONENTS_MAX)?;
        check_count("triggers", triggers.len(), TRIGGERS_MAX)?;
        let mut used: BTreeSet<String> = BTreeSet::new();
        for Trigger { trigger_type, trigger_config } in triggers {
            if trigger_type != "http" && !super::events::TYPES.contains(&trigger_type.as_str()) {
                return Err(AppError::Trigger(trigger_type));
            }
            used.extend(trigger_config.component);
        }
        components.into_iter().filter(|component| used.remove(&component.id)).map(Self::new).collect()
    }

    fn new(Component { id, source, files }: Component) -> Result<Self, AppError> {
        let malformed = |problem: &str| AppError::Malformed(format!("component {id:?}: {problem}"));
        check_id(&id).map_err(malformed)?;
        let digest = source.digest.ok_or_else(|| malformed("the source has no digest"))?;
        let files = files.into_iter().map(|file| file.0).collect();
        Ok(Self { files_dir: files_dir(&id), id, digest, files })
    }
}

#[derive(Deserialize)]
struct Outline {
    triggers: Vec<Trigger>,
    components: Vec<Component>,
}

#[derive(Deserialize)]
struct Trigger {
    trigger_type: String,
    trigger_config: TriggerConfig,
}

#[derive(Deserialize)]
struct TriggerConfig {
    component: Option<String>,
}

#[derive(Deserialize)]
struct Component {
    id: String,
    source: LockedSource,
    #[serde(default)]
    files: Vec<File>,
}

/// Validated during parsing, so that a list of empty entries is rejected before it takes memory.
#[derive(Deserialize)]
#[serde(try_from = "LockedFile")]
struct File((String, Content));

impl TryFrom<LockedFile> for File {
    type Error = String;

    fn try_from(file: LockedFile) -> Result<Self, String> {
        to_file(file).map(Self)
    }
}
