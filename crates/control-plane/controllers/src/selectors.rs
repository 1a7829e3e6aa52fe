//! Finds the Services that select a pod, and the pods that a selector matches, without scanning the namespace.

use std::sync::Arc;

use coracle_client::Informer;
use coracle_objects::object;
use coracle_objects::object::Labels;
use k8s_openapi::api::core::v1::{Pod, Service};

/// The index of Services by one label of their selector.
const BY_SELECTOR: &str = "selector";
/// The index of pods by each of their labels.
const BY_LABEL: &str = "label";
/// Bounds the index memory per pod. A pod with more labels is indexed by its namespace and checked on every lookup.
const INDEXED_LABELS_MAX: usize = 32;

/// Adds the index that [`pods_with_labels`] needs.
pub(crate) fn index_by_label(pods: &Informer<Pod>) {
    pods.add_index(BY_LABEL, |pod| {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        match &pod.metadata.labels {
            Some(labels) if labels.len() > INDEXED_LABELS_MAX => vec![namespace.to_owned()],
            Some(labels) => label_index_keys(namespace, labels).collect(),
            None => Vec::new(),
        }
    });
}

/// The pods of a namespace that have all of these labels, ordered by name.
pub(crate) fn pods_with_labels(pods: &Informer<Pod>, namespace: &str, labels: &Labels) -> Vec<Arc<Pod>> {
    let rarest = label_index_keys(namespace, labels).min_by_key(|bucket| pods.bucket_len(BY_LABEL, bucket));
    let Some(rarest) = rarest else { return pods.list_in(namespace) };
    let mut found = pods.by_index(BY_LABEL, &rarest);
    found.extend(pods.by_index(BY_LABEL, namespace));
    found.retain(|pod| object::has_labels(labels, pod.metadata.labels.as_ref()));
    found.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
    // A pod can move to the second bucket between the lookups.
    found.dedup_by(|a, b| a.metadata.name == b.metadata.name);
    found
}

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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::Fixture;

    fn labels(text: &str) -> Labels {
        text.split_whitespace().map(|key| (key.to_owned(), "x".to_owned())).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn finds_pods_by_label_with_a_bounded_index() {
        let many: Vec<_> = (0..INDEXED_LABELS_MAX).map(|number| number.to_string()).collect();
        let many = format!("web {}", many.join(" "));
        let pods = [
            ("ns", "a", &*many),
            ("ns", "b", "web v2"),
            ("ns", "c", "v2"),
            ("ns", "d", ""),
            ("other", "e", "web"),
        ];
        let fixture = Fixture::new(&pods.map(|(namespace, name, keys)| {
            let metadata = json!({ "namespace": namespace, "name": name, "labels": labels(keys) });
            ("pods", json!({ "metadata": metadata, "spec": { "containers": [] } }))
        }));
        let pods = fixture.informers.get::<Pod>();
        index_by_label(&pods);
        pods.synced().await;
        for (selector, expected) in [("web", "ab"), ("web v2", "b"), ("7", "a"), ("db", ""), ("", "abcd")] {
            let found = pods_with_labels(&pods, "ns", &labels(selector));
            let names: String = found.iter().map(|pod| object::name(&pod.metadata)).collect();
            assert_eq!(names, expected, "{selector}");
        }
        assert_eq!(pods.bucket_len(BY_LABEL, "ns/7=x"), 0);
    }
}
