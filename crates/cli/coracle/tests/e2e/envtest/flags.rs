//! kube-apiserver flags that change the API's behavior: they take effect, or the server does not start.

use super::*;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";

async fn start_with(environment: &Environment, flags: &str) -> (ControlPlane, kube::Client) {
    let plane = environment.start(&format!("{API_SERVER} {flags}"), &[]);
    let admin = environment.user(&plane, "admin", "system:masters").await;
    (plane, admin)
}

/// Sends a merge patch, or with `POST` an object. The error is the server's message.
async fn write(client: &kube::Client, method: Method, path: &str, body: Value) -> Result<Value, String> {
    let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    let request = http::Request::builder().method(method).uri(path).header("content-type", kind);
    match client.request(request.body(body.to_string().into_bytes()).unwrap()).await {
        Err(kube::Error::Api(status)) => Err(status.message),
        other => Ok(other.unwrap()),
    }
}

/// Grants the user `operator` one rule, and waits until it is in force.
async fn grant(admin: &kube::Client, verb: &str, group: &str, resource: &str, names: &[&str]) {
    let rule =
        json!({"verbs": [verb], "apiGroups": [group], "resources": [resource], "resourceNames": names});
    post(admin, &format!("{RBAC}/roles"), json!({"metadata": {"name": verb}, "rules": [rule]})).await;
    let binding = json!({"metadata": {"name": verb}, "roleRef": {"kind": "Role", "name": verb},
        "subjects": [{"kind": "User", "name": "operator"}]});
    post(admin, &format!("{RBAC}/rolebindings"), binding).await;
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let review = json!({"spec": {"user": "operator", "resourceAttributes": {"namespace": "default", "verb": verb,
        "group": group, "resource": resource, "subresource": subresource, "name": names.first()}}});
    let is_allowed = || async {
        let review = post(admin, "/apis/authorization.k8s.io/v1/subjectaccessreviews", review.clone()).await;
        ensure!(review["status"]["allowed"] == true);
        Ok(())
    };
    eventually("the permission", is_allowed).await.unwrap();
}

#[tokio::test]
async fn etcd_serves_metrics_at_the_requested_url() {
    let environment = Environment::new();
    let command = environment.command("etcd", &format!("{ETCD} --listen-metrics-urls=http://127.0.0.1:0"));
    let (_etcd, url) = spawn_until_line(command, "metrics: http://");
    let has_leader = || async {
        let mut stream = std::net::TcpStream::connect(url.trim_end_matches("/metrics"))?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        ensure!(std::io::read_to_string(stream)?.contains("\netcd_server_has_leader 1\n"));
        Ok(())
    };
    eventually("the store's metrics", has_leader).await.unwrap();
}

#[tokio::test]
async fn owner_references_need_permissions_only_with_the_plugin() {
    let environment = Environment::new();
    let (plane, admin) =
        start_with(&environment, "--enable-admission-plugins=OwnerReferencesPermissionEnforcement").await;
    let operator = environment.user(&plane, "operator", "operators").await;
    grant(&admin, "create", "", "configmaps", &[]).await;
    grant(&admin, "patch", "", "configmaps", &[]).await;
    let owned = |kind: &str, owner: &str, blocks: bool| {
        let owner = json!({"apiVersion": "apps/v1", "kind": kind, "name": owner, "uid": owner, "blockOwnerDeletion": blocks});
        json!({"metadata": {"generateName": "child-", "ownerReferences": [owner]}})
    };
    let maps = format!("{DEFAULT}/configmaps");
    let create = |object| write(&operator, Method::POST, &maps, object);
    let denial = create(owned("Deployment", "a", true)).await.unwrap_err();
    assert!(denial.contains("refers to a resource you can't set finalizers on"), "{denial}");
    assert!(create(owned("Unknown", "a", true)).await.unwrap_err().contains("cannot find RESTMapping"));
    post(&admin, &maps, owned("Unknown", "a", true)).await;

    let child = create(owned("Deployment", "a", false)).await.unwrap();
    let child = format!("{maps}/{}", child["metadata"]["name"].as_str().unwrap());
    let patch = |patch| write(&operator, Method::PATCH, &child, patch);
    patch(json!({"data": {"k": "v"}})).await.unwrap();
    assert!(
        patch(owned("Deployment", "b", false)).await.unwrap_err().contains("a resource you can't delete")
    );
    grant(&admin, "delete", "", "configmaps", &[]).await;
    patch(owned("Deployment", "b", false)).await.unwrap();
    grant(&admin, "update", "apps", "deployments/finalizers", &["a"]).await;
    assert!(patch(owned("Deployment", "b", true)).await.is_err());
    patch(owned("Deployment", "a", true)).await.unwrap();
    plane.stop();

    let (plane, _) = start_with(&environment, "--v=0").await;
    post(&environment.user(&plane, "operator", "operators").await, &maps, owned("Deployment", "b", true))
        .await;
    plane.stop();
}

fn service(name: &str, mut spec: Value) -> Value {
    spec["ports"] = json!([{"port": 80}]);
    json!({"metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn services_get_an_address_of_each_family() {
    let environment = Environment::new();
    let (plane, admin) = start_with(&environment, "--service-cluster-ip-range=10.0.0.0/24,fd00::/64").await;
    let services = format!("{DEFAULT}/services");
    let create = |name, spec| write(&admin, Method::POST, &services, service(name, spec));
    assert_eq!(create("single", json!({})).await.unwrap()["spec"]["ipFamilies"], json!(["IPv4"]));
    let both =
        create("both", json!({"ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv6"]})).await.unwrap();
    let [first, second] = [0, 1].map(|i| both["spec"]["clusterIPs"][i].as_str().unwrap());
    assert!(
        first.starts_with("fd00:") && second.starts_with("10.0.0.") && both["spec"]["clusterIP"] == first
    );
    let address = get(&admin, &format!("/apis/networking.k8s.io/v1/ipaddresses/{first}")).await.unwrap();
    assert_eq!(address["metadata"]["labels"]["ipaddress.kubernetes.io/ip-family"], "IPv6");
    let range = get(&admin, "/apis/networking.k8s.io/v1/servicecidrs/kubernetes").await.unwrap();
    assert_eq!(range["spec"]["cidrs"], json!(["10.0.0.0/24", "fd00::/64"]));

    let single = format!("{services}/single");
    let change = |spec: Value| write(&admin, Method::PATCH, &single, json!({"spec": spec}));
    let upgraded = change(json!({"ipFamilyPolicy": "RequireDualStack"})).await.unwrap()["spec"].take();
    let primary = &upgraded["clusterIPs"][0];
    let secondary = &upgraded["clusterIPs"][1];
    let wants_secondary = json!({"clusterIP": secondary, "clusterIPs": [secondary]});
    assert!(create("next", wants_secondary.clone()).await.unwrap_err().contains("already allocated"));
    assert!(change(json!({"clusterIPs": [primary]})).await.unwrap_err().contains("must be 'SingleStack'"));
    let moved = change(json!({"clusterIPs": [primary, "fd00::9"]})).await.unwrap_err();
    assert!(moved.contains("spec.clusterIPs[1]") && moved.contains("may not change once set"), "{moved}");
    let downgraded = change(json!({"ipFamilyPolicy": "SingleStack"})).await.unwrap();
    assert_eq!(downgraded["spec"]["clusterIPs"], json!([primary]));
    create("next", wants_secondary).await.unwrap();
    plane.stop();
}

#[tokio::test]
async fn service_range_can_be_ipv6_only() {
    let environment = Environment::new();
    let (plane, admin) = start_with(&environment, "--service-cluster-ip-range=fd00::/112").await;
    let services = format!("{DEFAULT}/services");
    assert_eq!(get(&admin, &format!("{services}/kubernetes")).await.unwrap()["spec"]["clusterIP"], "fd00::1");
    assert_eq!(post(&admin, &services, service("a", json!({}))).await["spec"]["ipFamilies"], json!(["IPv6"]));
    let ipv4 = service("b", json!({"ipFamilies": ["IPv4"]}));
    assert_eq!(send(&admin, Method::POST, &services, ipv4).await, Err(422));
    plane.stop();
}

#[tokio::test]
async fn runtime_config_disables_versions_and_resources() {
    let environment = Environment::new();
    let (plane, admin) =
        start_with(&environment, "--runtime-config=autoscaling/v2=false,batch/v1/cronjobs=false").await;
    let versions = get(&admin, "/apis/autoscaling").await.unwrap()["versions"].take();
    assert_eq!(versions, json!([{"groupVersion": "autoscaling/v1", "version": "v1"}]));
    for path in ["/apis/autoscaling/v2/horizontalpodautoscalers", "/apis/batch/v1/cronjobs"] {
        assert_eq!(get(&admin, path).await, Err(404), "{path}");
    }
    assert!(get(&admin, "/apis/batch/v1/jobs").await.is_ok());
    let spec = json!({"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "maxReplicas": 2});
    let scalers = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
    post(&admin, scalers, json!({"metadata": {"name": "h"}, "spec": spec})).await;
    assert_eq!(names(&get(&admin, scalers).await.unwrap()), ["h"]);
    plane.stop();
}

#[tokio::test]
async fn serves_with_only_the_required_apis() {
    let environment = Environment::new();
    let minimal = "--runtime-config=api/all=false,v1/namespaces,v1/services,rbac.authorization.k8s.io/v1";
    let (plane, admin) = start_with(&environment, minimal).await;
    assert_eq!(get(&admin, "/readyz").await, Ok("ok".into()));
    assert_eq!(get(&admin, "/apis").await.unwrap()["groups"].as_array().unwrap().len(), 1);
    post(&admin, &format!("{DEFAULT}/services"), service("a", json!({}))).await;
    send(&admin, Method::DELETE, &format!("{DEFAULT}/services/a"), Value::Null).await.unwrap();
    let log = plane.stop();
    assert!(!log.contains("failed to"), "{log}");
}

#[test]
fn unsupported_settings_fail_unless_allowed() {
    let environment = Environment::new();
    let settings = [
        "--api-audiences=a",
        "--runtime-config=resource.k8s.io/v1alpha3=true",
        "--feature-gates=CBORServingAndStorage=true",
        "--enable-admission-plugins=AlwaysPullImages",
    ];
    let line = format!("{API_SERVER} {}", settings.join(" "));
    let rejected = environment.command("kube-apiserver", &line).output().unwrap();
    let error = String::from_utf8_lossy(&rejected.stderr);
    assert!(!rejected.status.success() && error.contains(&settings.join(", ")), "{error}");
    assert!(error.contains("CORACLE_ALLOW_UNSUPPORTED"), "{error}");
    environment.start(&format!("{line} --allow-unsupported"), &[]).stop();
    let log = environment.start(&line, &[("CORACLE_ALLOW_UNSUPPORTED", "true")]).stop();
    assert!(log.contains(&settings.join(", ")), "{log}");
}
