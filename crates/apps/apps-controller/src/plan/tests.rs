//! Table tests of `plan`, against a list of objects to which its writes are applied. No other controller runs.

mod access;
mod runs;

use std::sync::Arc;

use coracle_apps_types::names::{APP_LABEL, restore};
use coracle_apps_types::settings::{self, Change};
use coracle_apps_types::{App, AppSpec, History, Phase, Release, Strategy, condition};
use coracle_json::FromJson;
use coracle_objects::action::Write;
use coracle_objects::gateway::nodes::{GatewayNode, OpenPorts};
use coracle_objects::object;
use coracle_objects::well_known::ACTIVATION;
use jiff::Timestamp;
use k8s_openapi::Resource;
use serde_json::{Value, json};

use super::{Inputs, Original, Rejection, Routing, Snapshot, Timer, needs_release, plan};

const UID: &str = "11111111-uid";
const IMAGE: &str = "coracle.local/samples/hello";
const CLAIM: &str = "PersistentVolumeClaim/web-data";
const TRIAL_1: &str = "Pod/web-trial-1";
const TRIAL_2: &str = "Pod/web-trial-2";

/// The App `default/web` and the objects around it.
struct World {
    objects: Vec<Value>,
    timer: Option<Timer>,
    now: Timestamp,
    /// The kind whose objects admission rejects.
    rejected: &'static str,
    rejections: Vec<Rejection>,
    routing: Routing,
    /// Makes the App a preview.
    original: Option<Original>,
}

impl World {
    /// Creates the App from settings in the form `NAME=VALUE&...`. Nothing is planned yet.
    fn new(settings: &str) -> Self {
        let mut app = App::default();
        app.metadata.name = Some("web".to_owned());
        app.metadata.namespace = Some("default".to_owned());
        app.metadata.uid = Some(UID.to_owned());
        app.spec = changed(&app.spec, settings);
        app.spec.template.image = IMAGE.to_owned();
        let now = Timestamp::UNIX_EPOCH;
        Self {
            objects: vec![json!(app)],
            timer: None,
            now,
            rejected: "",
            rejections: Vec::new(),
            routing: Routing::default(),
            original: None,
        }
    }

    /// A service whose first release is serving in the pod `web-1`.
    fn serving(settings: &str) -> Self {
        let mut world = Self::new(settings);
        world.settle();
        world.patch(TRIAL_1, running(true));
        world.roll_out();
        assert_eq!(world.release(1).status.phase, Phase::Serving);
        world
    }

    fn change(&mut self, settings: &str) -> Vec<String> {
        self.objects[0]["spec"] = json!(changed(&self.app().spec, settings));
        self.settle()
    }

    /// Acts as the Deployment controller and the kubelet: replaces the replicas with a ready one.
    fn roll_out(&mut self) {
        self.objects.retain(|one| one["metadata"]["labels"]["apps.coracle.dev/replica-of"].is_null());
        let mut pod = self.get("Deployment/web")["spec"]["template"].clone();
        let number = pod["metadata"]["labels"]["apps.coracle.dev/release"].as_str().unwrap();
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "set", "controller": true});
        let metadata =
            json!({"name": format!("web-{number}"), "namespace": "default", "ownerReferences": [owner]});
        merge(&mut pod, json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata}));
        merge(&mut pod, running(true));
        self.objects.push(pod);
        self.patch(
            "Deployment/web",
            json!({"status": {"replicas": 1, "updatedReplicas": 1, "availableReplicas": 1}}),
        );
    }

    fn patch(&mut self, id: &str, patch: Value) -> Vec<String> {
        let at = self.position(id).unwrap_or_else(|| panic!("no {id}"));
        merge(&mut self.objects[at], patch);
        self.settle()
    }

    /// Adds an object in the App's namespace, as another client would.
    fn add(&mut self, api_version: &str, id: &str, mut object: Value) -> Vec<String> {
        let (kind, name) = id.split_once('/').unwrap();
        let metadata = json!({"name": name, "namespace": "default", "uid": id});
        merge(&mut object, json!({"apiVersion": api_version, "kind": kind, "metadata": metadata}));
        self.objects.push(object);
        self.settle()
    }

    fn remove(&mut self, id: &str) -> Vec<String> {
        self.objects.remove(self.position(id).unwrap());
        self.settle()
    }

    fn wait(&mut self, seconds: i64) {
        self.now = object::after(self.now, seconds);
        self.settle();
    }

    /// Plans until nothing changes. Returns the writes, except those of a status.
    fn settle(&mut self) -> Vec<String> {
        let mut log = Vec::new();
        for _ in 0..20 {
            let before = (self.objects.clone(), self.rejections.len());
            let decision = plan(&self.snapshot(), self.now);
            self.timer = decision.timer;
            decision.plan.writes().for_each(|write| log.extend(self.apply(write)));
            if before == (self.objects.clone(), self.rejections.len()) {
                return log;
            }
        }
        panic!("the plans do not converge: {log:?}");
    }

    fn apply(&mut self, write: &Write) -> Option<String> {
        let kind = write.resource().kind.to_string();
        let id = format!("{kind}/{}", write.name());
        match write {
            Write::Create { .. } | Write::Update { .. } if kind == self.rejected => {
                self.rejections =
                    vec![Rejection { kind, name: write.name().to_owned(), message: "denied".to_owned() }];
                None
            }
            Write::Create { object, .. } => {
                assert_eq!(self.position(&id), None, "{id} already exists");
                let mut object = object.clone();
                object["metadata"]["uid"] = id.as_str().into();
                self.objects.push(object);
                Some(format!("create {id}"))
            }
            Write::Update { object, part, .. } => {
                let at = self.position(&id).unwrap();
                self.objects[at] = object.clone();
                // The Deployment controller has not seen the change.
                if kind == "Deployment" {
                    self.objects[at]["status"] = json!({});
                }
                part.subresource().is_none().then(|| format!("update {id}"))
            }
            Write::Delete { .. } => {
                self.objects.remove(self.position(&id).unwrap());
                Some(format!("delete {id}"))
            }
            other => panic!("unexpected {other:?}"),
        }
    }

    fn snapshot(&self) -> Snapshot {
        let app = Arc::new(self.app());
        let history = History::new(self.all(), UID);
        let inputs = Inputs { image: app.spec.template.image.clone(), ..Inputs::default() };
        Snapshot {
            inputs: needs_release(&app, &history).then_some(Ok(inputs)),
            deployment: self.all().pop(),
            autoscaler: self.all().pop(),
            daemon_set: self.all().pop(),
            cron_jobs: self.all(),
            pods: self.all(),
            service: self.all().pop(),
            ingress: serde_json::from_value(self.get("Ingress/web").clone()).ok().map(Arc::new),
            labeled_ingresses: self.all(),
            secrets: self.all(),
            original: self.original.clone(),
            claims: self.all(),
            volumes: self.all(),
            jobs: self.all(),
            runs: self.all(),
            pod_rejections: self.all(),
            lacks_nodes: app.spec.template.each_node.contains_key("absent"),
            rejections: self.rejections.clone(),
            routing: self.routing.clone(),
            timer: self.timer.clone(),
            history,
            app,
            ..Snapshot::default()
        }
    }

    fn all<K: Resource + FromJson>(&self) -> Vec<Arc<K>> {
        let objects = self.objects.iter().filter(|object| object["kind"] == K::KIND);
        objects.map(|object| Arc::new(K::from_json(&object.to_string()).unwrap())).collect()
    }

    fn position(&self, id: &str) -> Option<usize> {
        let (kind, name) = id.split_once('/').unwrap();
        self.objects.iter().position(|object| object["kind"] == kind && object["metadata"]["name"] == name)
    }

    fn get(&self, id: &str) -> &Value {
        self.position(id).map_or(&Value::Null, |at| &self.objects[at])
    }

    fn app(&self) -> App {
        serde_json::from_value(self.objects[0].clone()).unwrap()
    }

    fn release(&self, number: u32) -> Release {
        serde_json::from_value(self.get(&format!("Release/web-{number}")).clone()).unwrap()
    }

    fn ready_reason(&self) -> String {
        self.app().status.condition(condition::READY).unwrap().reason.clone()
    }
}

fn changed(spec: &AppSpec, text: &str) -> AppSpec {
    let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
    let set = pairs.map(|(name, value)| (settings::find(name).unwrap(), value.to_owned())).collect();
    Change { set, unset: Vec::new() }.apply(spec).unwrap()
}

fn merge(target: &mut Value, patch: Value) {
    match patch {
        Value::Object(fields) => fields.into_iter().for_each(|(name, value)| merge(&mut target[name], value)),
        other => *target = other,
    }
}

fn pod_status(phase: &str, is_ready: bool, state: Value) -> Value {
    let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }});
    let container = json!({
        "name": "web", "image": "", "imageID": "", "ready": is_ready, "started": is_ready, "restartCount": 0, "state": state,
    });
    json!({"status": {"phase": phase, "conditions": [ready], "containerStatuses": [container]}})
}

fn running(is_ready: bool) -> Value {
    pod_status("Running", is_ready, json!({"running": {}}))
}

fn exited(code: i32) -> Value {
    pod_status(
        if code == 0 { "Succeeded" } else { "Failed" },
        false,
        json!({"terminated": {"exitCode": code}}),
    )
}

fn waiting(reason: &str) -> Value {
    pod_status("Pending", false, json!({"waiting": {"reason": reason}}))
}

#[test]
fn each_type_and_placement_gets_its_objects() {
    for (settings, expected) in [
        ("", &["Service/web", "Ingress/web", TRIAL_1][..]),
        ("volume=1Gi", &["PersistentVolumeClaim/web-data", "Service/web", "Ingress/web", TRIAL_1]),
        ("type=worker", &[TRIAL_1]),
        ("type=worker&keyValueStore=node", &["PersistentVolumeClaim/web-data", TRIAL_1]),
        ("type=worker&eachNode=site=a", &["DaemonSet/web"]),
        ("eachNode=site=a", &["Service/web", "Ingress/web", "DaemonSet/web"]),
        ("type=job", &[]),
    ] {
        let mut world = World::new(settings);
        world.settle();
        let mut ids: Vec<String> = world.objects[2..]
            .iter()
            .map(|one| {
                format!("{}/{}", one["kind"].as_str().unwrap(), one["metadata"]["name"].as_str().unwrap())
            })
            .collect();
        ids.sort_by_key(|id| expected.iter().position(|one| one == id));
        assert_eq!(ids, expected, "{settings}");
    }
}

#[test]
fn trial_decides_the_outcome() {
    for (settings, status, seconds, phase, reason) in [
        ("env=A=1", running(true), 0, Phase::RollingOut, None),
        ("env=A=1", running(false), 14, Phase::Trial, None),
        ("env=A=1", running(false), 15, Phase::Failed, Some("NotListening")),
        ("env=A=1", exited(0), 0, Phase::Failed, Some("Completed")),
        ("env=A=1", exited(1), 0, Phase::Failed, Some("Crashed")),
        ("env=A=1", waiting("InvalidImageName"), 0, Phase::Failed, Some("InvalidImage")),
        ("env=A=1", waiting("ErrImagePull"), 59, Phase::Trial, None),
        ("env=A=1", waiting("ErrImagePull"), 60, Phase::Failed, Some("RegistryUnavailable")),
        ("type=worker", running(true), 4, Phase::Trial, None),
        ("type=worker", running(true), 5, Phase::RollingOut, None),
    ] {
        let case = format!("{settings} {status} {seconds}");
        let mut world = World::serving("");
        let deployment = world.get("Deployment/web").clone();
        world.change(settings);
        world.patch(TRIAL_2, status);
        world.wait(seconds);

        let release = world.release(2);
        assert_eq!((release.status.phase, release.status.reason.as_deref()), (phase, reason), "{case}");
        assert_eq!(*world.get("Deployment/web") == deployment, phase != Phase::RollingOut, "{case}");
        assert_eq!(world.position(TRIAL_2).is_some(), phase == Phase::Trial, "{case}");
    }
}

#[test]
fn stop_of_a_replaced_pod_is_not_a_crash() {
    let mut world = World::serving("");
    world.patch("Pod/web-1", json!({"metadata": {"uid": "old"}}));
    let mut successor = world.get("Pod/web-1").clone();
    merge(&mut successor, json!({"metadata": {"annotations": {coracle_device_rollout::REPLACES: "old"}}}));
    world.add("v1", "Pod/web-2", successor);

    let state = json!({"terminated": {"exitCode": 0, "finishedAt": "1970-01-01T00:00:00Z"}});
    world.patch("Pod/web-1", pod_status("Running", false, state));
    assert!(world.app().status.last_crash.is_none());

    world.remove("Pod/web-2");
    assert!(world.app().status.last_crash.is_some());
}

#[test]
fn settings_of_the_app_start_no_release_and_replace_no_pods() {
    for (settings, expected) in [
        ("host=a.test", "update Ingress/web"),
        ("issuer=cluster", "update Ingress/web"),
        ("replicas=3", "update Deployment/web"),
        ("scaleToZero=1m", "update Deployment/web"),
        ("targetCpu=250m", "create HorizontalPodAutoscaler/web"),
    ] {
        let mut world = World::serving("");
        let template = world.get("Deployment/web")["spec"]["template"].clone();
        assert_eq!(world.change(settings), [expected], "{settings}");
        assert_eq!(world.get("Deployment/web")["spec"]["template"], template, "{settings}");
    }
}

#[test]
fn readiness_waits_briefly_for_the_gateway() {
    for (ports, seconds, reason, url) in [
        (None, 9, "Starting", None),
        (None, 10, "Ready", None),
        (Some("80=8080,443=8443"), 0, "Ready", Some("http://web.localhost:8080/")),
    ] {
        let mut world = World::serving("");
        world.routing.dormant_gateway = ports.is_none().then_some([127, 0, 0, 1].into());
        world.routing.gateway =
            ports.map(|ports| GatewayNode { address: [127, 0, 0, 1].into(), ports: OpenPorts::parse(ports) });
        world.patch("Ingress/web", json!({"metadata": {"creationTimestamp": world.now}}));
        world.wait(seconds);
        assert_eq!((&*world.ready_reason(), world.app().status.url.as_deref()), (reason, url));
    }
}

#[test]
fn objects_of_other_owners_are_not_written() {
    let app = json!({"apiVersion": App::API_VERSION, "kind": "App", "name": "web", "uid": "earlier", "controller": true});
    for (id, api_version, owners, reason) in [
        ("Service/web", "v1", json!([]), "NameConflict"),
        ("Deployment/web", "apps/v1", json!([]), "NameConflict"),
        ("PersistentVolumeClaim/web-data", "v1", json!([]), "NameConflict"),
        // The garbage collector is about to delete it.
        ("Service/web", "v1", json!([app]), "Starting"),
    ] {
        let (kind, name) = id.split_once('/').unwrap();
        let metadata = json!({"name": name, "namespace": "default", "ownerReferences": owners});
        let foreign = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata});
        let mut world = World::new("volume=1Gi");
        world.objects.push(foreign.clone());
        world.settle();
        assert_eq!(*world.get(id), foreign);
        assert_eq!(world.ready_reason(), reason, "{id}");
    }
}

#[test]
fn rejections_appear_in_the_status() {
    for (kind, phase) in [("Pod", Phase::Failed), ("Service", Phase::Failed), ("Ingress", Phase::Trial)] {
        let mut world = World::new("");
        world.rejected = kind;
        world.settle();
        world.wait(10);
        assert_eq!(world.release(1).status.phase, phase, "{kind}");
        assert!(world.objects[0]["status"].to_string().contains("denied"), "{kind}");
    }
}

#[test]
fn rejected_change_of_phase_appears_in_the_status() {
    let mut world = World::new("");
    world.settle();
    world.rejected = "Release";
    world.patch(TRIAL_1, running(true));
    assert_eq!(world.ready_reason(), "Rejected");
}

#[test]
fn releases_take_turns_on_a_volume() {
    let mut shared = World::serving("volume=1Gi&sharedVolume=true");
    assert!(shared.change("env=A=1").contains(&format!("create {TRIAL_2}")));

    for (status, serving) in [(running(true), 2), (exited(1), 1)] {
        let mut world = World::serving("volume=1Gi");
        // An unready pod is not asked to compile the image.
        world.patch("Pod/web-1", running(false));
        world.change("env=A=1");
        assert_eq!(world.release(2).status.strategy, Strategy::Recreate);
        assert_eq!(world.get("Deployment/web")["spec"]["replicas"], 1, "requests are not held yet");

        world.patch("Service/web", json!({"metadata": {"annotations": {ACTIVATION: "{}"}}}));
        assert_eq!(world.get("Deployment/web")["spec"]["replicas"], 0);
        assert_eq!(world.position(TRIAL_2), None);
        assert_eq!(world.remove("Pod/web-1"), [format!("create {TRIAL_2}")]);

        world.patch(TRIAL_2, status);
        assert_eq!(world.get("Deployment/web")["spec"]["replicas"], 1);
        world.roll_out();
        assert_eq!(world.app().status.serving_release, Some(serving));
    }
}

#[test]
fn unbound_claim_follows_the_size() {
    for (volume, expected) in [("", "1Gi"), ("bound", "2Gi")] {
        let mut world = World::new("volume=2Gi");
        world.settle();
        world.patch(CLAIM, json!({"spec": {"volumeName": volume}}));
        world.change("volume=1Gi");
        assert_eq!(world.get(CLAIM)["spec"]["resources"]["requests"]["storage"], expected);
    }
}

#[test]
fn annotated_ingress_outlives_the_service() {
    let mut world = World::serving("");
    world.patch("Ingress/web", json!({"metadata": {"annotations": {"example.com/allow": "nobody"}}}));
    world.change("type=job");
    assert_eq!(world.position("Service/web"), None);
    assert_eq!(world.get("Ingress/web")["spec"]["rules"][0]["host"], format!("{UID}.invalid"));
}

// Threat model: Device placement
#[test]
fn only_a_deliberate_selector_tolerates_devices() {
    for (selector, tolerates) in [("site=a", true), ("kubernetes.io/os=linux", false)] {
        let mut world = World::new(&format!("type=worker&eachNode={selector}"));
        world.settle();
        let tolerations = &world.get("DaemonSet/web")["spec"]["template"]["spec"]["tolerations"];
        assert_eq!(tolerations[0]["key"] == "coracle.dev/device", tolerates, "{selector}");
    }
}

#[test]
fn selector_without_nodes_stops_nothing() {
    let mut world = World::serving("");
    assert_eq!(world.change("eachNode=absent=a"), ["create Release/web-2"]);
    assert_eq!(world.release(2).status.reason.as_deref(), Some("Unschedulable"));
}

/// Each plan starts from the stored objects alone, so this also holds if the leader changes between any two.
#[test]
fn restore_replaces_the_claim_only_for_its_app() {
    let switch = [
        "update PersistentVolume/old",
        "delete PersistentVolumeClaim/web-data",
        "create PersistentVolumeClaim/web-data",
    ];
    let discard = ["update PersistentVolume/new", "delete PersistentVolume/new"];
    for (requester, writes, bound) in [(UID, &switch[..], "new"), ("earlier", &discard[..], "old")] {
        let mut world = World::serving("volume=1Gi");
        world.patch(CLAIM, json!({"metadata": {"annotations": {"a": "b"}}, "spec": {"volumeName": "old"}}));
        let spec = json!({
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1Gi"},
            "claimRef": {"namespace": "default", "name": "web-data"},
            "persistentVolumeReclaimPolicy": "Delete",
        });
        world.add("v1", "PersistentVolume/old", json!({"spec": spec}));
        let metadata = json!({
            "labels": {restore::STATE: restore::SWITCHING, APP_LABEL: "web"},
            "annotations": {restore::REQUESTED_BY: requester},
        });
        assert_eq!(
            world.add("v1", "PersistentVolume/new", json!({"metadata": metadata, "spec": spec})),
            writes
        );
        assert_eq!(world.get(CLAIM)["spec"]["volumeName"], bound);
        assert_eq!(world.get(CLAIM)["metadata"]["annotations"]["a"], "b");
    }
}

#[test]
fn suspension_stops_the_pods_and_defers_a_release() {
    let mut world = World::serving("replicas=1");
    world.patch("App/web", json!({"spec": {"suspend": true}}));
    assert_eq!(world.get("Deployment/web")["spec"]["replicas"], 0);
    assert_eq!(world.change("env=A=1"), ["create Release/web-2"]);
    world.wait(24 * 3600);
    world.patch("App/web", json!({"spec": {"suspend": false}}));
    assert_eq!(world.release(2).status.phase, Phase::Trial);
    assert_eq!(world.get("Deployment/web")["spec"]["replicas"], 1);
}

#[test]
fn only_the_rollback_itself_reuses_a_release() {
    let mut world = World::serving("");
    world.change("env=A=1");
    world.patch(TRIAL_2, running(true));
    world.roll_out();
    world.objects[0]["spec"] = json!(world.release(1).rollback_template());
    world.settle();
    assert_eq!(world.release(3).spec.description, "Roll back to release 1");
    world.change("env=B=1");
    assert_eq!(world.release(4).spec.description, "Change settings");
}
