//! `rbac.authorization.k8s.io`: privilege escalation prevention.
//!
//! A role or binding written by a user outside `system:masters` is checked against that user's RBAC rules,
//! ahead of any validation errors. As in Kubernetes, `escalate` (on the role) and `bind` (on the referenced
//! role) bypass the check, whichever authorizer grants them.

use std::collections::{BTreeSet, HashMap};

use coracle_api::field::FieldErrors;
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_authorization::rbac::{GROUP, Rule, Target, binding_of, rules_of, uncovered_rules};
use serde_json::Value;

use crate::authorization::is_bookkeeping;
use crate::registry::Registry;
use crate::registry::strategy::{FieldAuthorization, Strategy, WriteRequest};
use crate::request::Verb;
use crate::resources::failure;

/// The strategy of Roles and ClusterRoles.
pub(crate) struct RoleStrategy;

impl Strategy for RoleStrategy {
    fn authorize_fields<'a>(
        &self,
        registry: &'a Registry,
        write: &'a WriteRequest<'a>,
        _is_valid: bool,
    ) -> Option<FieldAuthorization<'a>> {
        if is_exempt(write) {
            return None;
        }
        Some(Box::pin(async move { authorize_role(registry, write).await.map(|()| FieldErrors::new()) }))
    }
}

/// The strategy of RoleBindings and ClusterRoleBindings.
pub(crate) struct RoleBindingStrategy;

impl Strategy for RoleBindingStrategy {
    fn authorize_fields<'a>(
        &self,
        registry: &'a Registry,
        write: &'a WriteRequest<'a>,
        _is_valid: bool,
    ) -> Option<FieldAuthorization<'a>> {
        if is_exempt(write) {
            return None;
        }
        Some(Box::pin(async move { authorize_binding(registry, write).await.map(|()| FieldErrors::new()) }))
    }
}

fn is_exempt(write: &WriteRequest<'_>) -> bool {
    write.user.in_group(UserInfo::MASTERS) || write.old.is_some_and(|old| is_bookkeeping(write.new, old))
}

async fn authorize_role(registry: &Registry, write: &WriteRequest<'_>) -> Result<(), Status> {
    // A create has no name in its path, so it is authorized without one.
    let name = (write.verb != Verb::Create).then_some(meta::name(write.new));
    if is_authorized(registry, write, "escalate", &write.row.resource.plural, name).await {
        return Ok(());
    }
    confirm_no_escalation(registry, write, &rules_of(write.new))
}

/// Without `bind`, the referenced role must exist. As in kube-apiserver, the 404 has the binding's resource
/// and the role's name.
async fn authorize_binding(registry: &Registry, write: &WriteRequest<'_>) -> Result<(), Status> {
    let (_, role) = binding_of(write.new);
    let (plural, role_namespace) = match role.kind.as_str() {
        "Role" => ("roles", namespace_of(write)),
        "ClusterRole" => ("clusterroles", None),
        other => {
            let message = format!("unsupported role reference kind: {other:?}");
            return Err(failure::internal_without_reason(message));
        }
    };
    if is_authorized(registry, write, "bind", plural, Some(&role.name)).await {
        return Ok(());
    }
    let granted = registry
        .authorizer()
        .role_rules(role_namespace, &role.name)
        .ok_or_else(|| Status::not_found(GROUP, &write.row.resource.plural, &role.name))?;
    confirm_no_escalation(registry, write, &granted)
}

/// Rejects a role or binding that grants permissions the user does not hold.
///
/// # Errors
/// 403 listing the missing rules.
fn confirm_no_escalation(
    registry: &Registry,
    write: &WriteRequest<'_>,
    granted: &[Rule],
) -> Result<(), Status> {
    let plural = &*write.row.resource.plural;
    let new = write.new;
    let user = write.user;
    let held = registry.authorizer().rules(user, namespace_of(write));
    let held: Vec<&Rule> = held.iter().collect();
    let missing = uncovered_rules(&held, granted);
    if !missing.is_empty() {
        return Err(escalation_error(plural, user, meta::name(new), &missing));
    }
    // Aggregation can pull in any rule by label, so it requires all permissions.
    let aggregates = is_aggregated(new) || write.old.is_some_and(is_aggregated);
    if aggregates && !uncovered_rules(&held, &wildcard_rules()).is_empty() {
        let message = "must have cluster-admin privileges to use the aggregationRule";
        return Err(Status::forbidden(GROUP, plural, meta::name(new), message));
    }
    Ok(())
}

async fn is_authorized(
    registry: &Registry,
    write: &WriteRequest<'_>,
    verb: &str,
    plural: &str,
    name: Option<&str>,
) -> bool {
    let namespace = namespace_of(write);
    let target = Target::Resource { group: GROUP, plural, subresource: None, namespace, name };
    write.is_authorized(registry, verb, target).await
}

/// `None` for the cluster-scoped kinds.
fn namespace_of<'a>(write: &WriteRequest<'a>) -> Option<&'a str> {
    Some(write.namespace).filter(|namespace| !namespace.is_empty())
}

/// Whether a role has aggregation selectors.
fn is_aggregated(role: &Value) -> bool {
    let selectors = role.pointer("/aggregationRule/clusterRoleSelectors").and_then(Value::as_array);
    selectors.is_some_and(|selectors| !selectors.is_empty())
}

fn wildcard_rules() -> [Rule; 2] {
    let any = || vec!["*".to_owned()];
    [
        Rule { verbs: any(), api_groups: any(), resources: any(), ..Rule::default() },
        Rule { verbs: any(), non_resource_urls: any(), ..Rule::default() },
    ]
}

fn escalation_error(plural: &str, user: &UserInfo, name: &str, missing: &[Rule]) -> Status {
    let mut message = format!(
        "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:",
        user.name,
        go_list(&user.groups)
    );
    let mut lines = BTreeSet::new();
    for rule in compact(missing) {
        let parts = [
            ("APIGroups", &rule.api_groups),
            ("Resources", &rule.resources),
            ("ResourceNames", &rule.resource_names),
            ("NonResourceURLs", &rule.non_resource_urls),
            ("Verbs", &rule.verbs),
        ];
        let parts: Vec<String> = parts
            .iter()
            .filter(|(_, values)| !values.is_empty())
            .map(|(key, values)| format!("{key}:{}", go_list(values)))
            .collect();
        lines.insert(format!("\n{{{}}}", parts.join(", ")));
    }
    message.extend(lines);
    Status::forbidden(GROUP, plural, name, message)
}

/// Joins the verbs of rules that are otherwise the same.
fn compact(rules: &[Rule]) -> Vec<Rule> {
    let mut verbs: HashMap<Rule, Vec<String>> = HashMap::new();
    for rule in rules {
        let rest = Rule { verbs: Vec::new(), ..rule.clone() };
        verbs.entry(rest).or_default().extend(rule.verbs.iter().cloned());
    }
    verbs.into_iter().map(|(rest, verbs)| Rule { verbs, ..rest }).collect()
}

/// A list as Go prints it: quoted, with spaces between.
fn go_list(values: &[String]) -> String {
    let quoted: Vec<String> = values.iter().map(|value| format!("{value:?}")).collect();
    format!("[{}]", quoted.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Privilege escalation
    #[test]
    fn denial_lists_missing_permissions() {
        let rule = |verb: &str| Rule {
            verbs: vec![verb.into()],
            api_groups: vec![String::new()],
            resources: vec!["pods".into()],
            ..Rule::default()
        };
        let status = escalation_error(
            "clusterroles",
            &UserInfo::new("ann", ["g"]),
            "r",
            &[rule("get"), rule("delete")],
        );
        assert_eq!(
            status.message,
            "clusterroles.rbac.authorization.k8s.io \"r\" is forbidden: user \"ann\" (groups=[\"g\" \
             \"system:authenticated\"]) is attempting to grant RBAC permissions not currently held:\n\
             {APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"get\" \"delete\"]}"
        );
    }
}
