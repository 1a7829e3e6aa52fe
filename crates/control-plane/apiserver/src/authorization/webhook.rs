//! The authorization webhook (`--authorization-webhook-config-file`), consulted when no role allows a
//! request.

use std::time::{Duration, Instant};

use coracle_api::meta::text;
use coracle_api::selector::{FieldSelector, FieldTerm, LabelSelector, Operator, Requirement};
use coracle_api::user::UserInfo;
use coracle_authorization::rbac::{Attributes, Target};
use coracle_util::lru::{self, LruCache};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{AccessDecision, RawSelectors};
use crate::outbound::{CallError, Outbound, ReviewWebhook};

/// How long an allow is cached, as in kube-apiserver.
const ALLOW_TTL: Duration = Duration::from_secs(300);
/// How long a denial is cached.
const DENY_TTL: Duration = Duration::from_secs(30);
/// Maximum number of cached decisions. The least recently used is evicted.
const CACHE_ENTRIES_MAX: usize = 10_000;
/// Larger reviews are not cached, since clients control names and selectors.
const CACHE_KEY_BYTES_MAX: usize = 10_000;

/// Sends SubjectAccessReviews and caches the decisions.
pub(crate) struct WebhookAuthorizer {
    remote: ReviewWebhook,
    outbound: Outbound,
    cache: Mutex<LruCache<String, (AccessDecision, Instant)>>,
}

impl WebhookAuthorizer {
    pub(crate) fn new(remote: ReviewWebhook, outbound: Outbound) -> Self {
        Self { remote, outbound, cache: Mutex::new(lru::new(CACHE_ENTRIES_MAX)) }
    }

    /// Returns the webhook's decision for `user`, possibly from the cache.
    ///
    /// # Errors
    /// If the call fails.
    pub(crate) async fn authorize(
        &self,
        user: &UserInfo,
        attrs: &Attributes<'_>,
        selection: RawSelectors<'_>,
        version: &str,
    ) -> Result<AccessDecision, CallError> {
        let review = review(user, attrs, selection, version);
        let key = review.to_string();
        if let Some((decision, at)) = self.cache.lock().get(&key)
            && at.elapsed() < if decision.is_allowed { ALLOW_TTL } else { DENY_TTL }
        {
            return Ok(decision.clone());
        }
        let response = self.remote.review(&self.outbound, &review).await;
        let response = response
            .inspect_err(|why| tracing::warn!(reason = %why, "failed to call authorization webhook"))?;
        let status = response.get("status").unwrap_or(&Value::Null);
        let decision = AccessDecision {
            is_allowed: status.get("allowed") == Some(&Value::Bool(true)),
            reason: text(status, "reason").to_owned(),
        };
        if key.len() > CACHE_KEY_BYTES_MAX {
            return Ok(decision);
        }
        self.cache.lock().insert(key, (decision.clone(), Instant::now()));
        Ok(decision)
    }
}

fn review(user: &UserInfo, attrs: &Attributes<'_>, selection: RawSelectors<'_>, version: &str) -> Value {
    let mut spec = json!({ "user": user.name, "groups": user.groups });
    if !user.uid.is_empty() {
        spec["uid"] = json!(user.uid);
    }
    if !user.extra.is_empty() {
        spec["extra"] = json!(user.extra);
    }
    match attrs.target {
        Target::Path(path) => spec["nonResourceAttributes"] = json!({ "path": path, "verb": attrs.verb }),
        Target::Resource { group, plural, subresource, namespace, name } => {
            let parts = [
                ("verb", Some(attrs.verb)),
                ("group", Some(group)),
                ("version", Some(version)),
                ("resource", Some(plural)),
                ("subresource", subresource),
                ("namespace", namespace),
                ("name", name),
            ];
            let given =
                parts.into_iter().filter_map(|(key, value)| Some((key, value.filter(|v| !v.is_empty())?)));
            let selectors = [
                ("fieldSelector", field_requirements(selection.fields)),
                ("labelSelector", label_requirements(selection.labels)),
            ];
            let selectors = selectors.into_iter().filter(|(_, requirements)| !requirements.is_empty());
            spec["resourceAttributes"] = given
                .map(|(key, value)| (key.to_owned(), json!(value)))
                .chain(selectors.map(|(key, found)| (key.to_owned(), json!({ "requirements": found }))))
                .collect();
        }
    }
    json!({ "kind": "SubjectAccessReview", "apiVersion": "authorization.k8s.io/v1", "spec": spec })
}

/// Converts a selector to review requirements (KEP-4601). Terms that cannot be expressed are dropped, which
/// is safe because selectors only narrow a request. An invalid selector yields none.
fn field_requirements(selector: &str) -> Vec<Value> {
    let terms = FieldSelector::parse(selector).unwrap_or_default().terms;
    let requirement = |term: FieldTerm| {
        let operator = if term.negated { "NotIn" } else { "In" };
        json!({ "key": term.field, "operator": operator, "values": [term.value] })
    };
    terms.into_iter().map(requirement).collect()
}

/// As [`field_requirements`].
fn label_requirements(selector: &str) -> Vec<Value> {
    let requirements = LabelSelector::parse(selector).unwrap_or_default().requirements;
    let requirement = |Requirement { key, operator, values }| {
        let operator = match operator {
            Operator::Equals | Operator::In => "In",
            Operator::NotEquals | Operator::NotIn => "NotIn",
            Operator::Exists => return Some(json!({ "key": key, "operator": "Exists" })),
            Operator::DoesNotExist => return Some(json!({ "key": key, "operator": "DoesNotExist" })),
            Operator::GreaterThan | Operator::LessThan => return None,
        };
        Some(json!({ "key": key, "operator": operator, "values": values }))
    };
    requirements.into_iter().filter_map(requirement).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn review_includes_selectors() {
        let target = Target::Resource {
            group: "",
            plural: "pods",
            subresource: None,
            namespace: Some("a"),
            name: None,
        };
        let attrs = Attributes { user: "ann", groups: &[], verb: "list", target };
        let selected = |fields, labels| {
            let review = review(&UserInfo::new("ann", ["g"]), &attrs, RawSelectors { fields, labels }, "v1");
            let attributes = &review["spec"]["resourceAttributes"];
            ["fieldSelector", "labelSelector"].map(|kind| attributes[kind]["requirements"].clone())
        };
        assert_eq!(selected("", ""), [Value::Null, Value::Null]);
        assert_eq!(
            selected("spec.nodeName=n,status.phase!=Failed", "app=web,tier in (a,b),!old,size>3"),
            [
                json!([
                    { "key": "spec.nodeName", "operator": "In", "values": ["n"] },
                    { "key": "status.phase", "operator": "NotIn", "values": ["Failed"] },
                ]),
                json!([
                    { "key": "app", "operator": "In", "values": ["web"] },
                    { "key": "tier", "operator": "In", "values": ["a", "b"] },
                    { "key": "old", "operator": "DoesNotExist" },
                ]),
            ]
        );
        assert_eq!(selected("nonsense", "a in"), [Value::Null, Value::Null]);
    }
}
