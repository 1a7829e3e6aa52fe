//! Tests of access control: settings, scheduled paths, previews and retained data.

use coracle_objects::gateway::{CLASS, CONTROLLER};

use super::*;

const INGRESS: &str = "Ingress/web";
const ALLOWLIST: &str = "nginx.ingress.kubernetes.io/allowlist-source-range";
const AUTH_SECRET: &str = "nginx.ingress.kubernetes.io/auth-secret";
const AUTH_URL: &str = "nginx.ingress.kubernetes.io/auth-url";
const PRIVATE_PATHS: &str = "gateway.coracle.dev/private-paths";
const SIGN_ON: &str = "https://$host/oauth2/auth";

impl World {
    fn annotation(&self, key: &str) -> Option<&str> {
        self.get(INGRESS)["metadata"]["annotations"][key].as_str()
    }

    fn annotate(&mut self, key: &str, value: &str) {
        self.patch(INGRESS, json!({"metadata": {"annotations": {key: value}}}));
    }

    fn as_original(&self) -> Original {
        let snapshot = self.snapshot();
        Original {
            name: "original".to_owned(),
            app: Some(snapshot.app),
            ingress: snapshot.ingress,
            secrets: snapshot.secrets,
            hosts: vec!["web.localhost".to_owned()],
            other_ingresses: Vec::new(),
        }
    }

    fn follow(&mut self, original: Original) -> Vec<String> {
        self.original = Some(original);
        self.settle()
    }
}

#[test]
fn setting_replaces_an_annotation_only_while_it_is_set() {
    let mut world = World::serving("");
    world.annotate(ALLOWLIST, "192.0.2.1");
    let writes = world.change("allowedAddress=192.0.2.2&allowedAddress=2001:db8::/32&passwordSecret=users");
    assert_eq!(writes, ["update Ingress/web", "update Secret/web.access"]);
    assert_eq!(world.annotation(ALLOWLIST), Some("192.0.2.2,2001:db8::/32"));
    assert_eq!(world.annotation(AUTH_SECRET), Some("users"));

    world.patch("App/web", json!({"spec": {"allowedAddresses": [], "passwordSecret": null}}));
    assert_eq!(world.get(INGRESS)["metadata"]["annotations"], json!({ALLOWLIST: "192.0.2.1"}));
}

#[test]
fn scheduled_paths_are_private_by_default() {
    for (settings, expected) in [
        ("schedule=@daily /a&schedule=@daily /b", Some("/a /b")),
        ("schedule=@daily /a public&schedule=@hourly /A/", None),
        ("schedule=@daily /?task&schedule=@daily /up&healthPath=/up?full", None),
    ] {
        assert_eq!(World::serving(settings).annotation(PRIVATE_PATHS), expected, "{settings}");
    }
}

#[test]
fn successor_starts_with_the_access_control_of_a_deleted_app() {
    let mut deleted = World::serving("allowedAddress=192.0.2.1&passwordSecret=users");
    deleted.annotate(AUTH_URL, SIGN_ON);
    let record = deleted.get("Secret/web.access").clone();
    assert!(record["metadata"]["ownerReferences"].is_null());
    let mut secret: k8s_openapi::api::core::v1::Secret = serde_json::from_value(record).unwrap();
    for value in secret.data.iter_mut().flat_map(|data| data.values_mut()) {
        value.0 = str::from_utf8(&value.0).unwrap().replace(UID, "earlier").into_bytes();
    }

    let mut world = World::new("");
    world.objects.push(json!(secret));
    assert!(!world.settle().contains(&"update Ingress/web".to_owned()), "it is created with them");
    assert_eq!(world.app().spec, deleted.app().spec);
    assert_eq!(world.get(INGRESS)["metadata"], deleted.get(INGRESS)["metadata"]);

    world.patch("App/web", json!({"spec": {"passwordSecret": null}}));
    assert_eq!(world.annotation(AUTH_SECRET), None);
}

#[test]
fn preview_follows_its_original_and_stays_protected_without_it() {
    let mut original = World::serving("allowedAddress=192.0.2.1&schedule=@daily /cleanup");
    original.annotate(AUTH_URL, SIGN_ON);
    original.annotate("nginx.ingress.kubernetes.io/permanent-redirect", "https://a.test");

    let mut preview = World::new("allowedAddress=0.0.0.0/0");
    assert!(!preview.follow(original.as_original()).contains(&"update Ingress/web".to_owned()));
    assert_eq!(preview.annotation(ALLOWLIST), Some("192.0.2.1"));
    assert_eq!(preview.annotation(AUTH_URL), Some(SIGN_ON));
    assert_eq!(preview.annotation(PRIVATE_PATHS), Some("/cleanup"));
    assert_eq!(preview.annotation("nginx.ingress.kubernetes.io/permanent-redirect"), None);

    original.patch("App/web", json!({"spec": {"allowedAddresses": [], "passwordSecret": "users"}}));
    preview.follow(original.as_original());
    assert_eq!(preview.annotation(ALLOWLIST), Some("0.0.0.0/0"));
    assert_eq!(preview.annotation(AUTH_SECRET), Some("users"));
    assert!(preview.follow(Original::default()).is_empty());
}

#[test]
fn preview_gets_protected_paths_and_the_sign_on_route_before_its_own() {
    let mut original = World::serving("");
    original.annotate(AUTH_URL, SIGN_ON);
    let other = |service: &str, path: &str, annotations: Value| {
        let backend = json!({"service": {"name": service, "port": {"number": 80}}});
        let paths = json!([{"path": path, "pathType": "Prefix", "backend": backend}]);
        let spec = json!({"ingressClassName": CLASS, "rules": [{"host": "web.localhost", "http": {"paths": paths}}]});
        let metadata = json!({"name": service, "annotations": annotations});
        Arc::new(serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap())
    };
    let other_ingresses = vec![
        other("original", "/admin", json!({ALLOWLIST: "192.0.2.1"})),
        other("sign-on", "/oauth2", json!({})),
        other("billing", "/billing", json!({})),
    ];

    let mut preview = World::new("host=preview.test");
    let class = json!({"metadata": {"name": CLASS}, "spec": {"controller": CONTROLLER}});
    preview.routing.classes.push(Arc::new(serde_json::from_value(class).unwrap()));
    preview.follow(Original { other_ingresses, ..original.as_original() });

    let describe = |ingress: &Value| {
        let rule = &ingress["spec"]["rules"][0];
        let path = &rule["http"]["paths"][0];
        let allowed = &ingress["metadata"]["annotations"][ALLOWLIST];
        json!([rule["host"], path["path"], path["backend"]["service"]["name"], allowed])
    };
    let routes: Vec<Value> =
        preview.objects.iter().filter(|one| one["kind"] == "Ingress").map(describe).collect();
    let expected = [
        json!(["preview.test", "/admin", "web", "192.0.2.1"]),
        json!(["preview.test", "/oauth2", "sign-on", null]),
        json!(["preview.test", "/", "web", null]),
    ];
    assert_eq!(routes, expected);

    preview.follow(original.as_original());
    assert_eq!(preview.objects.iter().filter(|one| one["kind"] == "Ingress").count(), 1);
}
