//! The CEL `authorizer` variable, which gives the same decisions as request authorization.
//!
//! CEL evaluation is synchronous. A check that needs the authorization webhook is provisionally denied and
//! recorded. After [`CelAuthorizer::query_webhook`] has cached the decision, the expression is evaluated
//! again.

use std::borrow::Cow;
use std::collections::HashMap;

use coracle_api::user::UserInfo;
use coracle_api_semantics::cel::{CheckAttributes, CheckAuthorizer, Decision};
use coracle_authorization::rbac::{Attributes, Target};
use parking_lot::Mutex;

use crate::authorization::{AccessDecision, Authorizer, RawSelectors};

/// Authorizes the requesting user, or a ServiceAccount, from CEL.
pub(super) struct CelAuthorizer {
    authorizer: Authorizer,
    user: UserInfo,
    decisions: Mutex<WebhookDecisions>,
}

/// The authorization webhook's decisions so far, and the next one that is needed.
#[derive(Default)]
struct WebhookDecisions {
    cached: HashMap<CheckAttributes, Decision>,
    pending: Option<CheckAttributes>,
}

impl CelAuthorizer {
    pub(super) fn new(authorizer: Authorizer, user: UserInfo) -> Self {
        Self { authorizer, user, decisions: Mutex::default() }
    }

    /// Takes the first check of the last evaluation that still needs a webhook decision.
    pub(super) fn take_pending(&self) -> Option<CheckAttributes> {
        self.decisions.lock().pending.take()
    }

    /// Sends a check to the authorization webhook and caches the decision.
    pub(super) async fn query_webhook(&self, check: CheckAttributes) {
        let Some(reviewer) = self.authorizer.webhook() else { return };
        let user = self.subject(&check);
        // CEL checks carry no API version.
        let response = reviewer.authorize(&user, &attributes(&user, &check), selection(&check), "*").await;
        let response = match response {
            Ok(opinion) => {
                Decision { is_allowed: opinion.is_allowed, reason: opinion.reason, ..Decision::default() }
            }
            Err(error) => Decision { error: error.to_string(), ..Decision::default() },
        };
        self.decisions.lock().cached.insert(check, response);
    }

    /// The user that a check is about.
    fn subject(&self, check: &CheckAttributes) -> Cow<'_, UserInfo> {
        let Some((namespace, name)) = &check.service_account else { return Cow::Borrowed(&self.user) };
        let groups = ["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")];
        Cow::Owned(UserInfo::new(format!("system:serviceaccount:{namespace}:{name}"), groups))
    }
}

impl CheckAuthorizer for CelAuthorizer {
    fn decide(&self, check: &CheckAttributes) -> Decision {
        let user = self.subject(check);
        let AccessDecision { is_allowed, reason } =
            self.authorizer.explain(&attributes(&user, check), selection(check));
        let mut decision = Decision { is_allowed, reason, error: String::new() };
        if is_allowed || self.authorizer.webhook().is_none() {
            return decision;
        }
        let mut decisions = self.decisions.lock();
        match decisions.cached.get(check).cloned() {
            Some(response) if response.is_allowed => return response,
            Some(response) => {
                let reasons = [decision.reason, response.reason];
                let given: Vec<String> = reasons.into_iter().filter(|reason| !reason.is_empty()).collect();
                decision.reason = given.join("\n");
                decision.error = response.error;
            }
            None => {
                decisions.pending.get_or_insert_with(|| check.clone());
            }
        }
        decision
    }
}

fn selection(check: &CheckAttributes) -> RawSelectors<'_> {
    RawSelectors { fields: &check.field_selector, labels: &check.label_selector }
}

fn attributes<'a>(user: &'a UserInfo, check: &'a CheckAttributes) -> Attributes<'a> {
    fn non_empty(text: &str) -> Option<&str> {
        Some(text).filter(|text| !text.is_empty())
    }
    let target = match &check.path {
        Some(path) => Target::Path(path),
        None => Target::Resource {
            group: &check.group,
            plural: &check.resource,
            subresource: non_empty(&check.subresource),
            namespace: non_empty(&check.namespace),
            name: non_empty(&check.name),
        },
    };
    Attributes { user: &user.name, groups: &user.groups, verb: &check.verb, target }
}

#[cfg(test)]
mod tests {
    use coracle_authorization::rbac::{Index, Rule};

    use super::*;

    #[test]
    fn cel_authorizer_applies_node_authorization() {
        let pods = Rule {
            verbs: vec!["list".into()],
            api_groups: vec![String::new()],
            resources: vec!["pods".into()],
            ..Rule::default()
        };
        let mut index = Index::new();
        index.set_role(None, "system:node", vec![pods]);
        let cel_authorizer = CelAuthorizer::new(
            Authorizer::from_index(index),
            UserInfo::new("system:node:a", ["system:nodes"]),
        );
        let list = |selector: &str| {
            let check = CheckAttributes {
                resource: "pods".into(),
                verb: "list".into(),
                ..CheckAttributes::default()
            };
            cel_authorizer.decide(&CheckAttributes { field_selector: selector.into(), ..check })
        };
        assert!(list("spec.nodeName=a").is_allowed);
        let rejected = list("spec.nodeName=b");
        assert_eq!(rejected.reason, "can only list/watch pods with spec.nodeName field selector");
        assert!(!rejected.is_allowed && cel_authorizer.take_pending().is_none());
    }
}
