//! Image rules: what runs in place of a Linux image in a test cluster.
//!
//! Rules come from a file at cluster startup; they cannot be added or changed through the API. The kubelet
//! applies the first [`Rule`] that matches a container.
//!
//! | module | part |
//! |---|---|
//! | `file` | the file format and its validation |
//! | `pattern` | image name patterns |
//! | [`host_command`] | the `hostCommand` action |
//! | [`report`] | the record of simulated containers |

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod file;
pub mod host_command;
mod pattern;
pub mod report;

use std::fmt;
use std::sync::Arc;

use serde::Deserialize;

pub use file::{BUILTIN, LoadError, RuleError};
pub use host_command::HostCommand;
pub use pattern::InvalidPattern;
use pattern::{ImageName, Pattern};

/// The guide that error messages refer to.
pub const GUIDE: coracle_hint::DocPage = coracle_hint::DocPage("guides/ci/image-rules");

/// An ordered list of rules; empty by default. Cheap to clone.
#[derive(Clone, Default)]
pub struct ImageRules {
    rules: Arc<[Arc<Rule>]>,
    is_webassembly: Option<ImagePredicate>,
}

/// A test on an image name.
type ImagePredicate = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// Maps containers to an action.
#[derive(Debug)]
pub struct Rule {
    /// Its position in [`ImageRules`].
    pub index: usize,
    /// The namespaces that it applies to; empty for all.
    pub namespaces: Vec<String>,
    /// What runs in place of the image.
    pub action: Action,
    /// The position of its entry in the file, counted from 1. One entry can name several built-in rules.
    number: usize,
    images: Vec<Pattern>,
    except: Vec<Pattern>,
}

/// What runs in place of an image.
#[derive(Debug)]
pub enum Action {
    /// Another image.
    Substitute(Substitute),
    /// Nothing; the container only appears to run.
    Simulate(Simulate),
    /// An executable of the host, without a sandbox.
    HostCommand(Box<HostCommand>),
}

/// Runs a WebAssembly image with the container's command, arguments, environment and volumes.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Substitute {
    /// The image to run. Rules do not apply to it again.
    pub image: String,
}

/// Reports the container as running, or as completed if it runs once, without executing anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Simulate {
    /// Skips admission and conversion webhooks that only such containers serve.
    pub skip_webhooks: bool,
    /// Reports APIServices that only such containers serve as available, and omits them from discovery.
    #[serde(rename = "skipAPIServices")]
    pub skip_api_services: bool,
    /// Keeps the container from starting while a ConfigMap or Secret that it requires is missing.
    pub check_references: bool,
    /// Keeps the container from starting if any other volume cannot be mounted.
    pub check_volumes: bool,
    /// Keeps the container from starting if a probe or hook needs a port name that it does not declare.
    pub check_ports: bool,
    /// Keeps the container from starting if its memory limit is too low for any Linux container.
    pub check_limits: bool,
    /// Keeps the container from starting if its image name is invalid.
    pub check_image_name: bool,
    /// Keeps the container from starting if it has both `runAsUser: 0` and `runAsNonRoot`.
    pub check_user: bool,
}

impl Default for Simulate {
    /// Checks everything and skips nothing.
    fn default() -> Self {
        Self {
            skip_webhooks: false,
            skip_api_services: false,
            check_references: true,
            check_volumes: true,
            check_ports: true,
            check_limits: true,
            check_image_name: true,
            check_user: true,
        }
    }
}

impl ImageRules {
    /// Exempts images for which `is_webassembly` holds from patterns with a wildcard in the repository, so that a
    /// catch-all rule does not replace the module under test.
    #[must_use]
    pub fn sparing(self, is_webassembly: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self { is_webassembly: Some(Arc::new(is_webassembly)), ..self }
    }

    /// The first rule that matches a container's image in a namespace.
    #[must_use]
    pub fn find(&self, namespace: &str, image: &str) -> Option<&Arc<Rule>> {
        if self.is_empty() {
            return None;
        }
        let name = ImageName::parse(image);
        let is_spared = self.is_webassembly.as_ref().is_some_and(|test| test(image));
        self.rules.iter().find(|rule| {
            let mut eligible = rule.images.iter().filter(|pattern| !is_spared || pattern.names_repository());
            rule.allows_namespace(namespace)
                && eligible.any(|pattern| pattern.matches(&name))
                && !rule.except.iter().any(|pattern| pattern.matches(&name))
        })
    }

    /// The rule with this [`Rule::index`].
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&Rule> {
        self.rules.get(index).map(Arc::as_ref)
    }

    /// All rules, in order.
    pub fn iter(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter().map(Arc::as_ref)
    }

    /// Whether there are no rules.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Whether any rule simulates containers.
    #[must_use]
    pub fn has_simulations(&self) -> bool {
        self.iter().any(|rule| rule.simulation().is_some())
    }

    /// Whether any rule runs a host command.
    #[must_use]
    pub fn has_host_commands(&self) -> bool {
        self.iter().any(|rule| matches!(rule.action, Action::HostCommand(_)))
    }
}

impl fmt::Debug for ImageRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl Rule {
    /// Whether the rule applies to pods of a namespace.
    #[must_use]
    pub fn allows_namespace(&self, namespace: &str) -> bool {
        self.namespaces.is_empty() || self.namespaces.iter().any(|allowed| allowed == namespace)
    }

    /// Whether the rule applies to an image in the namespaces that it allows.
    #[must_use]
    pub fn matches_image(&self, image: &str) -> bool {
        let name = ImageName::parse(image);
        self.images.iter().any(|pattern| pattern.matches(&name))
            && !self.except.iter().any(|pattern| pattern.matches(&name))
    }

    /// The rule's options if it simulates containers.
    #[must_use]
    pub fn simulation(&self) -> Option<Simulate> {
        match self.action {
            Action::Simulate(options) => Some(options),
            _ => None,
        }
    }

    /// A sentence for users on what the rule does to an image.
    #[must_use]
    pub fn describe(&self, image: &str) -> String {
        let effect = match &self.action {
            Action::Substitute(substitute) => format!("is replaced with {:?}", substitute.image),
            Action::Simulate(_) => "is simulated and does not run".to_owned(),
            Action::HostCommand(command) => format!("is replaced with the host command {command}"),
        };
        format!("Image {image:?} {effect} (image rule {})", self.number)
    }
}
