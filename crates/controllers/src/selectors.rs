//! Finds the Services that select a pod's labels without scanning the namespace.

use std::sync::Arc;

use coracle_client::Informer;
use coracle_plan::object::{self, Labels};
use k8s_openapi::api::core::v1::Service;

/// The index of Services by one label of their selector.
const BY_SELECTOR: &str = "selector";

/// Adds the index that [`services_selecting`] needs.
pub(crate) fn index_by_selector(services: &Informer<Service>) {
    services.add_index(BY_SELECTOR, |service| selector_index_key(service).into_iter().collect());
}

/// The Services of a namespace that select these labels.
pub(crate) fn services_selecting(
    services: &Informer<Service>,
    namespace: &str,
    labels: &Labels,
) -> Vec<Arc<Service>> {
    let candidates =
        label_index_keys(namespace, labels).flat_map(|bucket| services.by_index(BY_SELECTOR, &bucket));
    candidates.filter(|service| selects(service, labels)).collect()
}

/// Whether a Service has a selector, and it matches.
pub(crate) fn selects(service: &Service, labels: &Labels) -> bool {
    selector(service).is_some_and(|selector| object::has_labels(selector, Some(labels)))
}

/// One bucket for each label.
pub(crate) fn label_index_keys(namespace: &str, labels: &Labels) -> impl Iterator<Item = String> {
    labels.iter().map(move |label| bucket(namespace, label))
}

/// The Service's index key, one of the [`label_index_keys`] of every pod it selects. Any selector label would
/// work; the one whose value best matches the Service's name is least likely to be shared.
pub(crate) fn selector_index_key(service: &Service) -> Option<String> {
    let name = object::name(&service.metadata);
    let label =
        selector(service)?.iter().max_by_key(|(_, value)| (name.contains(value.as_str()), value.len()))?;
    Some(bucket(service.metadata.namespace.as_deref().unwrap_or_default(), label))
}

fn selector(service: &Service) -> Option<&Labels> {
    service.spec.as_ref()?.selector.as_ref().filter(|selector| !selector.is_empty())
}

fn bucket(namespace: &str, (key, value): (&String, &String)) -> String {
    format!("{namespace}/{key}={value}")
}
