//! Mirror pods in `kube-system` for the components that run inside this process, because test suites written for
//! kind expect them. Kubelets do not run these pods; this controller creates them and reports their status.
//!
//! A control-plane pod is ready while its component passes a health check. A node's proxy and name server stop
//! only with the node, so their pods are ready while the node is.

mod pod;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Api, Informer, Informers, ObjectKey, api_message};
use coracle_objects::action::Plan;
use coracle_objects::object::{is_ready, name};
use coracle_util::backoff::Backoff;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ComponentStatus, Node, Pod};
use kube::api::ListParams;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use self::pod::{
    API_SERVER, COMPONENTS, CONTROLLER_MANAGER, Component, ETCD, METRICS, NAMESPACE, NETWORK, SCHEDULER,
    Snapshot, pod_name,
};

/// Interval between health checks while all components are healthy.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The first interval while one is not, as before leaders are elected. It doubles up to [`CHECK_INTERVAL`].
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(4);
/// The names of components as ComponentStatuses.
const STATUS_NAMES: [(Component, &str); 3] =
    [(ETCD, "etcd-0"), (CONTROLLER_MANAGER, "controller-manager"), (SCHEDULER, "scheduler")];

/// Why components are unhealthy, by their names.
type Problems = HashMap<&'static str, String>;

/// The controller. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ComponentPods {
    client: kube::Client,
    /// The component and the node of each pod.
    desired: Arc<HashMap<ObjectKey, (Component, String)>>,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    /// `None` until the first health check.
    problems: Arc<Mutex<Option<Problems>>>,
}

impl ComponentPods {
    /// The control plane appears on the nodes that are named as kind's control-plane nodes, or else on the first.
    pub(crate) fn new(
        client: kube::Client,
        informers: &Informers,
        node_names: &[String],
        serves_metrics: bool,
        has_kindnet: bool,
    ) -> Self {
        let components = COMPONENTS.into_iter().filter(|component| serves_metrics || *component != METRICS);
        let components = components.filter(|component| has_kindnet || *component != NETWORK);
        let is_named = |node: &String| node.contains("control-plane");
        let has_named = node_names.iter().any(is_named);
        let mut desired = HashMap::new();
        for (index, node) in node_names.iter().enumerate() {
            let is_control_plane = if has_named { is_named(node) } else { index == 0 };
            for component in
                components.clone().filter(|component| is_control_plane || component.node_app.is_some())
            {
                desired
                    .insert(ObjectKey::new(NAMESPACE, pod_name(component, node)), (component, node.clone()));
            }
        }
        let pods = informers.get();
        let nodes = informers.get();
        Self { client, desired: Arc::new(desired), pods, nodes, problems: Arc::default() }
    }

    /// Maintains the pods until `shutdown`.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let for_pods = Arc::clone(&self.desired);
        let for_nodes = Arc::clone(&self.desired);
        let driver = Driver::new(self.client.clone(), self.clone())
            .watch(&self.pods, move |change, queue| {
                let key = ObjectKey::of(&**change.object());
                if for_pods.contains_key(&key) {
                    queue.add(key);
                }
            })
            .watch(&self.nodes, move |change, queue| {
                let node = name(&change.object().metadata);
                let keys = COMPONENTS.map(|component| ObjectKey::new(NAMESPACE, pod_name(component, node)));
                keys.into_iter().filter(|key| for_nodes.contains_key(key)).for_each(|key| queue.add(key));
            });
        let checks = shutdown.run_until_cancelled(self.check_health(driver.queue()));
        tokio::join!(checks, driver.run(shutdown.clone()));
    }

    /// Waits until all pods are ready.
    pub(crate) async fn ready(&self) {
        let mut changes = self.pods.subscribe();
        let is_pod_ready = |key: &ObjectKey| self.pods.get_key(key).is_some_and(|pod| is_ready(&pod));
        while !self.desired.keys().all(is_pod_ready) && changes.next().await.is_some() {}
    }

    async fn check_health(&self, queue: Queue<ObjectKey>) {
        let mut backoff = Backoff::new(CHECK_INTERVAL_MIN, CHECK_INTERVAL);
        loop {
            let problems = self.find_problems().await;
            if problems.is_empty() {
                backoff.saturate();
            }
            if self.problems.lock().replace(problems.clone()) != Some(problems) {
                self.desired.keys().for_each(|key| queue.add(key.clone()));
            }
            backoff.sleep().await;
        }
    }

    async fn find_problems(&self) -> Problems {
        let mut problems = Problems::new();
        let mut readyz = hyper::Request::new(Vec::new());
        *readyz.uri_mut() = hyper::Uri::from_static("/readyz");
        if let Err(error) = coracle_client::send(&self.client, readyz).await {
            problems.extend([API_SERVER, METRICS].map(|component| (component.name, api_message(&error))));
        }
        let statuses = Api::<ComponentStatus>::all(self.client.clone()).list(&ListParams::default()).await;
        for (component, status_name) in STATUS_NAMES {
            let problem = match &statuses {
                Ok(list) => {
                    list.iter().find(|status| name(&status.metadata) == status_name).and_then(problem_of)
                }
                Err(error) => Some(format!("failed to check health: {}", api_message(error))),
            };
            problems.extend(problem.map(|problem| (component.name, problem)));
        }
        problems
    }
}

fn problem_of(status: &ComponentStatus) -> Option<String> {
    status.conditions.iter().flatten().find_map(|condition| condition.error.clone())
}

impl Controller for ComponentPods {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        "component-pod-controller"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let snapshot = || {
            let (component, node) = self.desired.get(key)?;
            let problem = self.problems.lock().as_ref()?.get(component.name).cloned();
            let node = self.nodes.get(None, node)?;
            let pod = self.pods.get_key(key);
            Some(Snapshot { component: *component, node, pod, problem })
        };
        Ok(snapshot())
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        pod::plan(snapshot, now)
    }
}
