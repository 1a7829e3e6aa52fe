//! `audit.k8s.io/v1 Policy`: selects the audit level of each request.

use coracle_authorization::rbac::{Attributes, Target};
use serde::Deserialize;

/// How much of a request is logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) enum Level {
    /// Nothing.
    #[default]
    None,
    /// User, verb, resource, timestamps and response status.
    Metadata,
    /// Metadata and the request body.
    Request,
    /// Metadata and both bodies.
    RequestResponse,
}

/// A point in the life of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) enum Stage {
    /// The request has been parsed and authenticated.
    RequestReceived,
    /// A long-running response has started.
    ResponseStarted,
    /// The response is complete.
    ResponseComplete,
    /// The handler panicked.
    Panic,
}

impl Stage {
    /// Its name in events.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::RequestReceived => "RequestReceived",
            Self::ResponseStarted => "ResponseStarted",
            Self::ResponseComplete => "ResponseComplete",
            Self::Panic => "Panic",
        }
    }
}

/// An invalid audit policy.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    /// Invalid YAML or unknown fields. The parser's message already includes its causes.
    #[error("{0}")]
    Yaml(coracle_json::yaml::DecodeError),
    /// The document has the wrong kind or version.
    #[error("expected audit.k8s.io/v1 Policy, found {api_version} {kind}")]
    Kind {
        /// The `apiVersion` that it has.
        api_version: String,
        /// The `kind` that it has.
        kind: String,
    },
    /// It would record nothing.
    #[error("audit policy has no rules")]
    NoRules,
}

/// An audit policy; the first matching rule applies.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Policy {
    api_version: String,
    kind: String,
    #[serde(default)]
    #[allow(dead_code)]
    metadata: serde_json::Value,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
    rules: Vec<Rule>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Rule {
    level: Level,
    users: Vec<String>,
    user_groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<Resources>,
    namespaces: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Resources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

/// The result of evaluating the policy for one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RequestAuditConfig {
    /// The audit level.
    pub(crate) level: Level,
    /// Stages that are left out.
    pub(crate) omit_stages: Vec<Stage>,
    /// Whether `managedFields` are left out of objects.
    pub(crate) omit_managed_fields: bool,
}

impl Policy {
    /// Reads a policy from YAML or JSON.
    ///
    /// # Errors
    /// If it is malformed, of the wrong kind, or has no rules.
    pub fn parse(text: &str) -> Result<Self, PolicyError> {
        let policy: Self = coracle_json::yaml::decode(text).map_err(PolicyError::Yaml)?;
        if (policy.api_version.as_str(), policy.kind.as_str()) != ("audit.k8s.io/v1", "Policy") {
            return Err(PolicyError::Kind { api_version: policy.api_version, kind: policy.kind });
        }
        if policy.rules.is_empty() {
            return Err(PolicyError::NoRules);
        }
        Ok(policy)
    }

    /// Returns the audit settings for a request.
    pub(crate) fn evaluate(&self, attributes: &Attributes<'_>) -> RequestAuditConfig {
        let Some(rule) = self.rules.iter().find(|rule| rule.matches(attributes)) else {
            return RequestAuditConfig::default();
        };
        // Never log bodies that contain secrets, or the input and output of runs.
        let is_secret = matches!(
            attributes.target,
            Target::Resource { plural: "secrets" | "tokenreviews", .. }
                | Target::Resource { group: coracle_apps_types::GROUP, plural: "runs", .. }
                | Target::Resource { subresource: Some("token"), .. }
        );
        RequestAuditConfig {
            level: if is_secret { rule.level.min(Level::Metadata) } else { rule.level },
            omit_stages: [&self.omit_stages[..], &rule.omit_stages].concat(),
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        }
    }
}

impl Rule {
    fn matches(&self, attributes: &Attributes<'_>) -> bool {
        let has = |list: &[String], one: &str| list.is_empty() || list.iter().any(|known| known == one);
        let in_group = self.user_groups.is_empty()
            || attributes.groups.iter().any(|group| self.user_groups.contains(group));
        if !has(&self.users, attributes.user) || !in_group || !has(&self.verbs, attributes.verb) {
            return false;
        }
        match attributes.target {
            Target::Path(path) => {
                let is_for_objects = !self.resources.is_empty() || !self.namespaces.is_empty();
                let is_match = |url: &String| match url.strip_suffix('*') {
                    Some(prefix) => path.starts_with(prefix),
                    None => path == url,
                };
                self.non_resource_urls.iter().any(is_match)
                    || (self.non_resource_urls.is_empty() && !is_for_objects)
            }
            Target::Resource { group, plural, subresource, namespace, name } => {
                let part = subresource.map_or_else(|| plural.to_owned(), |part| format!("{plural}/{part}"));
                let any_of = |part: &str| match subresource {
                    Some(own) => part == format!("{plural}/*") || part == format!("*/{own}"),
                    None => false,
                };
                let is_match = |one: &Resources| {
                    one.group == group
                        && (one.resources.is_empty()
                            || one.resources.iter().any(|own| *own == part || own == "*" || any_of(own)))
                        && has(&one.resource_names, name.unwrap_or_default())
                };
                self.non_resource_urls.is_empty()
                    && has(&self.namespaces, namespace.unwrap_or_default())
                    && (self.resources.is_empty() || self.resources.iter().any(is_match))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: None
  users: [system:kube-proxy]
  verbs: [watch]
  resources: [{group: '', resources: [endpoints, services]}]
- level: None
  nonResourceURLs: ['/healthz*']
- level: RequestResponse
  resources: [{group: '', resources: [pods, secrets, 'pods/*']}]
  omitManagedFields: true
- level: Metadata
";

    fn level(policy: &Policy, user: &str, verb: &str, plural: &str) -> Level {
        let (plural, subresource) = plural.split_once('/').map_or((plural, None), |(p, s)| (p, Some(s)));
        let target = match plural.starts_with('/') {
            true => Target::Path(plural),
            false => Target::Resource { group: "", plural, subresource, namespace: Some("n"), name: None },
        };
        policy.evaluate(&Attributes { user, groups: &[], verb, target }).level
    }

    #[test]
    fn first_matching_rule_wins() {
        let policy = Policy::parse(POLICY).unwrap();
        assert_eq!(level(&policy, "system:kube-proxy", "watch", "services"), Level::None);
        assert_eq!(level(&policy, "ann", "watch", "services"), Level::Metadata);
        assert_eq!(level(&policy, "ann", "create", "pods"), Level::RequestResponse);
        assert_eq!(level(&policy, "ann", "create", "pods/eviction"), Level::RequestResponse);
        assert_eq!(
            level(&policy, "ann", "create", "secrets"),
            Level::Metadata,
            "Secret contents are never logged"
        );
        let health =
            Attributes { user: "ann", groups: &[], verb: "get", target: Target::Path("/healthz/ping") };
        assert_eq!(policy.evaluate(&health).level, Level::None);
    }

    // Threat model: Runs
    #[test]
    fn bodies_of_runs_are_never_logged() {
        let policy =
            Policy::parse("{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Request}]}").unwrap();
        for (group, expected) in
            [(coracle_apps_types::GROUP, Level::Metadata), ("example.com", Level::Request)]
        {
            let target = Target::Resource {
                group,
                plural: "runs",
                subresource: None,
                namespace: Some("n"),
                name: None,
            };
            let create = Attributes { user: "ann", groups: &[], verb: "create", target };
            assert_eq!(policy.evaluate(&create).level, expected, "{group}");
        }
    }

    #[test]
    fn rejects_invalid_policies() {
        for text in ["", "kind: Policy", "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: []"] {
            assert!(Policy::parse(text).is_err(), "{text}");
        }
        let misspelt = POLICY.replace("verbs", "verb");
        assert!(Policy::parse(&misspelt).is_err());
    }
}
