//! Authorization: RBAC, then the Node authorizer, then an optional webhook.
//!
//! The logic is in `coracle_authorization::rbac` and `coracle_authorization::node_access`. This module reads the role
//! [`Index`], which [`crate::server::rbac_informer`] keeps up to date, and formats denials.

mod bookkeeping;
mod relations;
mod webhook;

use std::sync::Arc;

use coracle_api::selector::FieldSelector;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_authorization::node_access;
use coracle_authorization::node_access::{NodeDecision, SelectorKey};
use coracle_authorization::rbac::{Attributes, Index, Rule, Target};
use parking_lot::RwLock;

pub(crate) use self::bookkeeping::is_bookkeeping;
pub(crate) use self::relations::NodeRelations;
pub(crate) use self::webhook::WebhookAuthorizer;
use crate::request::{RequestInfo, Verb};

/// Paths that anyone may read, so that probes work before the roles have loaded.
const ALWAYS_ALLOWED: [&str; 3] = ["/healthz", "/livez", "/readyz"];

/// The roles that bound a node's access to its own objects: upstream's, and the extra rules for Coracle's
/// kubelet.
const NODE_ROLES: [&str; 2] = ["system:node", "system:coracle:node"];

/// An authorizer's decision.
#[derive(Clone, Debug)]
pub(crate) struct AccessDecision {
    /// Whether the request is allowed.
    pub(crate) is_allowed: bool,
    /// The reason; may be empty.
    pub(crate) reason: String,
}

/// The authorizer chain; cheap to clone. Admission holds one, so it must give no write access to the index.
#[derive(Clone, Default)]
pub(crate) struct Authorizer {
    index: Arc<RwLock<Index>>,
    /// If `None`, no object counts as related to a node.
    relations: Option<NodeRelations>,
    /// Consulted last.
    webhook: Option<Arc<WebhookAuthorizer>>,
    /// Allows requests even if no role grants them.
    always_allow: bool,
}

impl Authorizer {
    /// Creates an authorizer that reads `index`. Only the caller can update it.
    pub(crate) fn new(
        index: Arc<RwLock<Index>>,
        relations: NodeRelations,
        webhook: Option<WebhookAuthorizer>,
        always_allow: bool,
    ) -> Self {
        Self { index, relations: Some(relations), webhook: webhook.map(Arc::new), always_allow }
    }

    /// Creates an authorizer over a fixed index.
    #[cfg(test)]
    pub(crate) fn from_index(index: Index) -> Self {
        Self { index: Arc::new(RwLock::new(index)), ..Self::default() }
    }

    /// The relations between nodes and objects.
    pub(crate) fn relations(&self) -> Option<&NodeRelations> {
        self.relations.as_ref()
    }

    /// Authorizes a request.
    ///
    /// # Errors
    /// 403, worded as kube-apiserver does.
    pub(crate) async fn authorize(&self, user: &UserInfo, info: &RequestInfo) -> Result<(), Status> {
        if !info.is_resource
            && info.verb == Verb::Get
            && ALWAYS_ALLOWED.contains(&info.path.trim_end_matches('/'))
        {
            return Ok(());
        }
        let attrs = attributes(user, info);
        let selectors = RawSelectors::of(info);
        let outcome = self.decide(&attrs, selectors);
        let is_granted =
            outcome.is_err() && self.is_allowed_by_webhook(user, &attrs, selectors, &info.version).await;
        if is_granted { Ok(()) } else { outcome }
    }

    /// Checks an additional permission that a request needs, such as `bind` or `escalate`.
    ///
    /// # Errors
    /// 403, worded as kube-apiserver does.
    pub(crate) async fn require(
        &self,
        user: &UserInfo,
        verb: &str,
        target: Target<'_>,
    ) -> Result<(), Status> {
        let attrs = Attributes { user: &user.name, groups: &user.groups, verb, target };
        let outcome = self.decide(&attrs, RawSelectors::default());
        let is_granted =
            outcome.is_err() && self.is_allowed_by_webhook(user, &attrs, RawSelectors::default(), "*").await;
        if is_granted { Ok(()) } else { outcome }
    }

    /// Whether `user` is authorized for `verb` on a certificate signer, or on its domain's wildcard.
    pub(crate) async fn is_authorized_for_signer(&self, user: &UserInfo, verb: &str, signer: &str) -> bool {
        let all = signer.split_once('/').map(|(domain, _)| format!("{domain}/*"));
        for name in [Some(signer), all.as_deref()].into_iter().flatten() {
            let group = "certificates.k8s.io";
            let name = Some(name);
            let target =
                Target::Resource { group, plural: "signers", subresource: None, namespace: None, name };
            if self.require(user, verb, target).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Whether the webhook allows a request; `false` if there is none or the call fails. Unlike RBAC, it also
    /// gets the API `version`.
    pub(crate) async fn is_allowed_by_webhook(
        &self,
        user: &UserInfo,
        attrs: &Attributes<'_>,
        selectors: RawSelectors<'_>,
        version: &str,
    ) -> bool {
        let Some(webhook) = self.webhook() else { return false };
        // Boxed, since few clusters have a webhook, and every request is authorized.
        let decision = Box::pin(webhook.authorize(user, attrs, selectors, version)).await;
        decision.is_ok_and(|decision| decision.is_allowed)
    }

    /// The webhook, for callers that must query it separately.
    pub(crate) fn webhook(&self) -> Option<&WebhookAuthorizer> {
        self.webhook.as_deref()
    }

    /// Returns the RBAC and Node authorizer decision with its reason. Does not call the webhook.
    pub(crate) fn explain(&self, attrs: &Attributes<'_>, selectors: RawSelectors<'_>) -> AccessDecision {
        let index = self.index.read();
        match index.allows(attrs) {
            Some(grant) => AccessDecision { is_allowed: true, reason: grant.to_string() },
            None => self.explain_ungranted(&index, attrs, selectors),
        }
    }

    /// The reason that [`Authorizer::explain`] gives for a request.
    pub(crate) fn explain_request(&self, user: &UserInfo, info: &RequestInfo) -> String {
        self.explain(&attributes(user, info), RawSelectors::of(info)).reason
    }

    fn decide(&self, attrs: &Attributes<'_>, selectors: RawSelectors<'_>) -> Result<(), Status> {
        let index = self.index.read();
        if index.allows(attrs).is_some() {
            return Ok(());
        }
        let AccessDecision { is_allowed, reason } = self.explain_ungranted(&index, attrs, selectors);
        if is_allowed {
            return Ok(());
        }
        let (group, plural, name) = match attrs.target {
            Target::Resource { group, plural, name, .. } => (group, plural, name.unwrap_or_default()),
            Target::Path(_) => ("", "", ""),
        };
        if reason.is_empty() {
            return Err(Status::forbidden(group, plural, name, attrs));
        }
        Err(Status::forbidden(group, plural, name, format_args!("{attrs}: {reason}")))
    }

    /// Falls back to the Node authorizer when no role grants access. A denial names any bound roles that do
    /// not exist.
    fn explain_ungranted(
        &self,
        index: &Index,
        attrs: &Attributes<'_>,
        selectors: RawSelectors<'_>,
    ) -> AccessDecision {
        if self.always_allow {
            return AccessDecision { is_allowed: true, reason: String::new() };
        }
        let mut decision = self.authorize_node(index, attrs, selectors);
        if decision.is_allowed {
            return decision;
        }
        let missing = index.missing_roles_message(attrs.user, attrs.groups, attrs.target.namespace());
        decision.reason = match (decision.reason.as_str(), missing.as_str()) {
            (reason, "") => reason.to_owned(),
            ("", missing) => format!("RBAC: {missing}"),
            (reason, missing) => format!("{reason}\nRBAC: {missing}"),
        };
        decision
    }

    /// The Node authorizer: allows a node access to its own objects.
    fn authorize_node(
        &self,
        index: &Index,
        attrs: &Attributes<'_>,
        selectors: RawSelectors<'_>,
    ) -> AccessDecision {
        let rejected = |reason| AccessDecision { is_allowed: false, reason };
        let Some(node) = node_access::node_of(attrs.user, attrs.groups) else {
            return rejected(String::new());
        };
        let is_related = || match (&self.relations, attrs.target) {
            (
                Some(relations),
                Target::Resource {
                    group,
                    plural: plural @ "podcertificaterequests",
                    namespace: Some(namespace),
                    name: Some(name),
                    ..
                },
            ) => relations.is_assigned_to(node, group, plural, &format!("{namespace}/{name}")),
            (
                Some(relations),
                Target::Resource { plural, namespace: Some(namespace), name: Some(name), .. },
            ) => relations.is_related(node, namespace, plural, name),
            (Some(relations), Target::Resource { plural: "persistentvolumes", name: Some(name), .. }) => {
                relations.has_volume(node, name)
            }
            (Some(relations), Target::Resource { group, plural, name: Some(name), .. }) => {
                relations.is_assigned_to(node, group, plural, name)
            }
            _ => false,
        };
        let response = node_access::decide(node, attrs, |part| selectors.exact_match(part));
        if let NodeDecision::NotAllowed(why) = response {
            return rejected(why);
        }
        let mut rules = NODE_ROLES.into_iter().filter_map(|role| index.role(None, role)).flatten();
        if !rules.any(|rule| rule.allows(attrs.verb, &attrs.target)) {
            return rejected(String::new());
        }
        if response == NodeDecision::IfRelated && !is_related() {
            return rejected(format!("no relationship found between node '{node}' and this object"));
        }
        AccessDecision { is_allowed: true, reason: String::new() }
    }

    /// The rules that a user has in a namespace, or cluster-wide.
    pub(crate) fn rules(&self, user: &UserInfo, namespace: Option<&str>) -> Vec<Rule> {
        self.index.read().rules_for(&user.name, &user.groups, namespace).cloned().collect()
    }

    /// Describes roles that are bound to the user but do not exist; empty if there are none.
    pub(crate) fn missing_roles_message(&self, user: &UserInfo, namespace: Option<&str>) -> String {
        self.index.read().missing_roles_message(&user.name, &user.groups, namespace)
    }

    /// The rules of a role; `None` when there is no such role.
    pub(crate) fn role_rules(&self, namespace: Option<&str>, name: &str) -> Option<Vec<Rule>> {
        self.index.read().role(namespace, name).map(<[Rule]>::to_vec)
    }
}

/// A request's selectors in query syntax. An empty string selects everything.
#[derive(Clone, Copy, Default)]
pub(crate) struct RawSelectors<'a> {
    /// A field selector.
    pub(crate) fields: &'a str,
    /// A label selector.
    pub(crate) labels: &'a str,
}

impl<'a> RawSelectors<'a> {
    /// Extracts a request's selectors. Only list, watch and deletecollection have any.
    fn of(info: &'a RequestInfo) -> Self {
        if !matches!(info.verb, Verb::List | Verb::Watch | Verb::DeleteCollection) {
            return Self::default();
        }
        let text = |name| info.query.get(name).unwrap_or_default();
        Self { fields: text("fieldSelector"), labels: text("labelSelector") }
    }

    /// The value that a field or label must have, if there is just one.
    fn exact_match(&self, part: SelectorKey<'_>) -> Option<String> {
        match part {
            SelectorKey::Field(field) => {
                let selector = FieldSelector::parse(self.fields).ok()?;
                selector.required_value(field).map(str::to_owned)
            }
            // Only a single equality, which is what kubelets send.
            SelectorKey::Label(label) => {
                let (key, value) = self.labels.split_once('=')?;
                let is_plain = !value.contains([',', '=', ' ']);
                (key == label && is_plain).then(|| value.to_owned())
            }
        }
    }
}

/// Builds the authorization attributes of a request.
pub(crate) fn attributes<'a>(user: &'a UserInfo, info: &'a RequestInfo) -> Attributes<'a> {
    let target = if info.is_resource {
        Target::Resource {
            group: &info.group,
            plural: &info.plural,
            subresource: info.subresource.as_deref(),
            namespace: info.namespace.as_deref(),
            name: info.authorization_name(),
        }
    } else {
        Target::Path(&info.path)
    };
    Attributes { user: &user.name, groups: &user.groups, verb: info.verb.as_str(), target }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use http::Method;

    use super::*;

    fn rejection(method: Method, path: &str) -> String {
        let info = RequestInfo::parse(&method, path, None);
        let authorizer = Authorizer::default();
        let user = UserInfo::new("x", ["g"]);
        authorizer.authorize(&user, &info).now_or_never().unwrap().unwrap_err().message
    }

    #[test]
    fn denial_messages_match_upstream() {
        assert_eq!(
            rejection(Method::GET, "/api/v1/namespaces/y/pods"),
            "pods is forbidden: User \"x\" cannot list resource \"pods\" in API group \"\" in the namespace \"y\""
        );
        assert_eq!(
            rejection(Method::DELETE, "/apis/apps/v1/namespaces/y/deployments/d"),
            "deployments.apps \"d\" is forbidden: User \"x\" cannot delete resource \"deployments\" \
             in API group \"apps\" in the namespace \"y\""
        );
        assert_eq!(
            rejection(Method::GET, "/api/v1/nodes"),
            "nodes is forbidden: User \"x\" cannot list resource \"nodes\" in API group \"\" at the cluster scope"
        );
        assert_eq!(rejection(Method::GET, "/metrics"), "forbidden: User \"x\" cannot get path \"/metrics\"");
    }

    #[test]
    fn reading_health_endpoints_requires_no_permissions() {
        let authorizer = Authorizer::default();
        let may = |method, path| {
            let user = UserInfo::anonymous();
            let info = RequestInfo::parse(&method, path, None);
            authorizer.authorize(&user, &info).now_or_never().unwrap().is_ok()
        };
        assert!(may(Method::GET, "/healthz") && may(Method::GET, "/readyz"));
        assert!(!may(Method::POST, "/healthz"));
        assert!(!may(Method::GET, "/healthz/ping"));
        assert!(!may(Method::GET, "/api"));
    }
}
