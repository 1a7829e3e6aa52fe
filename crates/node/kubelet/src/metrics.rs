//! The metrics that the kubelet records as it works, with the names, labels, and buckets of Kubernetes. Those that
//! describe current state are computed on scrape in `stats`. Fake nodes record nothing.

use std::time::Duration;

use coracle_metrics::{buckets, metrics};

const POD_START_BUCKETS: [f64; 25] = [
    0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 45.0, 60.0, 120.0, 180.0, 240.0, 300.0, 360.0,
    480.0, 600.0, 900.0, 1200.0, 1800.0, 2700.0, 3600.0,
];
const RUNTIME_BUCKETS: [f64; 14] = buckets::exponential(0.005, 2.5);
const STORAGE_BUCKETS: [f64; 13] =
    [0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0];

metrics! {
    /// The counters and histograms of one kubelet.
    pub(crate) struct KubeletMetrics {
        /// Seconds from when the kubelet first saw a pending pod until the pod ran.
        pub(crate) pod_start: Histogram("kubelet_pod_start_duration_seconds", [], &POD_START_BUCKETS),
        /// Seconds from when the kubelet first saw a pod until its first sync began.
        pub(crate) worker_start: Histogram("kubelet_pod_worker_start_duration_seconds", [], &buckets::DEFAULT),
        /// Duration of a pod sync in seconds, by its cause: `create`, `update`, `sync`, `kill`, or `terminated`.
        pub(crate) pod_sync: Histogram("kubelet_pod_worker_duration_seconds", ["operation_type"], &buckets::DEFAULT),
        /// Seconds to list all sandboxes and containers and compare them with the known state.
        pub(crate) relist: Histogram("kubelet_pleg_relist_duration_seconds", [], &buckets::DEFAULT),
        /// Seconds between relists. This is about 60 while the runtime's event stream works.
        pub(crate) relist_interval: Histogram("kubelet_pleg_relist_interval_seconds", [], &buckets::DEFAULT),
        /// Number of evicted pods, by the threshold or limit that was exceeded.
        pub(crate) evictions: Counter("kubelet_evictions", ["eviction_signal"]),
        /// Number of corrupt files that the node has found in its data directory.
        pub(crate) corrupt_files: Counter("coracle_node_corrupt_files_total", []),
        /// Number of container runtime calls.
        runtime_calls: Counter("kubelet_runtime_operations_total", ["operation_type"]),
        /// Number of container runtime calls that failed.
        runtime_errors: Counter("kubelet_runtime_operations_errors_total", ["operation_type"]),
        /// Duration of a container runtime call in seconds.
        runtime_duration:
            Histogram("kubelet_runtime_operations_duration_seconds", ["operation_type"], &RUNTIME_BUCKETS),
        /// Seconds to set up a volume or refresh its contents.
        storage: Histogram(
            "storage_operation_duration_seconds",
            ["migrated", "operation_name", "status", "volume_plugin"],
            &STORAGE_BUCKETS,
        ),
        /// Number of image volume mounts requested from the runtime.
        image_mounts: Counter("kubelet_image_volume_requested_total", []),
        /// Number of image volume mounts in containers that the runtime created.
        image_mount_successes: Counter("kubelet_image_volume_mounted_succeed_total", []),
        /// Number of image volume mounts in containers that the runtime failed to create.
        image_mount_errors: Counter("kubelet_image_volume_mounted_errors_total", []),
    }
}

impl KubeletMetrics {
    /// Records a call of the CRI method `method`.
    pub(crate) fn record_runtime_call(&self, method: &str, duration: Duration, has_failed: bool) {
        let operation = [operation_type(method)];
        self.runtime_calls.with(operation).inc();
        self.runtime_errors.with(operation).add(has_failed);
        self.runtime_duration.with(operation).observe(duration);
    }

    pub(crate) fn record_volume_mount(&self, plugin: &str, duration: Duration, has_failed: bool) {
        let status = if has_failed { "fail-unknown" } else { "success" };
        self.storage.with(["false", "volume_mount", status, plugin]).observe(duration);
    }

    /// Records the creation of a container that has `count` image volume mounts.
    pub(crate) fn record_image_mounts(&self, count: usize, has_failed: bool) {
        self.image_mounts.with([]).add(count);
        let outcome = if has_failed { &self.image_mount_errors } else { &self.image_mount_successes };
        outcome.with([]).add(count);
    }
}

/// Kubernetes' label value for a CRI method.
fn operation_type(method: &str) -> &str {
    match method {
        "Attach" => "attach",
        "ContainerStatus" => "container_status",
        "CreateContainer" => "create_container",
        "Exec" => "exec",
        "ExecSync" => "exec_sync",
        "GetContainerEvents" => "get_container_events",
        "ImageFsInfo" => "image_fs_info",
        "ImageStatus" => "image_status",
        "ListContainerStats" => "list_container_stats",
        "ListContainers" => "list_containers",
        "ListImages" => "list_images",
        "ListPodSandbox" => "list_podsandbox",
        "ListPodSandboxMetrics" => "list_podsandbox_metrics",
        "ListPodSandboxStats" => "list_podsandbox_stats",
        "PodSandboxStatus" => "podsandbox_status",
        "PortForward" => "port_forward",
        "PullImage" => "pull_image",
        "RemoveContainer" => "remove_container",
        "RemoveImage" => "remove_image",
        "RemovePodSandbox" => "remove_podsandbox",
        "ReopenContainerLog" => "reopen_container_log",
        "RunPodSandbox" => "run_podsandbox",
        "StartContainer" => "start_container",
        "Status" => "status",
        "StopContainer" => "stop_container",
        "StopPodSandbox" => "stop_podsandbox",
        "UpdateContainerResources" => "update_container",
        "UpdateRuntimeConfig" => "update_runtime_config",
        "Version" => "version",
        other => other,
    }
}
