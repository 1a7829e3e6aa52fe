//! The subjects of `subjects.yaml`: objects, options that change them, and steps.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::Deserialize;
use serde_json::Value;

use super::kubelet::Transition;
use crate::scene::merge;

/// The lengths of the long names that the file uses.
const NAME_LENGTHS: [usize; 4] = [52, 61, 63, 250];

/// The subjects that have objects, with what they include.
pub static SUBJECTS: LazyLock<BTreeMap<String, Subject>> = LazyLock::new(load);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Subject {
    /// Other subjects whose options and steps also apply.
    include: Vec<String>,
    /// The kinds that are compared, with owners before their dependents.
    pub kinds: Vec<String>,
    pub nodes: BTreeMap<String, Value>,
    /// The last one is the main object.
    objects: Vec<Value>,
    /// Additions to the main object. One that has a `kind` is another object, which is created first.
    pub options: BTreeMap<String, Value>,
    pub steps: BTreeMap<String, Vec<Action>>,
    /// Steps after which no other follows.
    pub endings: BTreeMap<String, Vec<Action>>,
}

/// A `target` is `KIND/NAME`, and the default is the main object.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "do", rename_all = "camelCase", deny_unknown_fields)]
pub enum Action {
    Create {
        object: Value,
    },
    /// Sends a merge patch.
    Patch {
        target: Option<String>,
        with: Value,
    },
    PatchStatus {
        with: Value,
    },
    Delete {
        target: Option<String>,
        policy: Option<String>,
    },
    /// Waits for the objects to settle, without comparing them.
    Settle,
    /// Creates the main object again.
    Recreate,
    /// Acts on one of the pods that are neither finished nor deleted.
    Pod {
        index: usize,
        action: PodAction,
    },
    /// Lets the deleted pods exit.
    StopPods {
        code: i32,
    },
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PodAction {
    Delete,
    Evict,
    Patch(Value),
    Report(Transition),
}

impl Subject {
    /// Returns the objects with the options applied. `None` if an option is unknown.
    pub fn objects(&self, options: &[String]) -> Option<Vec<Value>> {
        let mut objects = self.objects.clone();
        for option in options {
            let additions = self.options.get(option)?;
            if additions["kind"].is_string() {
                objects.insert(0, additions.clone());
            } else {
                merge(objects.last_mut()?, additions);
            }
        }
        Some(objects)
    }
}

#[expect(clippy::expect_used, reason = "the file is a constant")]
fn load() -> BTreeMap<String, Subject> {
    let mut source = include_str!("subjects.yaml").to_owned();
    for length in NAME_LENGTHS {
        source = source.replace(&format!("NAME{length}"), &"x".repeat(length));
    }
    // Decoding YAML directly would drop the nulls in patches.
    let document = coracle_json::yaml::parse(&source).expect("invalid YAML");
    let all: BTreeMap<String, Subject> = serde_json::from_value(document).expect("invalid subjects");

    let mut subjects = all.clone();
    subjects.retain(|_, subject| !subject.objects.is_empty());
    for subject in subjects.values_mut() {
        for name in &subject.include {
            subject.options.extend(all[name].options.clone());
            subject.steps.extend(all[name].steps.clone());
            subject.endings.extend(all[name].endings.clone());
        }
    }
    subjects
}
