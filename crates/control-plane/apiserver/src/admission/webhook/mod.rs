//! MutatingAdmissionWebhook and ValidatingAdmissionWebhook: external servers that mutate or reject writes.

mod call;
mod mutation;

use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_api::meta::{self, text};
use coracle_api::status::Status;
use futures::future::{BoxFuture, join_all};
use serde_json::{Value, json};

use super::compiled::CompileCache;
use super::metrics::WebhookOutcome;
use super::policy::{Policy, PolicyInvocation, Scope, match_resource, namespace_of};
use super::{Attributes, GROUP, Operation, Plugin, items};
use crate::admission::Handles;
use crate::metrics::Observed;
use crate::outbound::{self, AddressError, Server};

/// One webhook of a configuration.
struct Webhook {
    /// The name of its configuration. Webhooks in different ones can have the same name.
    configuration: String,
    /// Match conditions and failure policy, represented as an admission policy.
    policy: Arc<Policy>,
    /// The requests it applies to, as a `MatchResources`.
    criteria: Value,
    /// The server and path, or the error in its `clientConfig`.
    endpoint: Result<(Server, String), AddressError>,
}

impl Webhook {
    fn from_configuration(configuration: &Value) -> Vec<Self> {
        let each = items(configuration, "webhooks").iter().map(|webhook| {
            let field = |key: &str| webhook.get(key).cloned().unwrap_or_default();
            Self {
                configuration: meta::name(configuration).to_owned(),
                criteria: json!({
                    "resourceRules": field("rules"),
                    "namespaceSelector": field("namespaceSelector"),
                    "objectSelector": field("objectSelector"),
                    "matchPolicy": field("matchPolicy"),
                }),
                endpoint: outbound::parse_client_config(&field("clientConfig")),
                policy: Arc::new(Policy::new(
                    &json!({"metadata": {"name": text(webhook, "name")}, "spec": webhook}),
                )),
            }
        });
        // A webhook without rules is never called.
        each.filter(|hook| !items(&hook.criteria, "resourceRules").is_empty()).collect()
    }

    fn is_reinvocable(&self) -> bool {
        text(&self.policy.spec, "reinvocationPolicy") == "IfNeeded"
    }

    fn outcome_of(&self, result: &Result<Option<Vec<u8>>, call::CallError>) -> WebhookOutcome {
        match result {
            Ok(_) => WebhookOutcome::Allowed,
            Err(call::CallError::Denied(status)) => WebhookOutcome::Denied(status.code),
            Err(call::CallError::Failed(_)) if self.policy.fails_closed() => WebhookOutcome::FailedClosed,
            Err(call::CallError::Failed(_)) => WebhookOutcome::FailedOpen,
        }
    }

    /// Calls the webhook and returns its patch, if any; `None` if it does not match or is skipped.
    ///
    /// # Errors
    /// Its denial, or a call failure unless `failurePolicy` is `Ignore`.
    async fn invoke(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
        namespace: &Value,
        handles: &Handles,
        is_mutating: bool,
    ) -> Result<Option<(PolicyInvocation, Option<Vec<u8>>)>, Status> {
        let Some(matched_row) = match_resource(Some(&self.criteria), attributes, object, namespace, handles)
        else {
            return Ok(None);
        };
        let invocation = PolicyInvocation {
            policy: self.policy.clone(),
            binding: Value::Null,
            matched: matched_row,
            namespace: namespace.clone(),
            params: Ok(Value::Null),
        };
        let name = &self.policy.name;
        if !items(&self.policy.spec, "matchConditions").is_empty() {
            match Scope::new(&invocation, &Value::Null, attributes, object, handles).meets_conditions().await
            {
                Ok(true) => {}
                Ok(false) => return Ok(None),
                Err(why) if self.policy.fails_closed() => return Err(attributes.forbidden(why)),
                Err(_) => return Ok(None),
            }
        }
        if matches!(&self.endpoint, Ok((server, _)) if handles.outbound.skips(server).webhooks) {
            attributes.output.warn(format!("skipped admission webhook {name:?}, whose pods are simulated"));
            return Ok(None);
        }
        let has_effects = !matches!(text(&self.policy.spec, "sideEffects"), "None" | "NoneOnDryRun");
        if attributes.dry_run && has_effects {
            return Err(Status::bad_request(format!("admission webhook {name:?} does not support dry run")));
        }
        let started_at = Instant::now();
        let result = call::call(self, &invocation, attributes, object, handles, is_mutating).await;
        let operation = attributes.operation.as_str();
        let outcome = self.outcome_of(&result);
        handles.metrics.observe_webhook(name, operation, is_mutating, outcome, started_at.elapsed());
        match result {
            Ok(patch) => Ok(Some((invocation, patch))),
            Err(call::CallError::Denied(status)) => Err(*status),
            Err(call::CallError::Failed(why)) if self.policy.fails_closed() => {
                Err(Status::internal(format_args!("failed calling webhook {name:?}: {why}")))
            }
            Err(call::CallError::Failed(why)) => {
                tracing::warn!(%name, reason = %why, "failed to call admission webhook, failing open");
                Ok(Some((invocation, None)))
            }
        }
    }
}

/// Returns the webhooks of all configurations of one kind, ordered by configuration name.
async fn load_webhooks(
    plural: &str,
    compiled: &CompileCache<Vec<Webhook>>,
    handles: &Handles,
) -> Result<Vec<Arc<Vec<Webhook>>>, Status> {
    let stored = handles.lister.list(GROUP, plural).await?;
    if stored.is_empty() {
        return Ok(Vec::new());
    }
    Ok(compiled.get_or_compile(&stored, Webhook::from_configuration))
}

/// Whether webhooks apply to a request. Their own API group is exempt, so a broken one can be fixed.
fn webhooks_apply(attributes: &Attributes<'_>) -> bool {
    attributes.row.resource.group != GROUP
}

/// MutatingAdmissionWebhook.
#[derive(Default)]
pub(super) struct Mutating(CompileCache<Vec<Webhook>>);

impl Mutating {
    async fn run(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
        handles: &Handles,
        is_reinvocation: bool,
    ) -> Result<(), Status> {
        let configurations = load_webhooks("mutatingwebhookconfigurations", &self.0, handles).await?;
        if configurations.is_empty() {
            return Ok(());
        }
        // Boxed, since every write comes here, and few clusters have webhooks.
        Box::pin(Self::invoke_all(&configurations, attributes, object, handles, is_reinvocation)).await
    }

    async fn invoke_all(
        configurations: &[Arc<Vec<Webhook>>],
        attributes: &Attributes<'_>,
        object: &mut Value,
        handles: &Handles,
        is_reinvocation: bool,
    ) -> Result<(), Status> {
        let namespace = namespace_of(attributes, handles).await?;
        for hook in configurations.iter().flat_map(|configuration| configuration.iter()) {
            let id = format!("webhook {}/{}", hook.configuration, hook.policy.name);
            if is_reinvocation && !attributes.output.should_reinvoke(&id, object) {
                continue;
            }
            let started_at = Instant::now();
            let invoked = hook.invoke(attributes, object, &namespace, handles, true).await;
            Observed::add_wait(started_at.elapsed());
            let Some((invocation, patch)) = invoked? else { continue };
            if let Some(patch) = patch {
                if attributes.operation == Operation::Delete {
                    let why = "attempted to modify the object, which is not supported for this operation";
                    return Err(Status::internal(format_args!(
                        "admission webhook {:?} {why}",
                        hook.policy.name
                    )));
                }
                mutation::apply(&patch, &invocation, attributes, object)?;
            }
            if hook.is_reinvocable() && !is_reinvocation {
                attributes.output.record_invocation(id, object);
            }
        }
        mutation::finish_pass(attributes, object)
    }
}

impl Plugin for Mutating {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        webhooks_apply(attributes)
    }

    fn admit<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(self.run(attributes, object, handles, false))
    }

    fn reinvoke<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(self.run(attributes, object, handles, true))
    }
}

/// ValidatingAdmissionWebhook.
#[derive(Default)]
pub(super) struct Validating(CompileCache<Vec<Webhook>>);

impl Plugin for Validating {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        webhooks_apply(attributes)
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            mutation::check_kind(attributes)?;
            let configurations = load_webhooks("validatingwebhookconfigurations", &self.0, handles).await?;
            if configurations.is_empty() {
                return Ok(());
            }
            let namespace = namespace_of(attributes, handles).await?;
            let all = configurations.iter().flat_map(|configuration| configuration.iter());
            let calls = all.map(|hook| hook.invoke(attributes, object, &namespace, handles, false));
            let started_at = Instant::now();
            let results = join_all(calls).await;
            Observed::add_wait(started_at.elapsed());
            results.into_iter().try_for_each(|result| result.map(drop))
        })
    }
}

impl Webhook {
    fn timeout(&self) -> Duration {
        Duration::from_secs(self.policy.spec.get("timeoutSeconds").and_then(Value::as_u64).unwrap_or(10))
    }

    /// The preferred AdmissionReview version; `None` if it accepts no supported one.
    fn review_version(&self) -> Option<&str> {
        let versions = items(&self.policy.spec, "admissionReviewVersions").iter().filter_map(Value::as_str);
        versions.into_iter().find(|version| matches!(*version, "v1" | "v1beta1"))
    }
}
