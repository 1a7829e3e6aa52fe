//! The pod strategy: grace periods, and eviction subject to disruption budgets.

use std::sync::Arc;

use coracle_api::meta;
use coracle_api::meta::text;
use coracle_api::resource::Subresource;
use coracle_api::selector::LabelSelector;
use coracle_api::status::Status;
use coracle_api::time;
use coracle_api::user::UserInfo;
use coracle_api_semantics::decode::Decoded;
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::registry::conditions::set_condition;
use crate::registry::create::created_status;
use crate::registry::guaranteed_update::{ObjectUpdate, UpdateTarget, UpdatedObject};
use crate::registry::options::DeleteOptions;
use crate::registry::preconditions::check_preconditions;
use crate::registry::read::object_key;
use crate::registry::strategy::Strategy;
use crate::registry::unstored::posted_attributes;
use crate::registry::{Registry, Reply, binding, bodies};
use crate::request::Call;
use crate::resources::{ResourceRow, failure};
use crate::storage::{KeyScope, ObjectKey, VersionMatch};

/// The `Retry-After` of an eviction whose budget has an outdated status.
const EVICTION_RETRY_S: u32 = 10;

/// The version before `policy/v1`, which old clients still evict pods by.
const OLD_POLICY: &str = "policy/v1beta1";

pub(super) struct PodStrategy;

impl Strategy for PodStrategy {
    /// Loads the pod cache, which the Node authorizer needs.
    fn post_start<'a>(&'a self, registry: &'a Registry) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Err(status) = registry.0.lister.list("", "pods").await {
                tracing::warn!(%status, "failed to list pods, retrying on the next request");
            }
        })
    }

    /// Unscheduled and finished pods get no grace; the kubelet completes the deletion of the others.
    fn grace_period_s(&self, pod: &Value, options: &DeleteOptions) -> Option<i64> {
        let own =
            pod.pointer("/spec/terminationGracePeriodSeconds").and_then(Value::as_i64).unwrap_or_default();
        let is_unscheduled =
            pod.pointer("/spec/nodeName").and_then(Value::as_str).unwrap_or_default().is_empty();
        let phase = pod.pointer("/status/phase").and_then(Value::as_str).unwrap_or_default();
        Some(match options.grace_period_s.unwrap_or(own) {
            _ if is_unscheduled || matches!(phase, "Failed" | "Succeeded") => 0,
            seconds if seconds < 0 => 1,
            seconds => seconds,
        })
    }

    fn handle_virtual<'a>(
        &self,
        registry: &'a Registry,
        row: &'a Arc<ResourceRow>,
        subresource: Option<&'a Subresource>,
        call: &'a Call,
    ) -> Option<BoxFuture<'a, Result<Reply, Status>>> {
        let sub = subresource?;
        match &*sub.name {
            "binding" => Some(Box::pin(binding::bind(registry, row, sub, call))),
            "eviction" => Some(Box::pin(evict(registry, row, sub, call))),
            _ => None,
        }
    }
}

/// Counts a disruption against a budget.
struct CountDisruption<'a> {
    pod: &'a str,
    now: Timestamp,
}

impl ObjectUpdate for CountDisruption<'_> {
    fn apply(&self, stored: &Value) -> Result<UpdatedObject, Status> {
        let status =
            |key: &str| stored.pointer(&format!("/status/{key}")).and_then(Value::as_i64).unwrap_or_default();
        if status("observedGeneration") < meta::generation(stored) {
            let message = format!(
                "The disruption budget {} is still being processed by the server.",
                meta::name(stored)
            );
            return Err(over_budget(message, EVICTION_RETRY_S));
        }
        let allowed = status("disruptionsAllowed");
        if allowed < 0 {
            return Err(negative_budget(meta::name(stored)));
        }
        if allowed == 0 {
            let message = format!(
                "The disruption budget {} needs {} healthy pods and has {} currently",
                meta::name(stored),
                status("desiredHealthy"),
                status("currentHealthy")
            );
            return Err(over_budget(message, 0));
        }
        let mut budget = stored.clone();
        budget["status"]["disruptionsAllowed"] = json!(allowed - 1);
        budget["status"]["disruptedPods"][self.pod] = json!(time::format_seconds(self.now));
        if allowed == 1 {
            let exhausted = json!({"type": "DisruptionAllowed", "status": "False", "reason": "InsufficientPods",
                "message": "", "observedGeneration": status("observedGeneration")});
            set_condition(&mut budget, exhausted, self.now);
        }
        Ok(budget.into())
    }
}

fn over_budget(message: String, retry_after_s: u32) -> Status {
    let what = "Cannot evict pod as it would violate the pod's disruption budget.";
    Status::too_many_requests(what, retry_after_s).with_cause("DisruptionBudget", message, "")
}

fn negative_budget(budget: &str) -> Status {
    let message = "pdb disruptions allowed is negative";
    let cause = format!("The disruption budget {budget} does not allow evicting pods currently: {message}");
    Status::forbidden("policy", "poddisruptionbudget", budget, message).with_cause(
        "DisruptionBudget",
        cause,
        "",
    )
}

/// Sets the `DisruptionTarget` condition on an evicted pod.
struct MarkEvicted<'a> {
    row: &'a ResourceRow,
    options: &'a DeleteOptions,
    now: Timestamp,
}

impl ObjectUpdate for MarkEvicted<'_> {
    fn apply(&self, stored: &Value) -> Result<UpdatedObject, Status> {
        let revision = meta::resource_version(stored).parse().unwrap_or_default();
        check_preconditions(self.row, meta::name(stored), stored, revision, self.options)?;
        let mut pod = stored.clone();
        let condition = json!({"type": "DisruptionTarget", "status": "True", "lastProbeTime": null,
            "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting"});
        set_condition(&mut pod, condition, self.now);
        Ok(pod.into())
    }
}

/// Sets `DisruptionTarget` and returns the delete options, with any resourceVersion precondition advanced
/// to that write.
async fn mark_evicted(
    registry: &Registry,
    row: &Arc<ResourceRow>,
    key: &ObjectKey,
    user: &UserInfo,
    mut options: DeleteOptions,
) -> Result<DeleteOptions, Status> {
    if options.dry_run {
        return Ok(options);
    }
    let target = UpdateTarget::for_server(row, key, user, false);
    let mark_evicted = MarkEvicted { row, options: &options, now: crate::clock::now() };
    let updated = registry.guaranteed_update(&target, &mark_evicted).await?;
    if options.resource_version.is_some() {
        let pod: Value = serde_json::from_slice(&updated.body).map_err(Status::internal)?;
        options.resource_version = Some(meta::resource_version(&pod).to_owned());
    }
    Ok(options)
}

/// POST of an Eviction to a pod.
async fn evict(
    registry: &Registry,
    row: &Arc<ResourceRow>,
    sub: &Subresource,
    call: &Call,
) -> Result<Reply, Status> {
    let Decoded { value: mut eviction, warnings } =
        bodies::decode_subresource(row, sub, call, Some(OLD_POLICY))?;
    let key = object_key(row, call)?;
    bodies::ensure_namespace(&mut eviction, call.info.namespace.as_deref().unwrap_or_default())?;
    let write_options = call.write_options();
    let attributes = posted_attributes(row, "eviction", key.name(), call, &write_options);
    registry.0.admission.admit(&attributes, &mut eviction).await?;
    if meta::name(&eviction) != key.name() {
        return Err(Status::bad_request("name in URL does not match name in Eviction object"));
    }
    registry.0.admission.validate(&attributes, &eviction).await?;
    let mut options = match eviction.get("deleteOptions") {
        Some(options) => DeleteOptions::from_body(options)?,
        None => DeleteOptions::default(),
    };
    options.reject_ignore_read_errors("can not be set for pod eviction, try after removing the option")?;
    options.dry_run |= call.dry_run;
    options.is_admitted = true;
    let pod = registry
        .0
        .storage
        .get(&row.stored, &key, VersionMatch::MostRecent)
        .await?
        .and_then(|pod| pod.value());
    let pod = pod.ok_or_else(|| failure::object_not_found(row, key.name()))?;
    if counts_for_budgets(&pod) {
        count_disruption(registry, &key, &pod, &call.user, options.dry_run).await?;
    }
    let options = mark_evicted(registry, row, &key, &call.user, options).await?;
    registry.delete_object(row, &key, &call.user, &options).await?;
    Ok(created_status().with_warnings(warnings).with_warnings(attributes.output.into_warnings()))
}

/// Charges an eviction to the pod's budget.
async fn count_disruption(
    registry: &Registry,
    pod_key: &ObjectKey,
    pod: &Value,
    user: &UserInfo,
    dry_run: bool,
) -> Result<(), Status> {
    let namespace = meta::namespace(pod);
    let index = registry.resources();
    let Some(row) = index.find("policy", "v1", "poddisruptionbudgets") else { return Ok(()) };
    let budgets = registry.0.lister.list_latest(row, KeyScope::Namespace(namespace.to_owned())).await?;
    let mut matching = budgets.iter().filter(|budget| {
        let selector = budget.value().and_then(|value| value.pointer("/spec/selector").cloned());
        selector.and_then(|s| LabelSelector::from_json(&s).ok()).is_some_and(|s| s.matches_object(pod))
    });
    let Some(budget) = matching.next() else { return Ok(()) };
    if matching.next().is_some() {
        return Err(failure::internal_without_reason(
            "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
        ));
    }
    if !is_ready(pod) && budget.value().is_some_and(|value| allows_unhealthy_eviction(&value)) {
        return Ok(());
    }
    let key = row.key(namespace, budget.name())?;
    let target = UpdateTarget::for_server(row, &key, user, dry_run);
    registry
        .guaranteed_update(&target, &CountDisruption { pod: pod_key.name(), now: crate::clock::now() })
        .await
        .map(drop)
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod.pointer("/status/conditions").and_then(Value::as_array);
    conditions.into_iter().flatten().any(|one| text(one, "type") == "Ready" && text(one, "status") == "True")
}

/// Whether unready pods can be evicted without charging the budget: under `AlwaysAllow`, or while enough pods
/// are healthy.
fn allows_unhealthy_eviction(budget: &Value) -> bool {
    let policy = budget.pointer("/spec/unhealthyPodEvictionPolicy").and_then(Value::as_str);
    let status =
        |key: &str| budget.pointer(&format!("/status/{key}")).and_then(Value::as_i64).unwrap_or_default();
    let desired = status("desiredHealthy");
    policy == Some("AlwaysAllow") || (desired > 0 && status("currentHealthy") >= desired)
}

/// Whether an eviction counts as a disruption: not for pending, finished or terminating pods.
fn counts_for_budgets(pod: &Value) -> bool {
    let phase = pod.pointer("/status/phase").and_then(Value::as_str).unwrap_or_default();
    !meta::is_deleting(pod) && !matches!(phase, "Pending" | "Succeeded" | "Failed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unready_pods_do_not_consume_a_healthy_budget() {
        let budget = |policy: &str, healthy: i64| {
            json!({"spec": {"unhealthyPodEvictionPolicy": policy},
                "status": {"currentHealthy": healthy, "desiredHealthy": 2, "disruptionsAllowed": 0}})
        };
        assert!(allows_unhealthy_eviction(&budget("IfHealthyBudget", 2)));
        assert!(!allows_unhealthy_eviction(&budget("IfHealthyBudget", 1)));
        assert!(allows_unhealthy_eviction(&budget("AlwaysAllow", 1)));
        assert!(!allows_unhealthy_eviction(&json!({"spec": {}, "status": {}})), "not counted yet");
        assert!(is_ready(&json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}})));
        assert!(!is_ready(&json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}})));
    }

    #[test]
    fn reports_exhausted_budget() {
        let count_disruption = CountDisruption { pod: "p", now: Timestamp::UNIX_EPOCH };
        let budget = |left: i64| json!({"metadata": {"name": "b"}, "status": {"disruptionsAllowed": left}});
        let used = count_disruption.apply(&budget(1)).map(|desired| desired.object).unwrap();
        assert_eq!(used["status"]["conditions"][0]["reason"], "InsufficientPods");
        let roomy = count_disruption.apply(&budget(2)).map(|desired| desired.object).unwrap();
        assert!(roomy["status"].get("conditions").is_none());
        assert_eq!(count_disruption.apply(&budget(-1)).err().unwrap().code, 403);
    }

    #[test]
    fn eviction_consumes_budget() {
        let count_disruption = CountDisruption { pod: "p", now: Timestamp::UNIX_EPOCH };
        let budget = json!({"metadata": {"name": "b"}, "status": {"disruptionsAllowed": 1}});
        let used = count_disruption.apply(&budget).map(|desired| desired.object).unwrap();
        assert!(used["status"]["disruptedPods"]["p"].is_string());
        let retry = |budget: &Value| {
            let rejection = count_disruption.apply(budget).err().unwrap();
            (rejection.code, rejection.details.unwrap().retry_after_seconds)
        };
        assert_eq!(retry(&used), (429, 0));
        let unseen = json!({"metadata": {"name": "b", "generation": 2}, "status": {"observedGeneration": 1}});
        assert_eq!(retry(&unseen), (429, EVICTION_RETRY_S));
    }
}
