//! Tests the driver against a fake API: a controller that copies each ConfigMap must create exactly one copy,
//! whatever else happens.

use std::time::Duration;

use coracle_objects::action::Write;
use coracle_objects::object;
use coracle_objects::reason::Reason;
use coracle_test_support::fake_api::FakeApi;
use http::{Request, Response};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::client::Body;
use serde_json::json;

use super::*;
use crate::informer::{Informers, ObjectKey};

struct Copier {
    maps: Informer<ConfigMap>,
}

impl Copier {
    fn source_of(map: &ConfigMap) -> Option<&str> {
        map.metadata.labels.as_ref()?.get("copy-of").map(String::as_str)
    }
}

impl Controller for Copier {
    type Key = ObjectKey;
    type Snapshot = (Arc<ConfigMap>, bool);

    fn name(&self) -> &'static str {
        "copier"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Self::Snapshot>, SnapshotError> {
        let found = self.maps.get_key(key).filter(|map| Self::source_of(map).is_none());
        let copied = self.maps.list().iter().any(|map| Self::source_of(map) == Some(&key.name));
        Ok(found.map(|map| (map, copied)))
    }

    fn plan(&self, (map, copied): &Self::Snapshot, _now: Timestamp) -> Plan {
        let name = map.metadata.name.clone().unwrap_or_default();
        assert_ne!(name, "poison", "injected reconcile panic");
        let mut plan = Plan::default();
        if name == "stuck" {
            plan.add_wait(object::reference(&**map), Reason::WaitsForOldPods);
        } else if !copied {
            let mut copy = ConfigMap::default();
            copy.metadata.namespace.clone_from(&map.metadata.namespace);
            copy.metadata.generate_name = Some(format!("{name}-"));
            copy.metadata.labels = Some([("copy-of".to_owned(), name)].into());
            plan.write(Write::create(&copy));
        }
        plan
    }
}

/// Runs the controller until the returned token is canceled.
fn run(api: &FakeApi) -> (CancellationToken, metrics::ControllerSeries) {
    run_with(api, api.client("controller"))
}

fn run_with(api: &FakeApi, client: kube::Client) -> (CancellationToken, metrics::ControllerSeries) {
    let stop = CancellationToken::new();
    let maps = Informers::new(api.client("informers"), stop.clone()).get::<ConfigMap>();
    let driver = Driver::new(client, Copier { maps: maps.clone() })
        .workers(2)
        .watch(&maps, |change, queue| queue.add(ObjectKey::of(&**change.object())));
    let metrics = driver.executor.metrics.clone();
    tokio::spawn(driver.run(stop.clone()));
    (stop, metrics)
}

/// When a write takes effect that has been reported as failed.
#[derive(Clone, Copy, Debug)]
enum Commit {
    BeforeRetry,
    AfterRetry,
}

/// A client whose first requests fail with `codes`. The very first still takes effect, next to the one after them.
fn client_with_late_commit(api: &FakeApi, codes: &'static [u16], commit: Commit) -> kube::Client {
    let client = api.client("controller");
    let mut codes = codes.iter().copied();
    let mut in_flight: Option<Request<Body>> = None;
    let service = tower::service_fn(move |request: Request<Body>| {
        if let Some(code) = codes.next() {
            in_flight = in_flight.take().or(Some(request));
            let response = Response::builder().status(code).body(Body::empty()).unwrap();
            return std::future::ready(kube::Result::<Response<Body>>::Ok(response)).boxed();
        }
        forward(client.clone(), request, in_flight.take(), commit).boxed()
    });
    kube::Client::new(service, "default")
}

async fn forward(
    client: kube::Client,
    request: Request<Body>,
    late: Option<Request<Body>>,
    commit: Commit,
) -> kube::Result<Response<Body>> {
    let Some(late) = late else { return client.send(request).await };
    match commit {
        Commit::BeforeRetry => {
            client.send(late).await?;
            client.send(request).await
        }
        Commit::AfterRetry => {
            let response = client.send(request).await;
            client.send(late).await?;
            response
        }
    }
}

fn map(name: &str) -> serde_json::Value {
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name } })
}

async fn copies(api: &FakeApi, of: &str, count: usize) {
    let limit = Instant::now() + Duration::from_secs(300);
    let prefix = format!("{of}-");
    let created = || api.names("configmaps").iter().filter(|name| name.starts_with(&prefix)).count();
    while created() != count {
        assert!(Instant::now() < limit, "{:?}", api.names("configmaps"));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn observes_own_writes_before_next_reconcile() {
    let api = FakeApi::default();
    api.put("configmaps", map("a"));
    let (stop, _) = run(&api);
    for _ in 0..20 {
        api.put("configmaps", map("a"));
        tokio::task::yield_now().await;
    }
    copies(&api, "a", 1).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    copies(&api, "a", 1).await;
    stop.cancel();
}

#[tokio::test(start_paused = true)]
async fn reconcile_panic_does_not_affect_other_objects() {
    let api = FakeApi::default();
    api.put("configmaps", map("poison"));
    let (stop, metrics) = run(&api);
    // Repeat more times than there are workers.
    tokio::time::sleep(Duration::from_secs(60)).await;
    api.put("configmaps", map("a"));
    copies(&api, "a", 1).await;
    assert!(metrics.panics.get() > 2.0);
    assert_eq!(metrics.writes.get(), 1.0);
    stop.cancel();
}

#[tokio::test(start_paused = true)]
async fn retries_rejected_write() {
    let api = FakeApi::default();
    api.set_unavailable("controller", true);
    api.put("configmaps", map("a"));
    let (stop, metrics) = run(&api);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(metrics.failures.get() > 2.0 && metrics.writes.get() == 0.0);
    api.set_unavailable("controller", false);
    copies(&api, "a", 1).await;
    stop.cancel();
}

#[tokio::test(start_paused = true)]
async fn create_with_unknown_outcome_is_not_duplicated() {
    // A rejected retry does not prove that the first write has failed.
    let failures: [&'static [u16]; 2] = [&[504], &[500, 403, 503]];
    for codes in failures {
        for commit in [Commit::BeforeRetry, Commit::AfterRetry] {
            let api = FakeApi::default();
            api.put("configmaps", map("a"));
            let (stop, _) = run_with(&api, client_with_late_commit(&api, codes, commit));
            tokio::time::sleep(Duration::from_secs(60)).await;

            let names = api.names("configmaps");
            assert_eq!(names.len(), 2, "{codes:?} {commit:?}: {names:?}");
            stop.cancel();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn prolonged_wait_emits_event_without_changes() {
    let api = FakeApi::default();
    api.put("configmaps", map("stuck"));
    let (stop, _) = run(&api);
    for expected in [0, 1] {
        tokio::time::sleep(Duration::from_secs(25)).await;
        assert_eq!(api.names("events").len(), expected);
    }
    stop.cancel();
}
