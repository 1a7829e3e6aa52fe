//! Decides which runs share their pods.

use std::sync::Arc;

use coracle_apps_types::{Run, RunKind, RunTask};
use coracle_util::image::{Digest, Reference, builtin};
use serde_json::Value;

use crate::requests::namespace;

/// The pod that a run needs.
pub(crate) struct Template {
    /// The name of its pool, which is also a label of the pod.
    pub(super) pool: Arc<str>,
    pub(super) namespace: String,
    pub(super) pod: Value,
    pub(super) is_reused: bool,
}

impl Template {
    /// Uploaded modules share their pods, because each attempt names its image.
    pub(super) fn new(server: u64, run: &Run, task: &RunTask) -> Self {
        let mut shared = task.pod.clone();
        if let (Some(_), Some(image)) = (&run.spec.module, shared.pointer_mut("/spec/containers/0/image")) {
            *image = Value::Null;
        }
        let digest = Digest::of(format!("{server} {} {shared}", namespace(run)).as_bytes());
        Self {
            pool: format!("{:.32}", digest.to_hex()).into(),
            namespace: namespace(run).to_owned(),
            pod: task.pod.clone(),
            is_reused: reuses_pod(run, task),
        }
    }
}

/// Whether the pod stays for further runs. Commands and schedules are too rare for that, and a tag may have moved.
fn reuses_pod(run: &Run, task: &RunTask) -> bool {
    let image = task.pod["spec"]["containers"][0]["image"].as_str().unwrap_or_default();
    let is_pinned =
        image.parse::<Reference>().is_ok_and(|image| image.digest().is_some() || builtin::is_builtin(&image));
    is_pinned && run.spec.user.is_some() && matches!(run.spec.kind, RunKind::Job | RunKind::Module)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    // Threat model: Runs
    #[test]
    fn only_uploaded_modules_share_pods_that_differ_in_their_image() {
        let pool = |is_upload: bool, image: &str, network: &str| {
            let mut run = Run::default();
            run.spec.module = is_upload.then(|| image.to_owned());
            let pod = json!({"metadata": {"annotations": {"network": network}}, "spec": {"containers": [{"image": image}]}});
            Template::new(0, &run, &RunTask { pod, ..RunTask::default() }).pool
        };
        assert_eq!(pool(true, "a", "none"), pool(true, "b", "none"));
        assert_ne!(pool(true, "a", "none"), pool(true, "a", "pod"));
        assert_ne!(pool(false, "a", "none"), pool(false, "b", "none"));
    }

    #[test]
    fn a_tag_is_resolved_again_for_each_run() {
        let mut run = Run::default();
        run.spec.user = Some("ann".to_owned());
        let pinned = format!("example.com/app@sha256:{}", "0".repeat(64));
        for (image, expected) in
            [(&*pinned, true), ("coracle.local/samples/cli", true), ("example.com/app:1", false)]
        {
            let task =
                RunTask { pod: json!({"spec": {"containers": [{"image": image}]}}), ..RunTask::default() };
            assert_eq!(reuses_pod(&run, &task), expected, "{image}");
        }
    }
}
