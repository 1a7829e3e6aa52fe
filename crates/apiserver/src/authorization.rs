//! May they: RBAC over the roles and bindings that the registry holds, what nodes may do, and a webhook
//! that is asked where neither allows something.
//!
//! The decisions themselves are `coracle_plan::rbac` and `coracle_plan::node_access`; here is the
//! [`Index`] of roles, which [`crate::server::rbac_informer`] keeps up to date, and the wording of refusals.

mod relations;
mod reviewer;

use std::sync::Arc;

use coracle_api::selector::FieldSelector;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_plan::node_access::{self, NodeDecision, SelectorKey};
use coracle_plan::rbac::{Attributes, Index, Rule, Target};
use parking_lot::RwLock;

use crate::request::{RequestInfo, Verb};

pub(crate) use relations::NodeRelations;
pub(crate) use reviewer::WebhookAuthorizer;

/// Paths that everybody may read, whatever the roles say, so that probes work while the
/// roles are not known yet.
const ALWAYS_ALLOWED: [&str; 3] = ["/healthz", "/livez", "/readyz"];

/// The roles that say what nodes may do with what is theirs: Kubernetes' own, and what kubelets of
/// Coracle do besides.
const NODE_ROLES: [&str; 2] = ["system:node", "system:coracle:node"];

/// What the roles or the webhook say of a question.
#[derive(Clone, Debug)]
pub(crate) struct AccessDecision {
    /// Whether they allow it.
    pub(crate) is_allowed: bool,
    /// Why, or why not; there is not always something to say.
    pub(crate) reason: String,
}

/// Decides; cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Authorizer {
    index: Arc<RwLock<Index>>,
    /// Without them nothing is a node's own.
    relations: Option<NodeRelations>,
    /// Asked last, if there is one.
    webhook: Option<Arc<WebhookAuthorizer>>,
    /// What no role grants is allowed, too.
    always_allow: bool,
}

impl Authorizer {
    /// One that knows no roles yet.
    pub(crate) fn new(
        relations: NodeRelations,
        webhook: Option<WebhookAuthorizer>,
        always_allow: bool,
    ) -> Self {
        Self {
            index: Arc::default(),
            relations: Some(relations),
            webhook: webhook.map(Arc::new),
            always_allow,
        }
    }

    /// An authorizer over a given index, without a feed.
    #[cfg(test)]
    pub(crate) fn with(index: Index) -> Self {
        Self { index: Arc::new(RwLock::new(index)), ..Self::default() }
    }

    /// The roles and bindings that it knows, for who keeps them up to date.
    pub(crate) fn index(&self) -> &Arc<RwLock<Index>> {
        &self.index
    }

    /// What it knows of nodes.
    pub(crate) fn relations(&self) -> Option<&NodeRelations> {
        self.relations.as_ref()
    }

    /// Lets a request pass or refuses it.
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
        let (attrs, selectors) = (attributes(user, info), RawSelectors::of(info));
        let refused = self.decide(&attrs, selectors);
        let is_granted =
            refused.is_err() && self.is_allowed_by_webhook(user, &attrs, selectors, &info.version).await;
        if is_granted { Ok(()) } else { refused }
    }

    /// Lets a user do something beside the request itself, such as handing out rights, or refuses it.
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
        let refused = self.decide(&attrs, RawSelectors::default());
        let is_granted =
            refused.is_err() && self.is_allowed_by_webhook(user, &attrs, RawSelectors::default(), "*").await;
        if is_granted { Ok(()) } else { refused }
    }

    /// Whether the webhook allows what the roles do not; no without one. It is told the `version` of the
    /// resource, too, which roles do not know.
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

    /// The webhook, for who must ask it apart from the roles.
    pub(crate) fn webhook(&self) -> Option<&WebhookAuthorizer> {
        self.webhook.as_deref()
    }

    /// What the roles say of something.
    pub(crate) fn explain(&self, attrs: &Attributes<'_>, selectors: RawSelectors<'_>) -> AccessDecision {
        let index = self.index.read();
        match index.allows(attrs) {
            Some(grant) => AccessDecision { is_allowed: true, reason: grant.to_string() },
            None => self.explain_ungranted(&index, attrs, selectors),
        }
    }

    /// [`Authorizer::explain`] of a request.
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

    /// What is said of something that no role grants: it may be a node's own. Roles that are granted and do not
    /// exist are told with a refusal.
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
        let missing = index.missing_roles(attrs.user, attrs.groups, attrs.target.namespace());
        decision.reason = match (decision.reason.as_str(), missing.as_str()) {
            (reason, "") => reason.to_owned(),
            ("", missing) => format!("RBAC: {missing}"),
            (reason, missing) => format!("{reason}\nRBAC: {missing}"),
        };
        decision
    }

    /// Whether a node asks for what is its own.
    fn authorize_node(
        &self,
        index: &Index,
        attrs: &Attributes<'_>,
        selectors: RawSelectors<'_>,
    ) -> AccessDecision {
        let refused = |reason| AccessDecision { is_allowed: false, reason };
        let Some(node) = node_access::node_of(attrs.user, attrs.groups) else {
            return refused(String::new());
        };
        let is_related = || match (&self.relations, attrs.target) {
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
        let answer = node_access::decide(node, attrs, |part| selectors.exact_match(part));
        if let NodeDecision::NotAllowed(why) = answer {
            return refused(why);
        }
        let mut rules = NODE_ROLES.into_iter().filter_map(|role| index.role(None, role)).flatten();
        if !rules.any(|rule| rule.allows(attrs.verb, &attrs.target)) {
            return refused(String::new());
        }
        if answer == NodeDecision::IfRelated && !is_related() {
            return refused(format!("no relationship found between node '{node}' and this object"));
        }
        AccessDecision { is_allowed: true, reason: String::new() }
    }

    /// The rules that a user has in a namespace, or cluster-wide.
    pub(crate) fn rules(&self, user: &UserInfo, namespace: Option<&str>) -> Vec<Rule> {
        self.index.read().rules_for(&user.name, &user.groups, namespace).cloned().collect()
    }

    /// What is to be said of granted roles that do not exist; empty when there are none.
    pub(crate) fn missing_roles(&self, user: &UserInfo, namespace: Option<&str>) -> String {
        self.index.read().missing_roles(&user.name, &user.groups, namespace)
    }

    /// The rules of a role; `None` when there is no such role.
    pub(crate) fn role(&self, namespace: Option<&str>, name: &str) -> Option<Vec<Rule>> {
        self.index.read().role(namespace, name).map(<[Rule]>::to_vec)
    }
}

/// What the objects of a question are to be, as requests state it; empty texts select everything.
#[derive(Clone, Copy, Default)]
pub(crate) struct RawSelectors<'a> {
    /// A field selector.
    pub(crate) fields: &'a str,
    /// A label selector.
    pub(crate) labels: &'a str,
}

impl<'a> RawSelectors<'a> {
    /// That of a request; only those for several objects have one.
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
                selector.exact(field).map(str::to_owned)
            }
            // One plain equality, as kubelets ask.
            SelectorKey::Label(label) => {
                let (key, value) = self.labels.split_once('=')?;
                let is_plain = !value.contains([',', '=', ' ']);
                (key == label && is_plain).then(|| value.to_owned())
            }
        }
    }
}

/// The question that a request asks.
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
    use super::*;
    use futures::FutureExt;
    use http::Method;

    fn refusal(method: Method, path: &str) -> String {
        let info = RequestInfo::parse(&method, path, None);
        let (authorizer, user) = (Authorizer::default(), UserInfo::new("x", ["g"]));
        authorizer.authorize(&user, &info).now_or_never().unwrap().unwrap_err().message
    }

    #[test]
    fn refusals_are_worded_as_by_the_real_server() {
        assert_eq!(
            refusal(Method::GET, "/api/v1/namespaces/y/pods"),
            "pods is forbidden: User \"x\" cannot list resource \"pods\" in API group \"\" in the namespace \"y\""
        );
        assert_eq!(
            refusal(Method::DELETE, "/apis/apps/v1/namespaces/y/deployments/d"),
            "deployments.apps \"d\" is forbidden: User \"x\" cannot delete resource \"deployments\" \
             in API group \"apps\" in the namespace \"y\""
        );
        assert_eq!(
            refusal(Method::GET, "/api/v1/nodes"),
            "nodes is forbidden: User \"x\" cannot list resource \"nodes\" in API group \"\" at the cluster scope"
        );
        assert_eq!(refusal(Method::GET, "/metrics"), "forbidden: User \"x\" cannot get path \"/metrics\"");
    }

    #[test]
    fn health_needs_no_rights_but_reading() {
        let authorizer = Authorizer::default();
        let may = |method, path| {
            let (user, info) = (UserInfo::anonymous(), RequestInfo::parse(&method, path, None));
            authorizer.authorize(&user, &info).now_or_never().unwrap().is_ok()
        };
        assert!(may(Method::GET, "/healthz") && may(Method::GET, "/readyz"));
        assert!(!may(Method::POST, "/healthz"));
        assert!(!may(Method::GET, "/healthz/ping"));
        assert!(!may(Method::GET, "/api"));
    }
}
