//! Horizontal pod autoscaling: watches autoscalers and queries the metrics APIs for their pods.

pub(crate) mod plan;

use std::collections::HashMap;

use coracle_api::selector::LabelSelector;
use coracle_client::driver::{Controller, Driver, PlanOutcome, SnapshotError, path};
use coracle_client::{Delta, Informer, Informers, ObjectKey, api_message};
use coracle_json::FromJson;
use coracle_objects::action::{Plan, ResourceType};
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v1::Scale;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, MetricIdentifier, MetricSpec};
use k8s_openapi::api::core::v1::Pod;
use kube::core::GroupVersionKind;
use kube::discovery::pinned_kind;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use self::plan::{AutoscalerPlan, ScaleHistory, Snapshot, Workload};
use crate::discovery::resource_type_of;

pub(crate) const NAME: &str = "horizontal-pod-autoscaler";

/// Maximum metrics fetched for one autoscaler. The next one counts as unavailable, which prevents scaling down.
const METRICS_MAX: usize = 32;

const POD_METRICS: &str = "/apis/metrics.k8s.io/v1beta1";
const CUSTOM_METRICS: &str = "/apis/custom.metrics.k8s.io/v1beta2";
const EXTERNAL_METRICS: &str = "/apis/external.metrics.k8s.io/v1beta1";

pub(crate) struct Autoscaling {
    client: kube::Client,
    autoscalers: Informer<HorizontalPodAutoscaler>,
    pods: Informer<Pod>,
    histories: Mutex<HashMap<ObjectKey, ScaleHistory>>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<Autoscaling> {
    let autoscalers = informers.get::<HorizontalPodAutoscaler>();
    let pods = informers.get::<Pod>();
    let controller = Autoscaling {
        client: client.clone(),
        autoscalers: autoscalers.clone(),
        pods: pods.clone(),
        histories: Mutex::default(),
    };
    Driver::new(client.clone(), controller)
        .watch(&autoscalers, |change, queue| match change {
            // Ignore status updates: the plan requeues itself periodically.
            Delta::Updated { old, new } if old.spec == new.spec => {}
            _ => queue.add(ObjectKey::of(&**change.object())),
        })
        .depends_on(&pods)
}

impl Autoscaling {
    /// Sends a GET request. The error is the API server's message.
    async fn get<T: FromJson>(&self, path: &str) -> Result<T, String> {
        let request = http::Request::get(path).body(Vec::new()).map_err(|error| error.to_string())?;
        let json = self.client.request_text(request).await.map_err(|error| api_message(&error))?;
        T::from_json(&json).map_err(|error| api_message(&kube::Error::SerdeError(error)))
    }

    async fn resolve_kind(&self, api_version: Option<&str>, kind: &str) -> Result<ResourceType, String> {
        let api_version = api_version.unwrap_or("v1");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let gvk = GroupVersionKind::gvk(group, version, kind);
        let found = pinned_kind(&self.client, &gvk).await.map_err(|error| match &error {
            kube::Error::Api(status) if status.code != 404 => api_message(&error),
            _ => format!("no matches for kind {kind:?} in version {api_version:?}"),
        });
        Ok(resource_type_of(&found?.0))
    }

    async fn workload(&self, autoscaler: &HorizontalPodAutoscaler) -> Result<Workload, String> {
        let target = &autoscaler.spec.scale_target_ref;
        let resource = self.resolve_kind(target.api_version.as_deref(), &target.kind).await?;
        let namespace = autoscaler.metadata.namespace.as_deref();
        let scale: Scale = self.get(&path(&resource, namespace, Some(&target.name), Some("scale"))).await?;
        Ok(Workload { resource, scale })
    }

    /// Fetches one metric from the matching metrics API.
    async fn fetch_metric(
        &self,
        metric: &MetricSpec,
        namespace: &str,
        selector: &str,
    ) -> Result<Value, String> {
        let pods = format!("labelSelector={}", encoded(selector));
        let path = if metric.resource.is_some() || metric.container_resource.is_some() {
            format!("{POD_METRICS}/namespaces/{namespace}/pods?{pods}")
        } else if let Some(source) = &metric.pods {
            let name = &source.metric.name;
            let of = selector_param(&source.metric, "metricLabelSelector");
            format!("{CUSTOM_METRICS}/namespaces/{namespace}/pods/*/{name}?{pods}&{of}")
        } else if let Some(source) = &metric.object {
            let object = &source.described_object;
            let resource = self.resolve_kind(object.api_version.as_deref(), &object.kind).await?;
            let dot = if resource.group.is_empty() { "" } else { "." };
            let plural = &resource.plural;
            let group = &resource.group;
            let object = &object.name;
            let name = &source.metric.name;
            let of = selector_param(&source.metric, "metricLabelSelector");
            format!("{CUSTOM_METRICS}/namespaces/{namespace}/{plural}{dot}{group}/{object}/{name}?{of}")
        } else if let Some(source) = &metric.external {
            let name = &source.metric.name;
            let of = selector_param(&source.metric, "labelSelector");
            format!("{EXTERNAL_METRICS}/namespaces/{namespace}/{name}?{of}")
        } else {
            return Ok(Value::Null);
        };
        self.get(&path).await
    }
}

fn encoded(text: &str) -> impl std::fmt::Display + '_ {
    utf8_percent_encode(text, NON_ALPHANUMERIC)
}

/// Formats a metric's selector as the query parameter `parameter`.
fn selector_param(metric: &MetricIdentifier, parameter: &str) -> String {
    let selector = metric.selector.as_ref().and_then(|selector| serde_json::to_value(selector).ok());
    let selector = selector.and_then(|selector| LabelSelector::from_json(&selector).ok());
    let text = selector.map(|selector| selector.to_string()).unwrap_or_default();
    format!("{parameter}={}", encoded(&text))
}

impl Controller for Autoscaling {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "horizontalpodautoscaler"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(autoscaler) = self.autoscalers.get_key(key) else {
            self.histories.lock().remove(key);
            return Ok(None);
        };
        let workload = self.workload(&autoscaler).await;
        let status = workload.as_ref().ok().and_then(|workload| workload.scale.status.as_ref());
        let text = status.and_then(|status| status.selector.clone()).unwrap_or_default();
        let selector = LabelSelector::parse(&text).unwrap_or_else(|_| LabelSelector::nothing());
        let mut pods = self.pods.list_in(&key.namespace);
        pods.retain(|pod| {
            let labels = pod.metadata.labels.as_ref();
            !text.is_empty() && selector.matches_with(|label| labels?.get(label).map(String::as_str))
        });
        let mut responses = Vec::new();
        let metrics = autoscaler.spec.metrics.as_deref().unwrap_or_default();
        for metric in metrics.iter().filter(|_| !text.is_empty()) {
            if responses.len() == METRICS_MAX {
                responses.push(Err(format!("only the first {METRICS_MAX} metrics are evaluated")));
                break;
            }
            responses.push(self.fetch_metric(metric, &key.namespace, &text).await);
        }
        let history = self.histories.lock().get(key).cloned().unwrap_or_default();
        Ok(Some(Snapshot { autoscaler, workload, pods, responses, history }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        let AutoscalerPlan { plan, history } = plan::plan(snapshot, now);
        let key = ObjectKey {
            namespace: snapshot.autoscaler.metadata.namespace.clone().unwrap_or_default(),
            name: object::name(&snapshot.autoscaler.metadata).to_owned(),
        };
        self.histories.lock().insert(key, history);
        plan
    }

    fn on_outcome(&self, key: &ObjectKey, outcome: &PlanOutcome) {
        if let Some(history) = self.histories.lock().get_mut(key) {
            history
                .record_outcome(outcome.written, outcome.failure.as_ref().map(|failure| failure.message()));
        }
    }
}
