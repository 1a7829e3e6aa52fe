//! Has a pod's node download and compile the next version's images before a controller stops the pod.
//!
//! The controller writes the request to the [`PREFETCH`] annotation, and the kubelet reports in the [`PREFETCHED`]
//! condition. The condition does not identify its request, so the two take turns: a request is withdrawn only after the
//! kubelet has reported on it, and the next is written only after the kubelet has removed the condition.

use coracle_json::ToJson as _;
use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use coracle_objects::pod::health::FailureReason;
use coracle_objects::well_known::PREFETCH;
use k8s_openapi::api::core::v1::{Container, Pod, PodCondition, PodSpec};

/// Pod condition: whether the node has the images in [`PREFETCH`]. Its reason is [`FailureReason::InvalidImage`] if a
/// retry cannot help.
pub const PREFETCHED: &str = "coracle.dev/Prefetched";

/// The progress of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The node has the images, or nothing is needed.
    Done,
    /// The node is working or retrying. The message may be empty.
    Pending(String),
    /// An image is invalid, missing or denied, or does not compile.
    Failed(String),
}

/// Requests the images of `next` on the pod's node, or withdraws the request if `next` is `None`. Call it again whenever
/// the pod changes. It needs permission to update the pod.
///
/// Nothing is needed for a pod that is not ready, which includes those on offline nodes, because stopping it causes no
/// further downtime.
pub fn sync(pod: &Pod, next: Option<&PodSpec>, plan: &mut Plan) -> Progress {
    let request = pod.spec.as_ref().zip(next).and_then(|(current, next)| request(current, next));
    if !object::is_active(pod) || (request.is_some() && !object::is_ready(pod)) {
        return Progress::Done;
    }

    let desired = match request.as_ref().map(PodSpec::to_json).transpose() {
        Ok(desired) => desired,
        Err(error) => {
            plan.write(Write::unencodable(pod, &error));
            return Progress::Pending(String::new());
        }
    };

    let requested = object::annotation(&pod.metadata, PREFETCH);
    let report = object::pod_condition(pod, PREFETCHED);
    match (requested, report) {
        (Some(_), Some(report)) if requested == desired.as_deref() => return progress(report),
        (Some(_), Some(_)) => plan.write(write_request(pod, None)),
        (None, None) if desired.is_some() => plan.write(write_request(pod, desired.as_deref())),
        // There is nothing to request, or it is the kubelet's turn.
        _ => {}
    }
    if desired.is_some() { Progress::Pending(String::new()) } else { Progress::Done }
}

/// Whether a pod has a request, or a report on one that was withdrawn.
#[must_use]
pub fn is_involved(pod: &Pod) -> bool {
    object::annotation(&pod.metadata, PREFETCH).is_some() || object::pod_condition(pod, PREFETCHED).is_some()
}

fn progress(report: &PodCondition) -> Progress {
    let message = report.message.clone().unwrap_or_default();
    if report.status == "True" {
        Progress::Done
    } else if report.reason.as_deref() == Some(FailureReason::InvalidImage.as_str()) {
        Progress::Failed(message)
    } else {
        Progress::Pending(message)
    }
}

fn write_request(pod: &Pod, request: Option<&str>) -> Write {
    let mut changed = pod.clone();
    let annotations = changed.metadata.annotations.get_or_insert_default();
    match request {
        Some(request) => annotations.insert(PREFETCH.to_owned(), request.to_owned()),
        None => annotations.remove(PREFETCH),
    };

    // The turns depend on the update's resourceVersion precondition.
    Write::update(&changed)
}

/// The containers of `next` whose images the node may lack.
fn request(current: &PodSpec, next: &PodSpec) -> Option<PodSpec> {
    // A node can read only the Secrets of its pods, so such a pull could never succeed.
    let readable = current.image_pull_secrets.as_deref().unwrap_or_default();
    if next.image_pull_secrets.iter().flatten().any(|secret| !readable.contains(secret)) {
        return None;
    }
    let needed = all_containers(next).filter(|new| {
        new.image_pull_policy.as_deref() == Some("Always")
            || all_containers(current).all(|old| old.image != new.image)
    });
    let containers: Vec<Container> = needed
        .map(|new| Container {
            name: new.name.clone(),
            image: new.image.clone(),
            image_pull_policy: new.image_pull_policy.clone(),
            ..Container::default()
        })
        .collect();
    (!containers.is_empty()).then(|| PodSpec { containers, ..PodSpec::default() })
}

fn all_containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers.iter().flatten().chain(&spec.containers)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn spec(image: &str) -> PodSpec {
        serde_json::from_value(json!({"containers": [{"name": "c", "image": image}]})).unwrap()
    }

    fn annotation(image: &str) -> String {
        spec(image).to_json().unwrap()
    }

    /// A ready pod that runs `v1`, with the image that is requested and the reason that is reported.
    fn pod(requested: Option<&str>, reported: Option<&str>) -> Pod {
        let mut conditions = vec![json!({"type": "Ready", "status": "True"})];
        if let Some(reason) = reported {
            let status = if reason == "Pulled" { "True" } else { "False" };
            conditions
                .push(json!({"type": PREFETCHED, "status": status, "reason": reason, "message": "text"}));
        }

        let pod = json!({"spec": spec("v1"), "status": {"conditions": conditions}});
        let mut pod: Pod = serde_json::from_value(pod).unwrap();
        pod.metadata.annotations = requested.map(|image| [(PREFETCH.to_owned(), annotation(image))].into());
        pod
    }

    #[test]
    fn controller_and_kubelet_take_turns() {
        let waiting = || Progress::Pending(String::new());
        for (requested, reported, next, expected, written) in [
            (None, None, None, Progress::Done, None),
            (None, None, Some("v1"), Progress::Done, None),
            (None, None, Some("v2"), waiting(), Some(Some("v2"))),
            (Some("v2"), None, Some("v2"), waiting(), None),
            (Some("v2"), Some("ErrImagePull"), Some("v2"), Progress::Pending("text".to_owned()), None),
            (Some("v2"), Some("InvalidImage"), Some("v2"), Progress::Failed("text".to_owned()), None),
            (Some("v2"), Some("Pulled"), Some("v2"), Progress::Done, None),
            // A report on `v2` must never count for `v3`.
            (Some("v2"), None, Some("v3"), waiting(), None),
            (Some("v2"), Some("Pulled"), Some("v3"), waiting(), Some(None)),
            (None, Some("InvalidImage"), Some("v3"), waiting(), None),
            (Some("v2"), None, None, Progress::Done, None),
            (Some("v2"), Some("Pulling"), None, Progress::Done, Some(None)),
        ] {
            let case = format!("{requested:?} {reported:?} {next:?}");
            let mut plan = Plan::default();
            assert_eq!(
                sync(&pod(requested, reported), next.map(spec).as_ref(), &mut plan),
                expected,
                "{case}"
            );

            let found = plan.writes().next().map(|write| {
                let Write::Update { object, .. } = write else { panic!("expected an update") };
                object["metadata"]["annotations"][PREFETCH].as_str().map(str::to_owned)
            });
            assert_eq!(found, written.map(|image| image.map(annotation)), "{case}");
        }
    }
}
