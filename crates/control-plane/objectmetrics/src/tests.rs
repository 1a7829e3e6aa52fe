//! Tables of objects and their samples.

use serde_json::{Value, json};

use crate::{BATCH_OBJECTS, KINDS};

/// 1000 and 2000 in Unix seconds.
const EARLY: &str = "1970-01-01T00:16:40Z";
const LATE: &str = "1970-01-01T00:33:20Z";

fn encode(plural: &str, objects: &[Value]) -> String {
    let objects: Vec<_> = objects.iter().map(Value::to_string).collect();
    let objects: Vec<_> = objects.iter().map(String::as_bytes).collect();
    KINDS.iter().find(|kind| kind.plural == plural).unwrap().encode(&objects).unwrap().concat()
}

/// Checks the metrics that `expected` mentions. Each line is a name without `prefix`, followed by the metric's
/// nonzero samples, each as its label values and value. The labels that identify the object are left out.
#[track_caller]
fn check(plural: &str, prefix: &str, mut object: Value, expected: &str) {
    for field in ["namespace", "name", "uid"] {
        object["metadata"][field] = "self".into();
    }
    let text = encode(plural, &[object]);
    for line in expected.lines().map(str::trim) {
        let (name, expected) = line.split_once(':').unwrap();
        let start = format!("{prefix}{name}{{");
        let samples = text.lines().filter_map(|line| line.strip_prefix(&start)?.split_once("} "));
        let samples = samples.filter(|(_, value)| *value != "0").map(|(labels, value)| {
            let labels = labels.split('"').skip(1).step_by(2).filter(|label| *label != "self");
            format!("{}={value}", labels.collect::<Vec<_>>().join(","))
        });
        let mut samples: Vec<_> = samples.collect();
        samples.sort();
        assert_eq!(samples.join(" "), expected.trim(), "{prefix}{name}\n{text}");
    }
}

#[test]
fn describes_a_crashing_pod() {
    let resources = json!({
        "requests": {"cpu": "250m", "memory": "1Ki", "example.com/gpu": "2", "kubernetes.io/other": "1"},
        "limits": {"ephemeral-storage": "1500m"},
    });
    let pod = json!({
        "metadata": {
            "creationTimestamp": EARLY,
            "ownerReferences": [{"kind": "Job", "name": "j"}, {"kind": "ReplicaSet", "name": "r", "controller": true}],
        },
        "spec": {
            "nodeName": "n",
            "containers": [{"name": "app", "image": "spec", "resources": resources}],
            "initContainers": [{"name": "side", "image": "s", "restartPolicy": "Always"}],
        },
        "status": {
            "phase": "Running", "hostIP": "h", "podIP": "p", "startTime": LATE,
            "conditions": [{"type": "Ready", "status": "False"}, {"type": "PodScheduled", "status": "True"}],
            "containerStatuses": [{
                "name": "app", "image": "status", "imageID": "digest", "containerID": "id", "restartCount": 3,
                "state": {"waiting": {"reason": "CrashLoopBackOff"}},
                "lastState": {"terminated": {"reason": "OOMKilled", "exitCode": 137}},
            }],
            "initContainerStatuses": [{"name": "side", "ready": true, "state": {"running": {}}}],
        },
    });
    let expected = "info: h,p,n,ReplicaSet,r,,false=1
        owner: Job,j,false=1 ReplicaSet,r,true=1
        created: =1000
        start_time: =2000
        completion_time:
        status_phase: Running=1
        status_ready: false=1
        status_scheduled: true=1
        status_unschedulable:
        status_reason:
        container_info: app,spec,status,digest,id=1
        container_resource_requests: app,n,cpu,core=0.25 app,n,example_com_gpu,integer=2 app,n,memory,byte=1024
        container_resource_limits: app,n,ephemeral_storage,byte=2
        container_status_restarts_total: app=3
        container_status_running:
        container_status_waiting: app=1
        container_status_waiting_reason: app,CrashLoopBackOff=1
        container_status_terminated_reason:
        container_status_last_terminated_reason: app,OOMKilled=1
        container_status_last_terminated_exitcode: app=137
        init_container_info: side,s,,,,Always=1
        init_container_status_ready: side=1
        init_container_status_running: side=1";
    check("pods", "kube_pod_", pod, expected);
}

#[test]
fn reports_why_a_pod_is_not_running() {
    let terminated = |reason, at| json!({"state": {"terminated": {"reason": reason, "finishedAt": at}}});
    let rows = [
        (json!({}), "owner: ,,=1\nstatus_phase:\nstatus_ready:"),
        (json!({"reason": "Evicted"}), "status_reason: Evicted=1"),
        (json!({"reason": "OutOfcpu"}), "status_reason: Other=1"),
        (
            json!({"conditions": [{"type": "PodScheduled", "status": "False", "reason": "SchedulingGated"}]}),
            "status_reason: SchedulingGated=1\nstatus_unschedulable: =1",
        ),
        (
            json!({"containerStatuses": [terminated("Shutdown", LATE), terminated("Error", EARLY)]}),
            "status_reason: Shutdown=1\ncompletion_time: =2000",
        ),
    ];
    for (status, expected) in rows {
        check("pods", "kube_pod_", json!({"status": status}), expected);
    }
}

#[test]
fn describes_workloads() {
    let workload = json!({
        "metadata": {"generation": 9, "ownerReferences": [{"kind": "Deployment", "name": "d", "controller": true}]},
        "spec": {"replicas": 7, "paused": true},
        "status": {
            "observedGeneration": 8, "replicas": 6, "readyReplicas": 5, "availableReplicas": 4,
            "unavailableReplicas": 3, "updatedReplicas": 2, "currentReplicas": 1,
            "currentRevision": "old", "updateRevision": "new",
            "desiredNumberScheduled": 17, "currentNumberScheduled": 16, "numberReady": 15, "numberAvailable": 14,
            "numberUnavailable": 13, "updatedNumberScheduled": 12, "numberMisscheduled": 11,
            "conditions": [
                {"type": "Progressing", "status": "False", "reason": "ProgressDeadlineExceeded"},
                {"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate"},
            ],
        },
    });
    let rows = [
        (
            "deployment",
            "spec_replicas: =7
            spec_paused: =1
            status_replicas: =6
            status_replicas_ready: =5
            status_replicas_available: =4
            status_replicas_unavailable: =3
            status_replicas_updated: =2
            status_condition: ProgressDeadlineExceeded,Progressing,false=1 unknown,ReplicaFailure,true=1",
        ),
        ("replicaset", "owner: Deployment,d,true=1\nspec_replicas: =7\nstatus_ready_replicas: =5"),
        (
            "statefulset",
            "replicas: =7
            status_replicas: =6
            status_replicas_ready: =5
            status_replicas_available: =4
            status_replicas_updated: =2
            status_replicas_current: =1
            status_current_revision: old=1
            status_update_revision: new=1",
        ),
        (
            "daemonset",
            "status_desired_number_scheduled: =17
            status_current_number_scheduled: =16
            status_number_ready: =15
            status_number_available: =14
            status_number_unavailable: =13
            status_updated_number_scheduled: =12
            status_number_misscheduled: =11",
        ),
    ];
    for (kind, expected) in rows {
        let expected = format!("metadata_generation: =9\nstatus_observed_generation: =8\n{expected}");
        check(&format!("{kind}s"), &format!("kube_{kind}_"), workload.clone(), &expected);
    }
}

#[test]
fn describes_jobs_and_their_schedules() {
    let failed =
        |reason| json!({"failed": 4, "conditions": [{"type": "Failed", "status": "True", "reason": reason}]});
    let jobs = [
        (
            json!({"active": 1, "failed": 2, "startTime": EARLY}),
            "status_active: =1\nstatus_failed: =2\nstatus_start_time: =1000\nfailed:",
        ),
        (failed("BackoffLimitExceeded"), "status_failed: BackoffLimitExceeded=1\nfailed: true=1\ncomplete:"),
        (failed("PodFailurePolicy"), "status_failed: =4\nfailed: true=1"),
    ];
    for (status, expected) in jobs {
        check("jobs", "kube_job_", json!({"status": status}), expected);
    }
    let cron_jobs = [
        (json!({"schedule": "*/20 * * * *"}), json!({}), "next_schedule_time: =1200"),
        (json!({"schedule": "*/20 * * * *"}), json!({"lastScheduleTime": LATE}), "next_schedule_time: =2400"),
        (json!({"schedule": "@daily", "timeZone": "Asia/Tokyo"}), json!({}), "next_schedule_time: =54000"),
        (
            json!({"schedule": "@daily", "suspend": true}),
            json!({}),
            "next_schedule_time:\ninfo: @daily,,local=1",
        ),
        (json!({"schedule": "never"}), json!({"active": [{}, {}]}), "next_schedule_time:\nstatus_active: =2"),
    ];
    for (spec, status, expected) in cron_jobs {
        let cron_job = json!({"metadata": {"creationTimestamp": EARLY}, "spec": spec, "status": status});
        check("cronjobs", "kube_cronjob_", cron_job, expected);
    }
}

#[test]
fn describes_other_kinds() {
    let rows = [
        (
            "horizontalpodautoscaler",
            json!({"spec": {"minReplicas": 1, "maxReplicas": 4}, "status": {"currentReplicas": 2, "desiredReplicas": 3}}),
            "_spec_min_replicas: =1\n_spec_max_replicas: =4\n_status_current_replicas: =2\n_status_desired_replicas: =3",
        ),
        (
            "poddisruptionbudget",
            json!({"status": {"currentHealthy": 3, "desiredHealthy": 2, "disruptionsAllowed": 1}}),
            "_status_current_healthy: =3\n_status_desired_healthy: =2\n_status_pod_disruptions_allowed: =1",
        ),
        (
            "node",
            json!({
                "metadata": {"labels": {"node-role.kubernetes.io/edge": "", "team": "a"}},
                "spec": {"unschedulable": true, "taints": [{"key": "k", "effect": "NoExecute"}]},
                "status": {
                    "capacity": {"memory": "8Ti", "pods": "110"}, "allocatable": {"cpu": "1500m"},
                    "conditions": [{"type": "Ready", "status": "Unknown"}],
                    "addresses": [{"type": "InternalIP", "address": "ip"}, {"type": "Hostname", "address": "host"}],
                    "nodeInfo": {"kubeletVersion": "v1"},
                },
            }),
            "_info: ,,,v1,,,,ip=1
            _role: edge=1
            _spec_unschedulable: =1
            _spec_taint: k,,NoExecute=1
            _status_capacity: memory,byte=8796093022208 pods,integer=110
            _status_allocatable: cpu,core=1.5
            _status_condition: Ready,unknown=1",
        ),
        ("namespace", json!({"status": {"phase": "Terminating"}}), "_status_phase: Terminating=1"),
        (
            "resourcequota",
            json!({"status": {"hard": {"requests.cpu": "2"}, "used": {"requests.cpu": "500m"}}}),
            ": requests.cpu,hard=2 requests.cpu,used=0.5",
        ),
        (
            "persistentvolume",
            json!({
                "spec": {"capacity": {"storage": "1Ki"}, "claimRef": {"namespace": "a", "name": "b"}},
                "status": {"phase": "Failed"},
            }),
            "_capacity_bytes: =1024\n_claim_ref: a,b=1\n_status_phase: Failed=1",
        ),
        (
            "persistentvolumeclaim",
            json!({
                "metadata": {"labels": {"excluded-from-alerts": "true"}},
                "spec": {"accessModes": ["ReadOnlyMany"], "resources": {"requests": {"storage": "1k"}}},
            }),
            "_labels: true=1\n_access_mode: ReadOnlyMany=1\n_resource_requests_storage_bytes: =1000",
        ),
        ("persistentvolumeclaim", json!({"metadata": {"labels": {"team": "true"}}}), "_labels:"),
    ];
    for (kind, object, expected) in rows {
        check(&format!("{kind}s"), &format!("kube_{kind}"), object, expected);
    }
}

#[test]
fn joins_batches_under_one_header_per_metric() {
    let namespace = |index| {
        let created = (index == BATCH_OBJECTS).then_some(EARLY);
        json!({"metadata": {"name": format!("\n#{index}"), "creationTimestamp": created}, "status": {"phase": "Active"}})
    };
    let text = encode("namespaces", &(0..=BATCH_OBJECTS).map(namespace).collect::<Vec<_>>());
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines[1], "# TYPE kube_namespace_created gauge");
    assert_eq!(lines[4], "# TYPE kube_namespace_status_phase gauge");
    assert_eq!(lines[6], r#"kube_namespace_status_phase{namespace="\n#0",phase="Terminating"} 0"#);
    assert!(lines[5..].iter().all(|line| line.starts_with("kube_namespace_status_phase{")));
    assert_eq!(lines[5..].len(), 2 * (BATCH_OBJECTS + 1));
}

#[test]
fn tolerates_unusual_fields_but_not_invalid_json() {
    let object =
        json!({"metadata": {"creationTimestamp": "soon"}, "spec": [], "status": {"conditions": [1]}});
    for kind in KINDS {
        assert!(!encode(kind.plural, std::slice::from_ref(&object)).contains("_created"));
        let error = kind.encode(&[b"{".as_slice()]).unwrap_err().to_string();
        assert!(error.starts_with(&format!("failed to decode {}: ", kind.plural)), "{error}");
    }
}
