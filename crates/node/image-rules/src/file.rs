//! The rules file: YAML with a list of `rules`. Unknown fields and incomplete rules are errors.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Deserializer};

use crate::host_command::HostCommandError;
use crate::pattern::{InvalidPattern, Pattern};
use crate::{Action, HostCommand, ImageRules, Rule, Simulate, Substitute};

/// The file name that stands for a file with only the built-in rules.
pub const BUILTIN: &str = "builtin";

/// A rules file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("failed to load image rules from {}: {cause}", path.display())]
pub struct LoadError {
    path: PathBuf,
    #[source]
    cause: Box<FileError>,
}

#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("{}", .0.without_snippet().render_with_formatter(&serde_saphyr::UserMessageFormatter))]
    Syntax(Box<serde_saphyr::Error>),
    #[error("rule {0}: {1}")]
    Rule(usize, #[source] RuleError),
}

/// An invalid entry of a rules file.
#[derive(Debug, thiserror::Error)]
pub enum RuleError {
    /// It has no action, or several.
    #[error("expected exactly one of substitute, simulate, hostCommand and builtin")]
    Action,
    /// It has no patterns.
    #[error("images must list at least one pattern")]
    NoImages,
    /// It has patterns, although the built-in rules bring theirs.
    #[error("images cannot be combined with builtin")]
    BuiltinImages,
    /// A host command is not restricted to namespaces.
    #[error("a hostCommand rule must list the namespaces that may use it")]
    NoNamespaces,
    /// A namespace is not a name. Wildcards are not supported.
    #[error("invalid namespace {0:?}: expected the name of a namespace")]
    Namespace(String),
    /// The substitute is not a single image.
    #[error("invalid substitute image {0:?}: expected an image name")]
    Substitute(String),
    /// A pattern is malformed.
    #[error(transparent)]
    Pattern(#[from] InvalidPattern),
    /// The host command is invalid.
    #[error(transparent)]
    HostCommand(#[from] HostCommandError),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    rules: Vec<Entry>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Entry {
    images: Vec<String>,
    except: Vec<String>,
    namespaces: Vec<String>,
    builtin: Vec<Builtin>,
    substitute: Option<Substitute>,
    #[serde(deserialize_with = "present")]
    simulate: Option<Simulate>,
    host_command: Option<HostCommand>,
}

/// Reads a `simulate:` without a value as one with the default options.
fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Simulate>, D::Error> {
    Ok(Some(Option::<Simulate>::deserialize(from)?.unwrap_or_default()))
}

/// A substitution that ships with Coracle.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Builtin {
    Busybox,
    Pause,
    Nginx,
    Curl,
}

impl Builtin {
    /// Its patterns, which cover common mirrors, and its action.
    fn rule(self) -> (Vec<String>, Action) {
        let (images, sample): (&[&str], _) = match self {
            Self::Busybox => (&["busybox", "*/busybox"], "toolbox"),
            Self::Pause => (&["*/pause"], "pause"),
            // Other images named nginx, such as Bitnami's, have other ports and paths.
            Self::Nginx => (&["nginx", "*/library/nginx", "*/e2e-test-images/nginx"], "nginx"),
            Self::Curl => (&["curlimages/curl", "*/curlimages/curl", "quay.io/curl/curl"], "curl"),
        };
        let image = format!("coracle.local/samples/{sample}:latest");
        (images.iter().map(|&pattern| pattern.to_owned()).collect(), Action::Substitute(Substitute { image }))
    }
}

impl ImageRules {
    /// Reads a rules file, or returns the built-in rules if `path` is [`BUILTIN`].
    ///
    /// # Errors
    /// If the file is unreadable or invalid.
    pub fn load(path: &Path) -> Result<Self, LoadError> {
        let load = || {
            if path.as_os_str() == BUILTIN {
                return Self::parse("rules: [{builtin: [busybox, pause, nginx, curl]}]", Path::new(""));
            }
            let absolute = std::path::absolute(path)?;
            Self::parse(&coracle_util::text::read(path)?, absolute.parent().unwrap_or(&absolute))
        };
        load().map_err(|cause| LoadError { path: path.to_owned(), cause: Box::new(cause) })
    }

    fn parse(text: &str, base_dir: &Path) -> Result<Self, FileError> {
        let file: File = serde_saphyr::from_str(text).map_err(|error| FileError::Syntax(Box::new(error)))?;
        let mut rules = Vec::new();
        for (number, entry) in (1..).zip(file.rules) {
            entry.append_to(&mut rules, number, base_dir).map_err(|error| FileError::Rule(number, error))?;
        }
        Ok(Self { rules: rules.into(), is_webassembly: None })
    }
}

impl Entry {
    fn append_to(self, rules: &mut Vec<Arc<Rule>>, number: usize, base_dir: &Path) -> Result<(), RuleError> {
        let is_name = |name: &str| {
            !name.is_empty() && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
        };
        if let Some(invalid) = self.namespaces.iter().find(|name| !is_name(name)) {
            return Err(RuleError::Namespace(invalid.clone()));
        }
        for (images, action) in self.actions(base_dir)? {
            rules.push(Arc::new(Rule {
                index: rules.len(),
                number,
                namespaces: self.namespaces.clone(),
                images: patterns(&images)?,
                except: patterns(&self.except)?,
                action,
            }));
        }
        Ok(())
    }

    /// The patterns and action of each rule that the entry stands for.
    fn actions(&self, base_dir: &Path) -> Result<Vec<(Vec<String>, Action)>, RuleError> {
        let action = match (self.builtin.as_slice(), &self.substitute, self.simulate, &self.host_command) {
            ([_, ..], None, None, None) if !self.images.is_empty() => return Err(RuleError::BuiltinImages),
            ([_, ..], None, None, None) => return Ok(self.builtin.iter().map(|one| one.rule()).collect()),
            ([], Some(Substitute { image }), None, None) => {
                if image.contains('*') || Pattern::parse(image).is_err() {
                    return Err(RuleError::Substitute(image.clone()));
                }
                Action::Substitute(Substitute { image: image.clone() })
            }
            ([], None, Some(options), None) => Action::Simulate(options),
            ([], None, None, Some(_)) if self.namespaces.is_empty() => return Err(RuleError::NoNamespaces),
            ([], None, None, Some(command)) => {
                let mut command = Box::new(command.clone());
                command.resolve(base_dir)?;
                Action::HostCommand(command)
            }
            _ => return Err(RuleError::Action),
        };
        if self.images.is_empty() {
            return Err(RuleError::NoImages);
        }
        Ok(vec![(self.images.clone(), action)])
    }
}

fn patterns(texts: &[String]) -> Result<Vec<Pattern>, InvalidPattern> {
    texts.iter().map(|text| Pattern::parse(text)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: &str = "
rules:
  - builtin: [busybox, nginx]
  - images: [alpine]
    namespaces: [team]
    substitute: {image: shell}
  - images: ['*']
    except: [example.com/*]
    simulate:
";

    #[test]
    fn builtin_rules_substitute_curl() {
        let rules = ImageRules::load(Path::new(BUILTIN)).unwrap();
        for image in ["curlimages/curl:latest", "mirror.gcr.io/curlimages/curl:8.5.0", "quay.io/curl/curl"] {
            assert!(rules.find("team", image).unwrap().describe(image).contains("samples/curl"), "{image}");
        }
        assert!(rules.find("team", "example.com/curl").is_none());
    }

    #[test]
    fn first_matching_rule_wins() {
        let rules = ImageRules::parse(RULES, Path::new("")).unwrap();
        let rules = rules.sparing(|image| ["module", "busybox"].contains(&image));
        for (namespace, image, expected) in [
            ("team", "busybox", Some(1)),
            ("team", "mirror.gcr.io/library/nginx:1", Some(1)),
            ("team", "alpine:3", Some(2)),
            ("other", "alpine:3", Some(3)),
            ("team", "example.com/a", None),
            ("team", "module", None),
        ] {
            assert_eq!(rules.find(namespace, image).map(|rule| rule.number), expected, "{namespace} {image}");
        }
        assert_eq!(rules.get(3).unwrap().simulation(), Some(Simulate::default()));
    }

    #[test]
    fn rejects_invalid_rules() {
        for (rule, expected) in [
            ("{images: [a]}", "rule 1: expected exactly one of"),
            ("{images: [a], simulate: {}, substitute: {image: b}}", "rule 1: expected exactly one of"),
            ("{simulate: {}}", "at least one pattern"),
            ("{images: [a], builtin: [pause]}", "cannot be combined"),
            ("{builtin: [alpine]}", "alpine"),
            ("{images: [a], simulate: {skipWebhook: true}}", "skipWebhook"),
            ("{images: [a], simulate: {}, namespaces: ['*']}", "invalid namespace"),
            ("{images: [a], simulate: {}, except: ['a b']}", "invalid image pattern"),
            ("{images: [a], substitute: {image: 'b*'}}", "invalid substitute image"),
        ] {
            let error = ImageRules::parse(&format!("rules: [{rule}]"), Path::new("")).unwrap_err();
            assert!(error.to_string().contains(expected), "{rule}: {error}");
        }
    }
}
