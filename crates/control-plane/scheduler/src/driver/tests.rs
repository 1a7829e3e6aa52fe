//! Tests the loop's steps against a fake API that supports only bindings and patches.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;
use coracle_client::events::Recorder;
use coracle_metrics::Exposition;
use coracle_test_support::fake_api::FakeApi;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use k8s_openapi::api::core::v1::{Container, NodeStatus, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;
use crate::metrics::SchedulerMetrics;

/// The recorded write requests: path and body.
#[derive(Clone, Default)]
struct Written(Arc<Mutex<Vec<(String, Value)>>>);

impl Written {
    fn to(&self, ending: &str) -> Vec<Value> {
        let all = self.0.lock();
        all.iter().filter(|(path, _)| path.ends_with(ending)).map(|(_, body)| body.clone()).collect()
    }
}

/// A client for a fake API that responds to bindings with `code` and to everything else with success.
fn client(code: u16, written: &Written) -> kube::Client {
    let written = written.clone();
    let service = tower::service_fn(move |request: Request<Body>| {
        let written = written.clone();
        async move {
            let path = request.uri().path().to_owned();
            let write = request.method() != Method::GET;
            let body = request.into_body().collect().await.unwrap().to_bytes();
            let body: Value = serde_json::from_slice(&body).unwrap_or_default();
            let binding = path.ends_with("/binding");
            if write {
                written.0.lock().push((path, body.clone()));
            }
            let code = if binding { code } else { 200 };
            let response = match code {
                200..300 if binding => json!({ "kind": "Status", "apiVersion": "v1", "status": "Success" }),
                200..300 => body,
                _ => json!({
                    "kind": "Status", "apiVersion": "v1", "status": "Failure",
                    "code": code, "reason": "Conflict", "message": "no"
                }),
            };
            let response = Full::new(Bytes::from(response.to_string()));
            Ok::<_, Infallible>(Response::builder().status(code).body(response).unwrap())
        }
    });
    kube::Client::new(service, "default")
}

fn scheduler(code: u16, written: &Written) -> Scheduler {
    scheduler_with_metrics(code, written, &SchedulerMetrics::default())
}

fn scheduler_with_metrics(code: u16, written: &Written, metrics: &SchedulerMetrics) -> Scheduler {
    let client = client(code, written);
    let recorder = Recorder::new(client.clone(), DEFAULT_NAME, "");
    let reporter = Reporter::new(client.clone(), recorder);
    let informers = Informers::new(client.clone(), tokio_util::sync::CancellationToken::new());
    let observer = Observer::new(metrics.clone(), DEFAULT_NAME);
    let binder = Binder::new(client, &informers, observer.clone());
    Scheduler::new(
        DEFAULT_NAME.to_owned(),
        coracle_api::Version::CURRENT,
        binder,
        reporter,
        observer,
        &informers,
    )
}

fn assert_metrics(metrics: &SchedulerMetrics, expected: &[&str]) {
    let text = Exposition::of(metrics).encode().replace("profile=\"default-scheduler\",", "");
    for line in expected {
        assert!(text.contains(&format!("\nscheduler_{line}\n")), "{line} is not in {text}");
    }
}

fn amounts(all: &[(&str, &str)]) -> BTreeMap<String, Quantity> {
    all.iter().map(|(name, amount)| ((*name).to_owned(), Quantity((*amount).to_owned()))).collect()
}

fn node(name: &str, cpu: &str) -> Delta<Node> {
    let mut node = Node::default();
    node.metadata.name = Some(name.to_owned());
    node.status = Some(NodeStatus {
        allocatable: Some(amounts(&[("cpu", cpu), ("memory", "64Gi"), ("pods", "5000")])),
        ..NodeStatus::default()
    });
    Delta::Added(Arc::new(node))
}

fn pod(name: &str, cpu: &str) -> Pod {
    let mut pod = Pod::default();
    pod.metadata.name = Some(name.to_owned());
    pod.metadata.namespace = Some("default".to_owned());
    pod.metadata.uid = Some(format!("uid-{name}"));
    let resources = ResourceRequirements { requests: Some(amounts(&[("cpu", cpu)])), ..Default::default() };
    let container = Container { name: "c".to_owned(), resources: Some(resources), ..Container::default() };
    pod.spec = Some(PodSpec { containers: vec![container], ..PodSpec::default() });
    pod
}

fn added(pod: Pod) -> Delta<Pod> {
    Delta::Added(Arc::new(pod))
}

/// Schedules and binds until `pods` bindings have finished.
async fn settle(scheduler: &mut Scheduler, pods: usize) {
    let mut bound = 0;
    while bound < pods {
        scheduler.schedule_batch();
        let outcome = scheduler.binder.next().await;
        scheduler.finish_binding(outcome);
        bound += 1;
    }
}

#[tokio::test]
async fn pods_are_bound_and_spread() {
    let written = Written::default();
    let mut scheduler = scheduler(201, &written);
    for name in ["a", "b"] {
        scheduler.node_changed(&node(name, "32"));
    }
    for at in 0..300 {
        scheduler.pod_changed(&added(pod(&format!("p{at}"), "100m")));
    }
    settle(&mut scheduler, 300).await;
    assert!(scheduler.queue.is_empty());
    let bindings = written.to("/binding");
    assert_eq!(bindings.len(), 300);
    let on_a = bindings.iter().filter(|binding| binding["target"]["name"] == "a").count();
    assert_eq!(on_a, 150, "pods spread evenly across equal nodes");
    assert_eq!(bindings[0]["target"]["kind"], "Node");
    assert!(bindings[0]["metadata"]["uid"].as_str().unwrap().starts_with("uid-p"));
}

#[tokio::test]
async fn does_not_reschedule_assumed_pod() {
    let written = Written::default();
    let mut scheduler = scheduler(201, &written);
    scheduler.node_changed(&node("a", "4"));
    scheduler.pod_changed(&added(pod("p", "1")));
    settle(&mut scheduler, 1).await;
    let mut touched = pod("p", "1");
    touched.metadata.labels = Some(BTreeMap::from([("a".to_owned(), "b".to_owned())]));
    let change = Delta::Updated { old: Arc::new(pod("p", "1")), new: Arc::new(touched) };
    scheduler.pod_changed(&change);
    assert!(scheduler.queue.is_empty());

    let mut placed = pod("p", "1");
    placed.spec.as_mut().unwrap().node_name = Some("a".to_owned());
    scheduler.pod_changed(&added(placed));
    assert_eq!(scheduler.cluster.next_deadline(), None, "confirmed");
}

#[tokio::test]
async fn rejected_binding_frees_node_and_backs_off() {
    let written = Written::default();
    let metrics = SchedulerMetrics::default();
    let mut scheduler = scheduler_with_metrics(409, &written, &metrics);
    scheduler.node_changed(&node("a", "1"));
    scheduler.pod_changed(&added(pod("p", "1")));
    settle(&mut scheduler, 1).await;
    assert_eq!(scheduler.cluster.node("a").unwrap().requested().milli_cpu, 0);
    assert!(scheduler.queue.contains("uid-p") && !scheduler.has_work());
    assert!(scheduler.queue.next_deadline().is_some(), "the pod is in backoff");
    let expected = [
        r#"schedule_attempts_total{result="error"} 1"#,
        r#"framework_extension_point_duration_seconds_count{extension_point="Bind",status="Error"} 1"#,
        "pod_scheduling_attempts_count 0",
    ];
    assert_metrics(&metrics, &expected);
}

#[tokio::test]
async fn retries_unschedulable_pod_when_node_is_added() {
    let written = Written::default();
    let mut scheduler = scheduler(201, &written);
    scheduler.node_changed(&node("small", "1"));
    scheduler.pod_changed(&added(pod("p", "2")));
    scheduler.schedule_batch();
    assert!(!scheduler.has_work() && scheduler.queue.contains("uid-p"));
    while written.to("/status").is_empty() {
        tokio::task::yield_now().await;
    }
    let patch = &written.to("/status")[0];
    let condition = &patch["status"]["conditions"][0];
    assert_eq!(condition["reason"], "Unschedulable");
    assert!(
        condition["message"].as_str().unwrap().starts_with("0/1 nodes are available: 1 Insufficient cpu.")
    );

    scheduler.node_changed(&node("large", "4"));
    assert!(scheduler.has_work(), "no longer waiting for an event");
    settle(&mut scheduler, 1).await;
    assert_eq!(written.to("/binding")[0]["target"]["name"], "large");
}

#[tokio::test]
async fn queues_only_pending_pods_for_this_scheduler() {
    let written = Written::default();
    let mut scheduler = scheduler(201, &written);
    scheduler.node_changed(&node("a", "4"));
    let mut other = pod("other", "1");
    other.spec.as_mut().unwrap().scheduler_name = Some("mine".to_owned());
    let mut placed = pod("placed", "1");
    placed.spec.as_mut().unwrap().node_name = Some("a".to_owned());
    let mut done = placed.clone();
    done.status.get_or_insert_default().phase = Some("Succeeded".to_owned());
    for pod in [other, placed] {
        scheduler.pod_changed(&added(pod));
    }
    assert!(scheduler.queue.is_empty());
    let requested = |scheduler: &Scheduler| scheduler.cluster.node("a").unwrap().requested().milli_cpu;
    assert_eq!(requested(&scheduler), 1000);
    let before = Arc::new({
        let mut running = done.clone();
        running.status = None;
        running
    });
    scheduler.pod_changed(&Delta::Updated { old: before, new: Arc::new(done) });
    assert_eq!(requested(&scheduler), 0, "a finished pod uses no resources");
}

#[tokio::test]
async fn status_update_releases_previous_pod_version() {
    let mut scheduler = scheduler(201, &Written::default());
    scheduler.node_changed(&node("a", "4"));
    let mut bound = pod("p", "1");
    bound.spec.as_mut().unwrap().node_name = Some("a".to_owned());
    let mut running = bound.clone();
    running.status.get_or_insert_default().phase = Some("Running".to_owned());
    let old = Arc::new(bound);
    scheduler.pod_changed(&Delta::Added(Arc::clone(&old)));
    scheduler.pod_changed(&Delta::Updated { old: Arc::clone(&old), new: Arc::new(running) });
    assert_eq!(Arc::strong_count(&old), 1);
    assert_eq!(scheduler.cluster.node("a").unwrap().requested().milli_cpu, 1000);
}

#[tokio::test]
async fn higher_priority_pod_preempts_another() {
    let written = Written::default();
    let metrics = SchedulerMetrics::default();
    let mut scheduler = scheduler_with_metrics(201, &written, &metrics);
    scheduler.node_changed(&node("a", "1"));
    let mut less = pod("less", "1");
    less.spec.as_mut().unwrap().node_name = Some("a".to_owned());
    scheduler.pod_changed(&added(less.clone()));
    let mut more = pod("more", "1");
    more.spec.as_mut().unwrap().priority = Some(10);
    scheduler.pod_changed(&added(more));
    scheduler.schedule_batch();
    while written.to("/pods/less").is_empty() || written.to("/pods/more/status").is_empty() {
        tokio::task::yield_now().await;
    }
    assert_eq!(written.to("/pods/less")[0]["preconditions"]["uid"], "uid-less");
    let reported = &written.to("/pods/less/status")[0]["status"]["conditions"][0];
    assert_eq!(
        (&reported["type"], &reported["reason"]),
        (&json!("DisruptionTarget"), &json!("PreemptionByScheduler"))
    );
    assert_eq!(written.to("/pods/more/status")[0]["status"]["nominatedNodeName"], "a");
    scheduler.pod_changed(&Delta::Deleted(Arc::new(less)));
    settle(&mut scheduler, 1).await;
    assert_eq!(written.to("/binding")[0]["target"]["name"], "a");
    scheduler.observer.queue(&mut scheduler.queue);
    let expected = [
        r#"schedule_attempts_total{result="unschedulable"} 1"#,
        r#"scheduling_attempt_duration_seconds_count{result="scheduled"} 1"#,
        r#"framework_extension_point_duration_seconds_count{extension_point="Filter",status="Success"} 2"#,
        r#"pod_scheduling_sli_duration_seconds_count{attempts="2"} 1"#,
        r#"queue_incoming_pods_total{event="UnschedulablePodAdd",queue="active"} 1"#,
        "scheduling_algorithm_duration_seconds_count 2",
        "preemption_attempts_total 1",
        r#"preemption_victims_bucket{le="1"} 1"#,
    ];
    assert_metrics(&metrics, &expected);
}

#[tokio::test]
async fn idle_scheduler_does_not_accumulate_namespace_changes() {
    let api = FakeApi::default();
    api.put("namespaces", json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "a"}}));
    let informers = Informers::new(api.client("scheduler"), tokio_util::sync::CancellationToken::new());
    let sources = Sources::new(&informers);
    let mut idle = scheduler(201, &Written::default());
    let mut changes = sources.subscribe();
    assert!(tokio::time::timeout(Duration::from_secs(60), idle.sleep(&mut changes)).await.unwrap().is_ok());
    assert!(changes.namespaces.try_next().is_none());
}
