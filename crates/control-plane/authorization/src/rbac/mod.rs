//! Role-based access control as a pure decision: may this user do this?
//!
//! [`Index`] is an inverted index from each subject to its granted rules, cluster-wide and per namespace. A
//! decision reads only the grants of the user and its groups, so its cost does not depend on the number of
//! roles and bindings. Changes are applied one object at a time; a binding may name a role that does not
//! exist yet.
//!
//! Matching follows `k8s.io/api/rbac/v1`: rules are additive, members of [`MASTERS`] may do everything, and
//! users can only grant permissions that they hold ([`uncovered_rules`]).

use std::collections::HashMap;
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

/// The group whose members may do everything, regardless of roles.
pub const MASTERS: &str = "system:masters";
/// API group of roles and bindings.
pub const GROUP: &str = "rbac.authorization.k8s.io";
const ANY: &str = "*";
/// Prefix of ServiceAccount user names.
pub const SERVICE_ACCOUNT: &str = "system:serviceaccount:";

/// One rule of a role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rule {
    /// Verbs; `*` is any.
    #[serde(deserialize_with = "null_is_empty")]
    pub verbs: Vec<String>,
    /// API groups; `""` is the core group, `*` any.
    #[serde(deserialize_with = "null_is_empty", skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    /// Resources: `pods`, `pods/log`, `*/scale`, `*`.
    #[serde(deserialize_with = "null_is_empty", skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// Names that the rule is limited to; empty means all.
    #[serde(deserialize_with = "null_is_empty", skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    /// Non-resource paths; a trailing `*` matches any suffix.
    #[serde(
        rename = "nonResourceURLs",
        deserialize_with = "null_is_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub non_resource_urls: Vec<String>,
}

fn null_is_empty<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    Ok(Option::<Vec<T>>::deserialize(deserializer)?.unwrap_or_default())
}

/// A subject of a binding.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Subject {
    /// `User`, `Group` or `ServiceAccount`; anything else matches no user.
    pub kind: String,
    /// The name.
    pub name: String,
    /// Namespace of a ServiceAccount; in a RoleBinding it defaults to the binding's.
    pub namespace: Option<String>,
}

/// The role that a binding grants.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RoleRef {
    /// `Role` or `ClusterRole`.
    pub kind: String,
    /// Its name.
    pub name: String,
}

/// Parses the rules of a Role or ClusterRole. Malformed rules grant nothing.
#[must_use]
pub fn rules_of(role: &Value) -> Vec<Rule> {
    role.get("rules").and_then(|rules| Vec::<Rule>::deserialize(rules).ok()).unwrap_or_default()
}

/// Parses the subjects and role of a binding. A malformed one grants nothing.
#[must_use]
pub fn binding_of(binding: &Value) -> (Vec<Subject>, RoleRef) {
    let subjects =
        binding.get("subjects").and_then(|s| Vec::<Subject>::deserialize(s).ok()).unwrap_or_default();
    let role = binding.get("roleRef").and_then(|r| RoleRef::deserialize(r).ok()).unwrap_or_default();
    (subjects, role)
}

/// The resource or path that a request targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target<'a> {
    /// A resource of the API.
    Resource {
        /// API group; empty is core.
        group: &'a str,
        /// Plural.
        plural: &'a str,
        /// Subresource.
        subresource: Option<&'a str>,
        /// Namespace; `None` is the whole cluster.
        namespace: Option<&'a str>,
        /// Name; `None` is the collection.
        name: Option<&'a str>,
    },
    /// Any other path.
    Path(&'a str),
}

impl<'a> Target<'a> {
    /// The namespace that it is in; `None` is the whole cluster.
    #[must_use]
    pub fn namespace(&self) -> Option<&'a str> {
        match *self {
            Self::Resource { namespace, .. } => namespace,
            Self::Path(_) => None,
        }
    }
}

/// The attributes of a request to authorize.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attributes<'a> {
    /// User name.
    pub user: &'a str,
    /// Groups of the user.
    pub groups: &'a [String],
    /// Verb.
    pub verb: &'a str,
    /// Object of the verb.
    pub target: Target<'a>,
}

/// Formats kube-apiserver's denial message: "User … cannot …".
impl fmt::Display for Attributes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "User {:?} cannot {} ", self.user, self.verb)?;
        let (group, plural, subresource, namespace) = match self.target {
            Target::Path(path) => return write!(f, "path {path:?}"),
            Target::Resource { group, plural, subresource, namespace, .. } => {
                (group, plural, subresource, namespace)
            }
        };
        match subresource {
            Some(sub) => write!(f, "resource \"{plural}/{sub}\"")?,
            None => write!(f, "resource {plural:?}")?,
        }
        write!(f, " in API group {group:?} ")?;
        match namespace {
            Some(namespace) => write!(f, "in the namespace {namespace:?}"),
            None => f.write_str("at the cluster scope"),
        }
    }
}

/// Why something is allowed. As text: the reason that kube-apiserver gives, which has none for
/// [`MASTERS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grant<'a> {
    /// The user is in [`MASTERS`].
    SystemMasters,
    /// A binding grants it.
    Binding {
        /// Namespace of the RoleBinding; `None` for a ClusterRoleBinding.
        namespace: Option<&'a str>,
        /// Name of the binding.
        name: &'a str,
        /// Kind of the role.
        role_kind: &'a str,
        /// Name of the role.
        role: &'a str,
        /// The subject that matched the user: `User` or `Group`, and its name.
        subject: (&'static str, &'a str),
    },
}

impl fmt::Display for Grant<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Binding { namespace, name, role_kind, role, subject: (kind, subject) } = self else {
            return Ok(());
        };
        match namespace {
            None => write!(f, "RBAC: allowed by ClusterRoleBinding {name:?}")?,
            Some(namespace) => write!(f, "RBAC: allowed by RoleBinding \"{name}/{namespace}\"")?,
        }
        write!(f, " of {role_kind} {role:?} to ")?;
        match subject.strip_prefix(SERVICE_ACCOUNT).and_then(|account| account.split_once(':')) {
            Some((namespace, account)) => write!(f, "ServiceAccount \"{account}/{namespace}\""),
            None => write!(f, "{kind} {subject:?}"),
        }
    }
}

/// Namespace (`None` for the cluster-wide kinds) and name.
type Key = (Option<String>, String);
/// Position of a role in [`Index::roles`].
type RoleId = usize;
/// Position of a binding in [`Index::bindings`].
type BindingId = usize;

/// A role that exists, or that some binding names.
#[derive(Debug, Clone, Default)]
struct RoleSlot {
    key: Key,
    rules: Option<Vec<Rule>>,
    /// How many bindings name it; at 0 and without rules the slot is free.
    bindings: usize,
}

#[derive(Debug, Clone, Default)]
struct BindingSlot {
    key: Key,
    role: RoleId,
    /// The users and groups under which it is indexed.
    subjects: Vec<(Principal, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Principal {
    User,
    Group,
}

/// What one user or group was granted.
#[derive(Debug, Clone, Default)]
struct Grants {
    cluster: Vec<BindingId>,
    namespaced: HashMap<String, Vec<BindingId>>,
}

impl Grants {
    fn list(&mut self, namespace: Option<&String>) -> &mut Vec<BindingId> {
        match namespace {
            None => &mut self.cluster,
            Some(namespace) => self.namespaced.entry(namespace.clone()).or_default(),
        }
    }

    fn forget(&mut self, namespace: Option<&String>, binding: BindingId) {
        let list = self.list(namespace);
        list.retain(|b| *b != binding);
        if let Some(namespace) = namespace.filter(|_| list.is_empty()) {
            self.namespaced.remove(namespace);
        }
    }

    fn is_empty(&self) -> bool {
        self.cluster.is_empty() && self.namespaced.is_empty()
    }
}

/// All roles and bindings, arranged for decisions.
#[derive(Debug, Clone, Default)]
pub struct Index {
    roles: Vec<RoleSlot>,
    free_roles: Vec<RoleId>,
    role_ids: HashMap<Key, RoleId>,
    bindings: Vec<BindingSlot>,
    free_bindings: Vec<BindingId>,
    binding_ids: HashMap<Key, BindingId>,
    users: HashMap<String, Grants>,
    groups: HashMap<String, Grants>,
}

impl Index {
    /// An index that grants nothing (except to [`MASTERS`]).
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds or replaces a Role, or a ClusterRole when `namespace` is `None`.
    pub fn set_role(&mut self, namespace: Option<&str>, name: &str, rules: Vec<Rule>) {
        let id = self.role_id((namespace.map(str::to_owned), name.to_owned()));
        self.roles[id].rules = Some(rules);
    }

    /// Removes a role; its bindings stay and grant nothing.
    pub fn remove_role(&mut self, namespace: Option<&str>, name: &str) {
        let key = (namespace.map(str::to_owned), name.to_owned());
        if let Some(&id) = self.role_ids.get(&key) {
            self.roles[id].rules = None;
            self.free_role_if_unused(id);
        }
    }

    /// Adds or replaces a RoleBinding, or a ClusterRoleBinding when `namespace` is `None`.
    pub fn set_binding(&mut self, namespace: Option<&str>, name: &str, subjects: &[Subject], role: &RoleRef) {
        self.remove_binding(namespace, name);
        let role_namespace = match (role.kind.as_str(), namespace) {
            ("Role", Some(namespace)) => Some(namespace.to_owned()),
            ("ClusterRole", _) => None,
            _ => return,
        };
        let role = self.role_id((role_namespace, role.name.clone()));
        self.roles[role].bindings += 1;
        let slot = BindingSlot {
            key: (namespace.map(str::to_owned), name.to_owned()),
            role,
            subjects: subjects.iter().filter_map(|s| principal(s, namespace)).collect(),
        };
        let id = self.free_bindings.pop().unwrap_or(self.bindings.len());
        for (principal, subject) in &slot.subjects {
            let grants = match principal {
                Principal::User => self.users.entry(subject.clone()).or_default(),
                Principal::Group => self.groups.entry(subject.clone()).or_default(),
            };
            let list = grants.list(slot.key.0.as_ref());
            if !list.contains(&id) {
                list.push(id);
            }
        }
        self.binding_ids.insert(slot.key.clone(), id);
        if id == self.bindings.len() {
            self.bindings.push(slot);
        } else {
            self.bindings[id] = slot;
        }
    }

    /// Removes a binding.
    pub fn remove_binding(&mut self, namespace: Option<&str>, name: &str) {
        let key = (namespace.map(str::to_owned), name.to_owned());
        let Some(id) = self.binding_ids.remove(&key) else { return };
        let slot = std::mem::take(&mut self.bindings[id]);
        for (principal, subject) in &slot.subjects {
            let map = match principal {
                Principal::User => &mut self.users,
                Principal::Group => &mut self.groups,
            };
            if let Some(grants) = map.get_mut(subject) {
                grants.forget(slot.key.0.as_ref(), id);
                if grants.is_empty() {
                    map.remove(subject);
                }
            }
        }
        self.free_bindings.push(id);
        self.roles[slot.role].bindings -= 1;
        self.free_role_if_unused(slot.role);
    }

    /// The grant that allows `request`, if any.
    #[must_use]
    pub fn allows(&self, request: &Attributes<'_>) -> Option<Grant<'_>> {
        if request.groups.iter().any(|g| g == MASTERS) {
            return Some(Grant::SystemMasters);
        }
        self.granted(request.user, request.groups, request.target.namespace())
            .find(|(_, slot)| self.rules(slot).iter().any(|rule| rule.allows(request.verb, &request.target)))
            .map(|(subject, slot)| {
                let role = &self.roles[slot.role].key;
                Grant::Binding {
                    namespace: slot.key.0.as_deref(),
                    name: &slot.key.1,
                    role_kind: if role.0.is_some() { "Role" } else { "ClusterRole" },
                    role: &role.1,
                    subject,
                }
            })
    }

    /// Every rule that a user has in a namespace, or cluster-wide with `None`. Members of
    /// [`MASTERS`] get the rules that bindings give them, which by default is everything.
    pub fn rules_for<'a>(
        &'a self,
        user: &'a str,
        groups: &'a [String],
        namespace: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Rule> {
        self.granted(user, groups, namespace).flat_map(move |(_, slot)| self.rules(slot))
    }

    /// An error message listing the roles that a user is bound to, in a namespace or cluster-wide, but that
    /// do not exist; empty if there are none.
    #[must_use]
    pub fn missing_roles_message(&self, user: &str, groups: &[String], namespace: Option<&str>) -> String {
        let bound = self.granted(user, groups, namespace).map(|(_, slot)| &self.roles[slot.role]);
        let mut missing: Vec<String> = bound
            .filter(|role| role.rules.is_none())
            .map(|role| {
                let kind = if role.key.0.is_some() { "role" } else { "clusterrole" };
                format!("{kind}.{GROUP} {:?} not found", role.key.1)
            })
            .collect();
        missing.sort_unstable();
        missing.dedup();
        if missing.len() > 1 { format!("[{}]", missing.join(", ")) } else { missing.concat() }
    }

    /// The rules of a role; `None` when there is no such role.
    #[must_use]
    pub fn role(&self, namespace: Option<&str>, name: &str) -> Option<&[Rule]> {
        let id = self.role_ids.get(&(namespace.map(str::to_owned), name.to_owned()))?;
        self.roles[*id].rules.as_deref()
    }

    /// The bindings of the user and groups that apply in `namespace`, each with the matching subject.
    /// ClusterRoleBindings come first.
    fn granted<'s, 'q>(
        &'s self,
        user: &'q str,
        groups: &'q [String],
        namespace: Option<&'q str>,
    ) -> impl Iterator<Item = ((&'static str, &'s str), &'s BindingSlot)> + use<'s, 'q> {
        let user_grants = self.users.get_key_value(user).map(|found| ("User", found)).into_iter();
        let group_grants =
            groups.iter().filter_map(move |g| Some(("Group", self.groups.get_key_value(g.as_str())?)));
        let subjects = user_grants.chain(group_grants);
        let everywhere = subjects.clone().map(|(kind, (name, grants))| (kind, name, &grants.cluster));
        let here = subjects
            .filter_map(move |(kind, (name, grants))| Some((kind, name, grants.namespaced.get(namespace?)?)));
        everywhere.chain(here).flat_map(move |(kind, name, bindings)| {
            bindings.iter().map(move |id| ((kind, name.as_str()), &self.bindings[*id]))
        })
    }

    fn rules(&self, slot: &BindingSlot) -> &[Rule] {
        self.roles[slot.role].rules.as_deref().unwrap_or_default()
    }

    fn role_id(&mut self, key: Key) -> RoleId {
        if let Some(&id) = self.role_ids.get(&key) {
            return id;
        }
        let slot = RoleSlot { key: key.clone(), rules: None, bindings: 0 };
        let id = match self.free_roles.pop() {
            Some(id) => {
                self.roles[id] = slot;
                id
            }
            None => {
                self.roles.push(slot);
                self.roles.len() - 1
            }
        };
        self.role_ids.insert(key, id);
        id
    }

    fn free_role_if_unused(&mut self, id: RoleId) {
        if self.roles[id].rules.is_none() && self.roles[id].bindings == 0 {
            let slot = std::mem::take(&mut self.roles[id]);
            self.role_ids.remove(&slot.key);
            self.free_roles.push(id);
        }
    }
}

/// The user or group that a subject stands for. A ServiceAccount is the user
/// `system:serviceaccount:<namespace>:<name>`.
fn principal(subject: &Subject, binding_namespace: Option<&str>) -> Option<(Principal, String)> {
    match subject.kind.as_str() {
        "User" => Some((Principal::User, subject.name.clone())),
        "Group" => Some((Principal::Group, subject.name.clone())),
        "ServiceAccount" => {
            let own = subject.namespace.as_deref().filter(|n| !n.is_empty());
            let namespace = own.or(binding_namespace)?;
            Some((Principal::User, format!("{SERVICE_ACCOUNT}{namespace}:{}", subject.name)))
        }
        _ => None,
    }
}

impl Rule {
    /// Whether the rule allows `verb` on `target`.
    #[must_use]
    pub fn allows(&self, verb: &str, target: &Target<'_>) -> bool {
        if !matches(&self.verbs, verb) {
            return false;
        }
        match *target {
            Target::Path(path) => self.non_resource_urls.iter().any(|pattern| path_matches(pattern, path)),
            Target::Resource { group, plural, subresource, name, .. } => {
                matches(&self.api_groups, group)
                    && self.resources.iter().any(|pattern| resource_matches(pattern, plural, subresource))
                    && (self.resource_names.is_empty()
                        || name.is_some_and(|name| self.resource_names.iter().any(|n| n == name)))
            }
        }
    }
}

fn matches(patterns: &[String], value: &str) -> bool {
    patterns.iter().any(|p| p == ANY || p == value)
}

fn resource_matches(pattern: &str, plural: &str, subresource: Option<&str>) -> bool {
    if pattern == ANY {
        return true;
    }
    match (pattern.split_once('/'), subresource) {
        (None, None) => pattern == plural,
        (Some((resource, sub)), Some(requested)) => {
            sub == requested && (resource == ANY || resource == plural)
        }
        _ => false,
    }
}

fn path_matches(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => path.starts_with(prefix),
        None => pattern == path,
    }
}

/// Limit on the expansion into atomic rules, which for a few thousand verbs, groups and resources would be
/// billions. Beyond it, a rule must be covered whole by a single other rule.
const ATOMS_MAX: usize = 100_000;
/// The same for the size of the atomic rules, each of which has a copy of its verb and names.
const ATOMS_BYTES_MAX: usize = 16 << 20;

/// The escalation check: the parts of `requested` that `owned` does not cover, one verb, group and resource
/// (and name) per rule. Empty if all is covered.
#[must_use]
pub fn uncovered_rules(owned: &[&Rule], requested: &[Rule]) -> Vec<Rule> {
    let mut parts = Vec::new();
    let mut bytes_left = ATOMS_BYTES_MAX;
    for rule in requested {
        let count = rule.atoms_count();
        let bytes = count.saturating_mul(rule.largest_atom_bytes());
        if parts.len().saturating_add(count) > ATOMS_MAX || bytes > bytes_left {
            parts.push(rule.clone());
        } else {
            bytes_left -= bytes;
            parts.extend(atoms(rule));
        }
    }
    parts.retain(|part| !owned.iter().any(|rule| rule.covers(part)));
    parts
}

impl Rule {
    /// How many atomic rules [`atoms`] makes of this one.
    fn atoms_count(&self) -> usize {
        let resources = self.api_groups.len().saturating_mul(self.resources.len());
        let resources = resources.saturating_mul(self.resource_names.len().max(1));
        self.verbs.len().saturating_mul(resources.saturating_add(self.non_resource_urls.len()))
    }

    /// An upper bound on the size of the text in one of those rules.
    fn largest_atom_bytes(&self) -> usize {
        let lists =
            [&self.verbs, &self.api_groups, &self.resources, &self.resource_names, &self.non_resource_urls];
        lists.into_iter().filter_map(|list| list.iter().map(String::len).max()).sum()
    }

    /// Whether the rule allows all that another, usually an atomic one (see [`atoms`]), does.
    fn covers(&self, atom: &Self) -> bool {
        let paths_covered = atom.non_resource_urls.iter().all(|path| {
            self.non_resource_urls.iter().any(|pattern| pattern == path || path_matches(pattern, path))
        });
        if !paths_covered || !atom.verbs.iter().all(|v| matches(&self.verbs, v)) {
            return false;
        }
        if atom.resources.is_empty() {
            return true;
        }
        let names_covered = if atom.resource_names.is_empty() {
            self.resource_names.is_empty()
        } else {
            self.resource_names.is_empty()
                || atom.resource_names.iter().all(|n| self.resource_names.contains(n))
        };
        names_covered
            && atom.api_groups.iter().all(|g| matches(&self.api_groups, g))
            && atom.resources.iter().all(|resource| {
                let (plural, sub) =
                    resource.split_once('/').map_or((resource.as_str(), None), |(p, s)| (p, Some(s)));
                self.resources
                    .iter()
                    .any(|pattern| pattern == resource || resource_matches(pattern, plural, sub))
            })
    }
}

/// Splits a rule into atomic rules: one verb on one resource or path.
fn atoms(rule: &Rule) -> Vec<Rule> {
    let mut atoms = Vec::new();
    for verb in &rule.verbs {
        for path in &rule.non_resource_urls {
            atoms.push(Rule {
                verbs: vec![verb.clone()],
                non_resource_urls: vec![path.clone()],
                ..Rule::default()
            });
        }
        for group in &rule.api_groups {
            for resource in &rule.resources {
                let atom = Rule {
                    verbs: vec![verb.clone()],
                    api_groups: vec![group.clone()],
                    resources: vec![resource.clone()],
                    ..Rule::default()
                };
                if rule.resource_names.is_empty() {
                    atoms.push(atom);
                    continue;
                }
                atoms.extend(
                    rule.resource_names
                        .iter()
                        .map(|n| Rule { resource_names: vec![n.clone()], ..atom.clone() }),
                );
            }
        }
    }
    atoms
}

/// The rules of an aggregated ClusterRole: those of the given roles in order, each once.
#[must_use]
pub fn aggregate<'a>(roles: impl IntoIterator<Item = &'a [Rule]>) -> Vec<Rule> {
    let mut rules: Vec<Rule> = Vec::new();
    for rule in roles.into_iter().flatten() {
        if !rules.contains(rule) {
            rules.push(rule.clone());
        }
    }
    rules
}

#[cfg(test)]
mod tests;
