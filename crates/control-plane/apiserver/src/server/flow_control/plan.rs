//! API Priority and Fairness (KEP-1040): classifies requests into priority levels and flows, and computes
//! each level's concurrency limit.
//!
//! The first matching `FlowSchema` by precedence whose level exists decides. Levels divide the server's seats
//! in proportion to their shares; unlike in kube-apiserver, there is no borrowing.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use coracle_authorization::rbac::{Attributes, SERVICE_ACCOUNT, Target};
use serde::Deserialize;
use serde_json::Value;

/// API group of both kinds.
pub const GROUP: &str = "flowcontrol.apiserver.k8s.io";
const ANY: &str = "*";

/// The spec of a `FlowSchema`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaSpec {
    priority_level_configuration: Named,
    #[serde(default)]
    matching_precedence: i64,
    #[serde(default)]
    distinguisher_method: Option<Distinguisher>,
    #[serde(default)]
    rules: Option<Vec<Rule>>,
}

#[derive(Debug, Clone, Deserialize)]
struct Named {
    name: String,
}

#[derive(Debug, Clone, Deserialize)]
struct Distinguisher {
    #[serde(rename = "type")]
    by: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Rule {
    subjects: Vec<Subject>,
    resource_rules: Option<Vec<ResourceRule>>,
    non_resource_rules: Option<Vec<PathRule>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Subject {
    user: Option<Named>,
    group: Option<Named>,
    service_account: Option<Account>,
}

#[derive(Debug, Clone, Deserialize)]
struct Account {
    namespace: String,
    name: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ResourceRule {
    verbs: Vec<String>,
    api_groups: Vec<String>,
    resources: Vec<String>,
    cluster_scope: Option<bool>,
    namespaces: Option<Vec<String>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PathRule {
    verbs: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    urls: Vec<String>,
}

/// How a level queues requests when no seat is free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Queuing {
    /// The number of queues for shuffle sharding; 0 rejects immediately.
    pub queues: u64,
    /// Queues that one flow may choose from.
    pub hand_size: u64,
    /// Requests that may wait in one queue.
    pub length_max: usize,
}

/// A priority level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// Its requests are never limited.
    Exempt,
    /// Its requests compete for seats.
    Limited {
        /// The concurrency limit.
        seats: usize,
        /// How excess requests are queued.
        queuing: Queuing,
    },
}

/// A request's priority level and flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flow<'a> {
    /// Name of the `FlowSchema`.
    pub schema: &'a str,
    /// Name of the priority level.
    pub level: &'a str,
    /// Hash of the schema name and the flow distinguisher (user or namespace).
    pub hash: u64,
}

/// Schemas by precedence, and the levels.
#[derive(Debug, Clone, Default)]
pub struct Classifier {
    schemas: Vec<(String, SchemaSpec)>,
    levels: BTreeMap<String, Level>,
}

impl Classifier {
    /// Parses `FlowSchema` and `PriorityLevelConfiguration` objects, skipping invalid ones. `seats` is the
    /// server's total concurrency limit.
    #[must_use]
    pub fn new<'a>(
        schemas: impl IntoIterator<Item = &'a Value>,
        levels: impl IntoIterator<Item = &'a Value>,
        seats: usize,
    ) -> Self {
        let levels = levels_of(levels, seats);
        let mut schemas: Vec<(String, SchemaSpec)> = schemas
            .into_iter()
            .filter_map(|schema| Some((name(schema)?, SchemaSpec::deserialize(schema.get("spec")?).ok()?)))
            .filter(|(_, spec)| levels.contains_key(&spec.priority_level_configuration.name))
            .collect();
        schemas.sort_by(|(a, x), (b, y)| (x.matching_precedence, a).cmp(&(y.matching_precedence, b)));
        Self { schemas, levels }
    }

    /// The levels by name.
    #[must_use]
    pub fn levels(&self) -> &BTreeMap<String, Level> {
        &self.levels
    }

    /// Classifies a request; `None` if no schema matches.
    #[must_use]
    pub fn classify(&self, request: &Attributes<'_>) -> Option<Flow<'_>> {
        let matching = |spec: &SchemaSpec| spec.rules.iter().flatten().any(|rule| rule.matches(request));
        let (name, spec) = self.schemas.iter().find(|(_, spec)| matching(spec))?;
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        match (spec.distinguisher_method.as_ref().map(|d| d.by.as_str()), request.target) {
            (Some("ByUser"), _) => request.user.hash(&mut hasher),
            (Some("ByNamespace"), Target::Resource { namespace, .. }) => namespace.hash(&mut hasher),
            _ => {}
        }
        Some(Flow { schema: name, level: &spec.priority_level_configuration.name, hash: hasher.finish() })
    }
}

fn name(object: &Value) -> Option<String> {
    object.pointer("/metadata/name").and_then(Value::as_str).map(str::to_owned)
}

fn levels_of<'a>(levels: impl IntoIterator<Item = &'a Value>, seats: usize) -> BTreeMap<String, Level> {
    let number =
        |value: &Value, path: &str, default| value.pointer(path).and_then(Value::as_u64).unwrap_or(default);
    let levels: Vec<(String, &Value)> =
        levels.into_iter().filter_map(|level| Some((name(level)?, level.get("spec")?))).collect();
    let shares = |spec: &Value| match spec.get("limited") {
        Some(limited) => number(limited, "/nominalConcurrencyShares", 30),
        None => number(spec, "/exempt/nominalConcurrencyShares", 0),
    };
    let all: u64 = levels.iter().map(|(_, spec)| shares(spec)).fold(0, u64::saturating_add).max(1);
    let level = |spec: &Value| {
        if spec.get("type").and_then(Value::as_str) == Some("Exempt") {
            return Level::Exempt;
        }
        let part = (u128::from(shares(spec)) * seats as u128).div_ceil(u128::from(all));
        let queuing = spec.pointer("/limited/limitResponse/queuing");
        let response = spec.pointer("/limited/limitResponse/type").and_then(Value::as_str);
        let value = queuing.unwrap_or(&Value::Null);
        let queuing = Queuing {
            queues: if response == Some("Queue") { number(value, "/queues", 64) } else { 0 },
            hand_size: number(value, "/handSize", 8),
            length_max: usize::try_from(number(value, "/queueLengthLimit", 50)).unwrap_or(usize::MAX),
        };
        Level::Limited { seats: usize::try_from(part).unwrap_or(seats), queuing }
    };
    levels.iter().map(|(name, spec)| (name.clone(), level(spec))).collect()
}

impl Rule {
    fn matches(&self, request: &Attributes<'_>) -> bool {
        let target_matches = match request.target {
            Target::Resource { .. } => self.resource_rules.iter().flatten().any(|rule| rule.matches(request)),
            Target::Path(path) => self.non_resource_rules.iter().flatten().any(|rule| {
                list_matches(&rule.verbs, request.verb) && rule.urls.iter().any(|url| url_matches(url, path))
            }),
        };
        target_matches && self.subjects.iter().any(|subject| subject.matches(request))
    }
}

impl Subject {
    fn matches(&self, request: &Attributes<'_>) -> bool {
        let is = |desired: &str, name: &str| desired == ANY || desired == name;
        self.user.as_ref().is_some_and(|user| is(&user.name, request.user))
            || self.group.as_ref().is_some_and(|group| request.groups.iter().any(|g| is(&group.name, g)))
            || self.service_account.as_ref().is_some_and(|account| {
                let rest = request.user.strip_prefix(SERVICE_ACCOUNT);
                rest.and_then(|rest| rest.split_once(':')).is_some_and(|(namespace, name)| {
                    namespace == account.namespace && is(&account.name, name)
                })
            })
    }
}

impl ResourceRule {
    fn matches(&self, request: &Attributes<'_>) -> bool {
        let Target::Resource { group, plural, subresource, namespace, .. } = request.target else {
            return false;
        };
        let resource = self.resources.iter().any(|desired| match (desired.split_once('/'), subresource) {
            _ if desired == ANY => true,
            (Some((of, part)), Some(sub)) => of == plural && part == sub,
            (None, None) => desired == plural,
            _ => false,
        });
        let scope = match namespace.filter(|namespace| !namespace.is_empty()) {
            Some(namespace) => self.namespaces.as_ref().is_some_and(|all| list_matches(all, namespace)),
            None => self.cluster_scope == Some(true),
        };
        resource && scope && list_matches(&self.verbs, request.verb) && list_matches(&self.api_groups, group)
    }
}

fn list_matches(list: &[String], desired: &str) -> bool {
    list.iter().any(|one| one == ANY || one == desired)
}

/// Whether a rule's URL matches `path`; a trailing `*` matches any suffix.
fn url_matches(url: &str, path: &str) -> bool {
    url.strip_suffix('*').map_or(url == path, |start| path.starts_with(start))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn classifier() -> Classifier {
        let level = |name: &str, shares: u64| {
            json!({"metadata": {"name": name}, "spec": {"type": "Limited",
                "limited": {"nominalConcurrencyShares": shares, "limitResponse": {"type": "Queue",
                    "queuing": {"queues": 8, "handSize": 2, "queueLengthLimit": 5}}}}})
        };
        let schema = |name: &str, precedence: i64, level: &str, by: Value, rule: Value| {
            json!({"metadata": {"name": name}, "spec": {"priorityLevelConfiguration": {"name": level},
                "matchingPrecedence": precedence, "distinguisherMethod": by, "rules": [rule]}})
        };
        let everything = json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": true}]);
        let all = json!([{"kind": "Group", "group": {"name": "system:authenticated"}}]);
        let schemas = [
            schema(
                "rest",
                9900,
                "low",
                json!({"type": "ByUser"}),
                json!({"subjects": all, "resourceRules": everything,
                "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/api*"]}]}),
            ),
            schema(
                "dangling",
                1,
                "nowhere",
                Value::Null,
                json!({"subjects": all, "resourceRules": everything}),
            ),
            schema(
                "robots",
                10,
                "high",
                json!({"type": "ByNamespace"}),
                json!({
                "subjects": [{"kind": "ServiceAccount", "serviceAccount": {"namespace": "a", "name": "*"}}],
                "resourceRules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods", "pods/log"], "namespaces": ["*"]}]}),
            ),
        ];
        let exempt = json!({"metadata": {"name": "exempt"}, "spec": {"type": "Exempt", "exempt": {}}});
        Classifier::new(&schemas, &[level("low", 1), level("high", 2), exempt], 100)
    }

    #[test]
    fn priority_levels_share_seats() {
        let classifier = classifier();
        let seats = |name: &str| match classifier.levels()[name] {
            Level::Limited { seats, queuing } => (seats, queuing.queues),
            Level::Exempt => (0, 0),
        };
        assert_eq!((seats("low"), seats("high"), seats("exempt")), ((34, 8), (67, 8), (0, 0)));
    }

    #[test]
    fn first_matching_flow_schema_wins() {
        let classifier = classifier();
        let groups = ["system:authenticated".to_owned()];
        let pods = |namespace, subresource| Target::Resource {
            group: "",
            plural: "pods",
            subresource,
            namespace,
            name: None,
        };
        let flow = |user: &str, verb: &str, target| {
            classifier
                .classify(&Attributes { user, groups: &groups, verb, target })
                .map(|f| (f.level.to_owned(), f.hash))
        };
        let level = |user, verb, target| flow(user, verb, target).map(|(level, _)| level);
        let robot = "system:serviceaccount:a:r";
        assert_eq!(level(robot, "get", pods(Some("n"), None)).as_deref(), Some("high"));
        assert_eq!(level(robot, "get", pods(Some("n"), Some("log"))).as_deref(), Some("high"));
        assert_eq!(level(robot, "get", pods(None, None)).as_deref(), Some("low"));
        assert_eq!(level("system:serviceaccount:b:r", "get", pods(Some("n"), None)).as_deref(), Some("low"));
        assert_eq!(level("eve", "get", Target::Path("/apis")).as_deref(), Some("low"));
        assert_eq!(level("eve", "get", Target::Path("/metrics")), None);
        assert_ne!(flow("eve", "get", pods(None, None)), flow("adam", "get", pods(None, None)));
        assert_eq!(
            flow(robot, "get", pods(Some("n"), None)),
            flow(robot, "get", pods(Some("n"), Some("log")))
        );
    }
}
