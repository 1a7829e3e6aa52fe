//! Converts applications in memory.

use coracle_api::meta;
use coracle_api_semantics::patch::merge;
use coracle_apps_types::{App, Release, names};
use coracle_images::Digest;
use coracle_json::FromJson as _;
use coracle_objects::gateway::{ISSUED_DIGEST, ISSUER};
use coracle_objects::storage::SELECTED_NODE;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::history::Traits;
use super::objects::{
    APP, AUTOSCALER, CLAIM, CONFIG_MAP, CRON_JOB, DEPLOYMENT, INGRESS, Kind, Objects, POD, RELEASE,
    REPLICA_SET, SECRET, SERVICE, VOLUME, Verb, Write, label,
};
use super::old::{APPLIED_RELEASE, MANAGER, OPTIONS, OUTCOME, RECORD_KEY};
use super::plan::{self, Step};

const TIME: &str = "2026-01-01T00:00:00Z";
const POD_SPEC: &str = "/spec/template/spec";
const CONTAINER: &str = "/spec/template/spec/containers/0";

impl Objects {
    fn object(&mut self, kind: Kind, name: &str) -> &mut Value {
        self.0.get_mut(kind.name).unwrap().iter_mut().find(|object| meta::name(object) == name).unwrap()
    }

    fn add(&mut self, kind: Kind, name: &str, mut object: Value) {
        assert!(self.get(kind, name).is_none(), "{name} exists");
        meta::set(&mut object, "name", name);
        meta::set(&mut object, "namespace", "default");
        meta::set(&mut object, "uid", format!("{}-{name}", kind.plural));
        self.0.entry(kind.name).or_default().push(object);
    }

    /// Adds an object of the old application `web`.
    fn add_old(&mut self, kind: Kind, name: &str, is_owned: bool, object: Value) {
        let owners = is_owned.then(|| json!([{"uid": "deployments-web", "controller": true}]));
        let patch = json!({"metadata": {"labels": labels(), "ownerReferences": owners}});
        self.add(kind, name, merge(&object, &patch).unwrap());
    }

    fn remove(&mut self, kind: Kind, name: &str) {
        self.0.get_mut(kind.name).unwrap().retain(|object| meta::name(object) != name);
    }

    /// Merges a patch into the value at a JSON pointer of the object `web`.
    fn edit(&mut self, kind: Kind, pointer: &str, patch: &Value) {
        let value = self.object(kind, "web").pointer_mut(pointer).unwrap();
        *value = merge(value, patch).unwrap();
    }

    fn apply(&mut self, Write { verb, kind, name, body }: Write) {
        match verb {
            Verb::Create => self.add(kind, &name, merge(&json!({}), &body).unwrap()),
            Verb::Delete => self.remove(kind, &name),
            Verb::ReplaceSpec => self.object(kind, &name)["spec"] = body,
            Verb::Merge | Verb::MergeStatus => {
                let object = self.object(kind, &name);
                *object = merge(object, &body).unwrap();
            }
        }
    }

    /// Stops after `limit` writes. Returns how many it has made.
    fn convert(&mut self, limit: usize) -> usize {
        let mut count = 0;
        for step in Step::ALL {
            assert_eq!(plan::blockers(self), [""; 0]);
            for write in plan::writes(step, self, &Traits::new(), Timestamp::UNIX_EPOCH).unwrap() {
                if count == limit {
                    return count;
                }
                self.apply(write);
                count += 1;
                self.check_selector();
            }
        }
        count
    }

    fn check_selector(&self) {
        let Some(service) = self.get(SERVICE, "web") else { return };
        for (key, value) in service["spec"]["selector"].as_object().unwrap() {
            assert_eq!(label(self.get(POD, "web-a-1").unwrap(), key), value.as_str());
        }
    }

    /// Also checks that any interrupted conversion has the same result.
    fn converted(&self) -> Self {
        let mut expected = self.clone();
        for limit in 0..expected.convert(usize::MAX) {
            let mut objects = self.clone();
            objects.convert(limit);
            objects.convert(usize::MAX);
            assert_eq!(objects, expected, "after {limit} writes");
        }
        assert_eq!(expected.clone().convert(usize::MAX), 0);
        expected
    }

    fn app(&self) -> App {
        App::from_value(self.get(APP, "web").unwrap()).unwrap()
    }

    fn release(&self, number: u32) -> Release {
        Release::from_value(self.get(RELEASE, &names::release("web", number)).unwrap()).unwrap()
    }

    fn data(&self, secret: Option<String>) -> &Value {
        let secret = self.get(SECRET, &secret.unwrap()).unwrap();
        assert_eq!(label(secret, names::APP_LABEL), Some("web"));
        &secret["data"]
    }

    /// The releases as `NUMBER:PHASE`, and the number on the pod.
    fn summary(&self) -> String {
        let describe =
            |one: &Value| format!("{}:{}", one["spec"]["number"], meta::text(&one["status"], "phase"));
        let mut releases: Vec<_> = self.all(RELEASE).iter().map(describe).collect();
        releases.sort();
        let running = label(self.get(POD, "web-a-1").unwrap(), names::RELEASE_LABEL);
        format!("{} runs {}", releases.join(" "), running.unwrap_or("none"))
    }
}

fn labels() -> Value {
    json!({names::NAME_LABEL: "web", names::MANAGED_BY.0: MANAGER})
}

/// An application whose releases start at 3. `+` has served, `-` has failed, and `?` was being deployed.
fn application(outcomes: &str, applied: u32) -> Objects {
    let mut objects = Objects::default();
    let options = json!({
        "host": ["a.test", "b.test"], "issuer": "cluster", "env": ["A=$1"], "secret": ["keys"], "configMap": ["texts"],
        "cpu": "0.5", "volume": "2Gi", "replicas": 1, "schedule": ["0 3 * * * /clean"],
    });
    let sources = json!([
        {"kind": "ConfigMap", "name": "web-texts-1", "original": "texts"},
        {"kind": "Secret", "name": "web-keys-1", "original": "keys"},
        {"kind": "Secret", "name": "web-secrets-1"},
    ]);
    for (outcome, number) in outcomes.chars().zip(3..) {
        let image = format!("example.com/web:{number}");
        let outcome = match outcome {
            '+' => Some(json!({"result": "Served", "at": TIME, "image": image}).to_string()),
            '-' => Some(json!({"result": "Failed", "message": "crashed"}).to_string()),
            _ => None,
        };
        let spec = json!({"image": image, "options": options, "sources": sources});
        let record = json!({
            "number": number, "spec": spec, "description": "Deploy", "author": "ann", "createdAt": TIME,
        });
        let metadata =
            json!({"labels": {APPLIED_RELEASE: number.to_string()}, "annotations": {OUTCOME: outcome}});
        let object = json!({"metadata": metadata, "data": {RECORD_KEY: record.to_string()}});
        objects.add_old(CONFIG_MAP, &format!("web-release-{number}"), true, object);
    }
    objects.add_old(CONFIG_MAP, "web-texts-1", true, json!({"data": {"T": "t", "K": "hidden"}}));
    objects.add_old(SECRET, "web-keys-1", true, json!({"data": {"K": "aw=="}}));
    objects.add_old(SECRET, "web-secrets-1", true, json!({"data": {"S": "cw=="}}));
    objects.add_old(CLAIM, "web-data", false, json!({}));
    objects.add_old(CRON_JOB, "web", true, json!({"spec": {"schedule": "0 3 * * *", "timeZone": "Etc/UTC"}}));
    add_workload(&mut objects, &options, applied);
    add_routes(&mut objects);
    objects
}

fn add_workload(objects: &mut Objects, options: &Value, applied: u32) {
    let container = json!({
        "name": "web",
        "image": format!("example.com/web:{applied}"),
        "ports": [{"name": "http", "containerPort": 8080}],
        "env": [{"name": "PORT", "value": "8080"}, {"name": "A", "value": "$$1"}],
        "envFrom": [
            {"configMapRef": {"name": "web-texts-1"}},
            {"secretRef": {"name": "web-keys-1"}},
            {"secretRef": {"name": "web-secrets-1"}},
        ],
        "resources": {"limits": {"cpu": "500m"}},
        "volumeMounts": [{"name": "application-data", "mountPath": "/data"}],
    });
    let volume = json!({"name": "application-data", "persistentVolumeClaim": {"claimName": "web-data"}});
    let template =
        json!({"metadata": {"labels": labels()}, "spec": {"containers": [container], "volumes": [volume]}});
    let annotations = json!({OPTIONS: options.to_string(), APPLIED_RELEASE: applied.to_string()});
    let spec = json!({"replicas": 2, "template": template});
    objects.add_old(
        DEPLOYMENT,
        "web",
        false,
        json!({"metadata": {"annotations": annotations}, "spec": spec}),
    );
    objects.add_old(REPLICA_SET, "web-a", true, json!({"spec": spec}));

    let owners = json!([{"uid": "replicasets-web-a", "controller": true}]);
    objects.add(POD, "web-a-1", json!({"metadata": {"labels": labels(), "ownerReferences": owners}}));
    objects.add_old(POD, "web-trial-9", true, json!({}));
}

fn add_routes(objects: &mut Objects) {
    objects.add_old(SERVICE, "web", false, json!({"spec": {"selector": labels()}}));
    let spec = json!({
        "rules": [{"host": "a.test"}, {"host": "b.test"}],
        "tls": [{"hosts": ["a.test", "b.test"], "secretName": "web-tls"}],
    });
    let annotations = json!({ISSUER: "cluster", "nginx.ingress.kubernetes.io/auth-type": "basic"});
    objects.add_old(INGRESS, "web", false, json!({"metadata": {"annotations": annotations}, "spec": spec}));
    let metadata = json!({"annotations": {ISSUED_DIGEST: Digest::of(b"c").to_hex()}});
    objects.add(SECRET, "web-tls", json!({"metadata": metadata, "data": {"tls.crt": "Yw=="}}));
}

#[test]
fn converts_everything_without_changing_the_pods() {
    let before = application("+-+", 5);
    let objects = before.converted();

    let app = objects.app();
    let expected = json!({
        "image": "example.com/web:5", "hosts": ["a.test", "b.test"], "issuer": "Cluster", "env": {"A": "$1"},
        "secrets": ["keys"], "configMaps": ["texts"], "secretVariables": "web-secrets-1", "cpu": "0.5",
        "volume": "2Gi", "replicas": 2, "schedules": [{"cron": "0 3 * * *", "path": "/clean"}],
    });
    assert_eq!(json!(app.spec), expected);
    assert_eq!(objects.release(5).spec.template, app.spec.template);

    let first = objects.release(3).spec;
    assert_eq!(first.variables_copy, objects.release(5).spec.variables_copy);
    assert_eq!(*objects.data(first.variables_copy), json!({"K": "aw==", "T": "dA=="}));
    assert_eq!(*objects.data(first.config_maps_copy), json!({"K": "aGlkZGVu", "T": "dA=="}));
    assert_eq!(*objects.data(first.template.secret_variables), json!({"S": "cw=="}));
    let certificate = coracle_apps_controller::certificate_secret(&app, "b.test");
    assert_eq!(*objects.data(Some(certificate)), json!({"tls.crt": "Yw=="}));

    let template = &objects.get(DEPLOYMENT, "web").unwrap()["spec"]["template"];
    assert_eq!(*template, objects.get(REPLICA_SET, "web-a").unwrap()["spec"]["template"]);
    assert_eq!(template["spec"], before.get(REPLICA_SET, "web-a").unwrap()["spec"]["template"]["spec"]);
    let annotations = |objects: &Objects| meta::annotations(objects.get(INGRESS, "web").unwrap()).cloned();
    assert_eq!(annotations(&objects), annotations(&before));
    for (kind, name) in [(CLAIM, "web-data"), (CRON_JOB, "web"), (SERVICE, "web"), (DEPLOYMENT, "web")] {
        assert_eq!(label(objects.get(kind, name).unwrap(), names::APP_LABEL), Some("web"));
    }
    let copy = objects.get(CONFIG_MAP, "web-texts-1").unwrap();
    assert_eq!(meta::owner_references(copy)[0].name, "web-a");
    for (kind, name) in [(CONFIG_MAP, "web-release-5"), (SECRET, "web-tls"), (POD, "web-trial-9")] {
        assert_eq!(objects.get(kind, name), None);
    }
}

#[test]
fn releases_keep_their_numbers_and_none_stays_in_progress() {
    for (outcomes, applied, expected) in [
        ("+-+", 5, "3:Retired 4:Failed 5:Serving runs 5"),
        ("+-", 3, "3:Serving 4:Failed runs 3"),
        ("+?", 3, "3:Serving 4:Failed runs 3"),
        ("+?", 4, "3:Serving 4:Failed runs 4"),
        ("?", 3, "3:Failed 4:Serving runs 4"),
        ("-", 0, "3:Failed runs none"),
        ("", 1, "1:Serving runs 1"),
    ] {
        let mut objects = application(outcomes, applied);
        objects.convert(usize::MAX);
        assert_eq!(objects.summary(), expected, "{outcomes}");
    }
}

#[test]
fn changes_with_kubectl_become_a_release() {
    let mut objects = application("+", 3);
    objects.add(SECRET, "config", json!({"data": {names::RUNTIME_CONFIG_KEY: "Yw==", "other": "bw=="}}));
    let volumes = json!([
        {"name": "own", "persistentVolumeClaim": {"claimName": "mine"}},
        {"name": "config", "secret": {"secretName": "config", "defaultMode": 420}},
    ]);
    objects.edit(DEPLOYMENT, POD_SPEC, &json!({"volumes": volumes, "serviceAccountName": "robot"}));
    let container = json!({
        "env": [{"name": "B", "value": "a$b"}],
        "resources": {"limits": {"memory": "64Mi"}},
        "volumeMounts": [
            {"name": "own", "mountPath": "/data"},
            {"name": "config", "mountPath": "/runtime-config.toml", "subPath": "runtime-config.toml"},
        ],
    });
    objects.edit(DEPLOYMENT, CONTAINER, &container);
    let objects = objects.converted();

    let spec = objects.release(4).spec;
    let expected = json!({
        "image": "example.com/web:3", "env": {"B": "a$b"}, "secrets": ["keys"], "configMaps": ["texts"],
        "secretVariables": "web-secrets-1", "cpu": "0.5", "memory": "64Mi", "volumeClaim": "mine",
        "runtimeConfig": "config", "serviceAccount": "robot",
    });
    assert_eq!(json!(spec.template), expected);
    assert_eq!(objects.app().spec.template, spec.template);
    assert_eq!(*objects.data(spec.runtime_config_copy), json!({names::RUNTIME_CONFIG_KEY: "Yw=="}));
    assert_eq!(objects.release(3).spec.template.env["A"], "$1");
}

#[test]
fn node_local_stores_anchor_the_application_on_their_node() {
    let mut objects = application("+", 3);
    objects.remove(CLAIM, "web-data");
    objects.object(POD, "web-a-1")["spec"] = json!({"nodeName": "second"});
    let annotations = json!({"annotations": {"keyvalue.coracle.dev/store": "node"}});
    objects.edit(DEPLOYMENT, "/spec/template/metadata", &annotations);
    objects.edit(DEPLOYMENT, POD_SPEC, &json!({"volumes": null}));
    objects.edit(DEPLOYMENT, CONTAINER, &json!({"volumeMounts": null}));
    objects.convert(usize::MAX);

    assert_eq!(meta::annotation(objects.get(CLAIM, "web-data").unwrap(), SELECTED_NODE), Some("second"));
}

#[test]
fn what_has_no_equivalent_blocks_the_conversion() {
    let blockers = |objects: &Objects| plan::blockers(objects).concat();
    for (kind, pointer, patch, expected) in [
        (DEPLOYMENT, POD_SPEC, json!({"nodeSelector": {"disk": "ssd"}}), "spec.nodeSelector.disk"),
        (DEPLOYMENT, CONTAINER, json!({"command": ["sh"]}), "containers[0].command[0]"),
        (DEPLOYMENT, CONTAINER, json!({"env": [{"name": "A", "value": "$(B)"}]}), "env[0]"),
        (
            DEPLOYMENT,
            CONTAINER,
            json!({"env": [{"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "a"}}}]}),
            "env[0]",
        ),
        (DEPLOYMENT, CONTAINER, json!({"resources": {"requests": {"cpu": "1m"}}}), "requests.cpu"),
        (DEPLOYMENT, CONTAINER, json!({"image": "coracle.local/other/web:1"}), "another namespace"),
        (
            DEPLOYMENT,
            CONTAINER,
            json!({"envFrom": [{"secretRef": {"name": "gone"}}]}),
            "Secret gone was deleted",
        ),
        (DEPLOYMENT, "/spec/template/metadata", json!({"labels": {"tier": "a"}}), "labels.tier"),
        (
            DEPLOYMENT,
            "/spec/template/metadata",
            json!({"annotations": {"coracle.dev/a": "b"}}),
            "podAnnotations",
        ),
        (DEPLOYMENT, "/spec", json!({"paused": true}), "paused"),
        (DEPLOYMENT, "/metadata", json!({"name": "a--b"}), "reserved for previews"),
        (SERVICE, "/spec", json!({"selector": {"tier": "a"}}), "Service web: .spec.selector.tier"),
        (
            INGRESS,
            "/spec/rules/1",
            json!({"http": {"paths": [{"path": "/api"}]}}),
            "Ingress web: .spec.rules[1]",
        ),
        (INGRESS, "/spec/tls/0", json!({"secretName": "mine"}), "Ingress web: .spec.tls[0]"),
        (CRON_JOB, "/spec", json!({"suspend": true}), "CronJob web: .spec.suspend"),
    ] {
        let mut objects = application("+", 3);
        objects.edit(kind, pointer, &patch);
        assert!(blockers(&objects).contains(expected), "{expected}: {}", blockers(&objects));
    }

    let request = json!({"annotations": {"apps.coracle.dev/restore-request": r#"{"app": "web"}"#}});
    for (kind, object) in [
        (AUTOSCALER, json!({"spec": {"scaleTargetRef": {"kind": "Deployment", "name": "web"}}})),
        (VOLUME, json!({"metadata": request, "spec": {"claimRef": {"namespace": "default"}}})),
    ] {
        let mut objects = application("+", 3);
        objects.add(kind, "other", object);
        assert!(blockers(&objects).contains(&format!("{} other", kind.name)));

        objects.edit(DEPLOYMENT, "/metadata/labels", &json!({names::MANAGED_BY.0: null}));
        assert_eq!(objects.converted(), objects);
    }
}

#[test]
fn an_app_with_the_same_name_keeps_its_releases_and_its_secrets() {
    let owned =
        json!({"labels": names::labels("web"), "ownerReferences": [{"uid": "apps-web", "controller": true}]});
    let mut objects = application("++", 4);
    objects.add(SECRET, "web-new", json!({"metadata": owned, "data": {"N": "bg==", "S": "bg=="}}));
    objects.add(APP, "web", json!({"spec": {"secretVariables": "web-new", "passwordSecret": "users"}}));

    let converted = objects.converted();
    assert_eq!(converted.summary(), "3:Retired 4:Retired 5:Serving runs 5");
    let app = converted.app();
    assert_eq!(*converted.data(app.spec.template.secret_variables), json!({"N": "bg==", "S": "cw=="}));
    assert_eq!(app.spec.password_secret.as_deref(), Some("users"));

    let release = json!({"metadata": owned, "spec": {"number": 3}, "status": {"phase": "Failed"}});
    objects.add(RELEASE, "web-3", release);
    objects.edit(APP, "/spec", &json!({"image": "other"}));
    let mut begun = objects.clone();
    begun.convert(2);
    assert_eq!(begun.app().spec.template.image, "", "the controller would release it again");

    let converted = objects.converted();
    assert_eq!(converted.summary(), "3:Failed 6:Retired 7:Serving runs 7");
    assert!(
        converted.app().metadata.annotations.unwrap()["apps.coracle.dev/replaced-spec"].contains("other")
    );
}

#[test]
fn staged_secrets_and_retained_claims_wait_for_the_next_deployment() {
    let mut objects = Objects::default();
    objects.add_old(SECRET, "web-staged-secrets", false, json!({"data": {"S": "cw=="}}));
    objects.add_old(CLAIM, "web-data", false, json!({}));
    let objects = objects.converted();

    assert_eq!(*objects.data(objects.app().spec.template.secret_variables), json!({"S": "cw=="}));
    assert_eq!(label(objects.get(CLAIM, "web-data").unwrap(), names::APP_LABEL), Some("web"));
}
