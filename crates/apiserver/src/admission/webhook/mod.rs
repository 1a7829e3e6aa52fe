//! MutatingAdmissionWebhook and ValidatingAdmissionWebhook: servers outside that change or refuse
//! what is written. Policies of `admission.coracle.dev` are asked in the same way, but run here, as
//! WebAssembly components.

mod call;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use coracle_api::meta::{self, text};
use coracle_api::status::Status;
use coracle_machinery::patch;
use futures::future::join_all;
use serde_json::{Value, json};

use super::compiled::Compiled;
use super::policy::{GROUP, Policy, PolicyInvocation, Scope, matched, namespace_of};
use super::{Attributes, Operation, Plugin, fitted, items};
use crate::admission::Handles;
use crate::outbound::{self, AddressError, Server};

/// One webhook of a configuration.
struct Hook {
    /// Its conditions and failure policy, read as those of policies are.
    policy: Arc<Policy>,
    /// Which writes it is asked about.
    chosen: Value,
    /// How it is asked.
    way: Way,
}

/// How a review reaches who judges.
enum Way {
    /// Over the network; or why not.
    Server(Result<(Server, String), AddressError>),
    /// In this process: an image, and what it is given beside the request.
    Component(String, Value),
}

impl Hook {
    fn all(configuration: &Value) -> Vec<Self> {
        let each = items(configuration, "webhooks").iter().map(|webhook| {
            let given = |key: &str| webhook.get(key).cloned().unwrap_or_default();
            Self {
                chosen: json!({
                    "resourceRules": given("rules"),
                    "namespaceSelector": given("namespaceSelector"),
                    "objectSelector": given("objectSelector"),
                    "matchPolicy": given("matchPolicy"),
                }),
                way: Way::Server(outbound::webhook(&given("clientConfig"))),
                policy: Arc::new(Policy::new(
                    &json!({"metadata": {"name": text(webhook, "name")}, "spec": webhook}),
                )),
            }
        });
        // A webhook without rules is never asked.
        each.filter(|hook| !items(&hook.chosen, "resourceRules").is_empty()).collect()
    }

    /// A policy that is a component.
    fn component(policy: &Value) -> Vec<Self> {
        let spec = policy.get("spec").unwrap_or(&Value::Null);
        let settings = spec.get("settings").cloned().unwrap_or_default();
        vec![Self {
            chosen: spec.get("matchConstraints").cloned().unwrap_or_default(),
            way: Way::Component(text(spec, "image").to_owned(), settings),
            policy: Arc::new(Policy::new(policy)),
        }]
    }

    /// What it is called in messages.
    fn told(&self) -> &'static str {
        match self.way {
            Way::Server(_) => "webhook",
            Way::Component(..) => "component",
        }
    }

    fn is_repeated(&self) -> bool {
        text(&self.policy.spec, "reinvocationPolicy") == "IfNeeded"
    }

    /// What it has to say about a write, which it `may_change` or not, if it is asked at all.
    ///
    /// # Errors
    /// Its refusal, or its failure unless that is to be passed over.
    async fn ask(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
        namespace: &Value,
        handles: &Handles,
        may_change: bool,
    ) -> Result<Option<(PolicyInvocation, Value)>, Status> {
        let Some(seen) = matched(Some(&self.chosen), attributes, object, namespace, handles) else {
            return Ok(None);
        };
        let case = PolicyInvocation {
            policy: self.policy.clone(),
            binding: Value::Null,
            seen,
            namespace: namespace.clone(),
            params: Ok(Value::Null),
        };
        let name = &self.policy.name;
        if !items(&self.policy.spec, "matchConditions").is_empty() {
            match Scope::new(&case, &Value::Null, attributes, object, handles).meets_conditions().await {
                Ok(true) => {}
                Ok(false) => return Ok(None),
                Err(why) if self.policy.is_strict() => return Err(attributes.forbidden(why)),
                Err(_) => return Ok(None),
            }
        }
        let has_effects = matches!(self.way, Way::Server(_))
            && !matches!(text(&self.policy.spec, "sideEffects"), "None" | "NoneOnDryRun");
        if attributes.dry_run && has_effects {
            return Err(Status::bad_request(format!("admission webhook {name:?} does not support dry run")));
        }
        match call::call(self, &case, attributes, object, handles, may_change).await {
            Ok(response) => Ok(Some((case, response))),
            Err(call::Failure::Refused(status)) => Err(*status),
            Err(call::Failure::Failed(why)) if self.policy.is_strict() => {
                Err(Status::internal(format_args!("failed calling {} {name:?}: {why}", self.told())))
            }
            Err(call::Failure::Failed(why)) => {
                tracing::warn!(%name, %why, "a {} failed and is passed over", self.told());
                Ok(None)
            }
        }
    }
}

/// The webhooks of all configurations of one kind, by name and in order.
async fn hooks(
    (group, plural): (&str, &str),
    compiled: &Compiled<Vec<Hook>>,
    make: fn(&Value) -> Vec<Hook>,
    handles: &Handles,
) -> Result<Vec<Arc<Vec<Hook>>>, Status> {
    let stored = handles.lister.everything(group, plural).await?;
    if stored.is_empty() {
        return Ok(Vec::new());
    }
    Ok(compiled.of(&stored, make))
}

/// Whether webhooks are asked about a write: not about themselves, or a wrong one could not be repaired.
fn may_ask(attributes: &Attributes<'_>) -> bool {
    attributes.row.resource.group != GROUP
}

/// MutatingAdmissionWebhook.
#[derive(Default)]
pub(super) struct Mutating(Compiled<Vec<Hook>>);

impl Mutating {
    async fn run(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
        handles: &Handles,
        is_again: bool,
    ) -> Result<(), Status> {
        let configurations =
            hooks((GROUP, "mutatingwebhookconfigurations"), &self.0, Hook::all, handles).await?;
        if configurations.is_empty() {
            return Ok(());
        }
        // Boxed, since every write comes here, and few clusters have webhooks.
        Box::pin(Self::ask_all(&configurations, attributes, object, handles, is_again)).await
    }

    async fn ask_all(
        configurations: &[Arc<Vec<Hook>>],
        attributes: &Attributes<'_>,
        object: &mut Value,
        handles: &Handles,
        is_again: bool,
    ) -> Result<(), Status> {
        let namespace = namespace_of(attributes, handles).await?;
        for hook in configurations.iter().flat_map(|configuration| configuration.iter()) {
            let id = format!("webhook {}", hook.policy.name);
            if is_again && !attributes.notes.is_overtaken(&id, object) {
                continue;
            }
            let Some((case, response)) = hook.ask(attributes, object, &namespace, handles, true).await?
            else {
                continue;
            };
            if let Some(body) = call::patch_of(&response) {
                if attributes.operation == Operation::Delete {
                    let why = "attempted to modify the object, which is not supported for this operation";
                    return Err(Status::internal(format_args!(
                        "admission webhook {:?} {why}",
                        hook.policy.name
                    )));
                }
                let shown = case.new_object(attributes, object);
                let patched =
                    patch::json(&shown, &body).map_err(|status| Status::internal(status.message))?;
                let (made, _) = fitted(attributes, case.to_internal(attributes, patched)?)?;
                attributes.notes.replace(object, made);
            }
            if hook.is_repeated() && !is_again {
                attributes.notes.leave(id, object);
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Plugin for Mutating {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        may_ask(attributes)
    }

    async fn admit(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
        handles: &Handles,
    ) -> Result<(), Status> {
        self.run(attributes, object, handles, false).await
    }

    async fn readmit(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
        handles: &Handles,
    ) -> Result<(), Status> {
        self.run(attributes, object, handles, true).await
    }
}

/// Judges without changing anything.
pub(super) struct Validating {
    kind: (&'static str, &'static str),
    make: fn(&Value) -> Vec<Hook>,
    compiled: Compiled<Vec<Hook>>,
}

impl Validating {
    /// ValidatingAdmissionWebhook.
    pub(super) fn webhooks() -> Self {
        let kind = (GROUP, "validatingwebhookconfigurations");
        Self { kind, make: Hook::all, compiled: Compiled::default() }
    }

    /// Policies that are components; none until their definition is installed.
    pub(super) fn components() -> Self {
        let kind = ("admission.coracle.dev", "wasmadmissionpolicies");
        Self { kind, make: Hook::component, compiled: Compiled::default() }
    }
}

#[async_trait]
impl Plugin for Validating {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        may_ask(attributes) && !attributes.row.is(self.kind.0, self.kind.1)
    }

    async fn validate(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
        handles: &Handles,
    ) -> Result<(), Status> {
        let configurations = hooks(self.kind, &self.compiled, self.make, handles).await?;
        if configurations.is_empty() {
            return Ok(());
        }
        let namespace = namespace_of(attributes, handles).await?;
        let all = configurations.iter().flat_map(|configuration| configuration.iter());
        let asked = all.map(|hook| hook.ask(attributes, object, &namespace, handles, false));
        join_all(asked).await.into_iter().try_for_each(|answer| answer.map(drop))
    }
}

impl Hook {
    /// How long it may take.
    fn limit(&self) -> Duration {
        let given = |key: &str| self.policy.spec.get(key).and_then(Value::as_u64);
        match self.way {
            Way::Server(_) => Duration::from_secs(given("timeoutSeconds").unwrap_or(10)),
            Way::Component(..) => Duration::from_millis(given("timeoutMilliseconds").unwrap_or(1000)),
        }
    }

    /// The version of the review that it wants; `None` when it knows none of ours.
    fn review_version(&self) -> Option<&str> {
        if matches!(self.way, Way::Component(..)) {
            return Some("v1");
        }
        let versions = items(&self.policy.spec, "admissionReviewVersions").iter().filter_map(Value::as_str);
        versions.into_iter().find(|version| matches!(*version, "v1" | "v1beta1"))
    }
}

/// Whether an object is a review of this version.
fn is_review(object: &Value, version: &str) -> bool {
    meta::kind(object) == "AdmissionReview"
        && meta::api_version(object) == format!("admission.k8s.io/{version}")
}
