//! Field-level authorization, for each line of `KINDS` that has it.

use coracle_authorization::rbac::{binding_of, rules_of};

use super::*;

const RBAC_API: &str = "/apis/rbac.authorization.k8s.io/v1";
const POLICY_API: &str = "/apis/admissionregistration.k8s.io/v1";
const DEVICE_API: &str = "/apis/resource.k8s.io/v1/namespaces/ns";
const ESCALATION: &str = "attempting to grant RBAC permissions not currently held";

async fn send_as_ann(registry: &Registry, method: Method, uri: &str, body: &Value) -> Result<(), Status> {
    let mut request = call(method, uri, body);
    request.user = UserInfo::new("ann", ["staff"]);
    registry.handle(&request).await.map(|_| ())
}

#[track_caller]
fn assert_denied(result: Result<(), Status>, code: u16, reason: &str) {
    let status = result.unwrap_err();
    assert!(status.code == code && status.message.contains(reason), "{} {}", status.code, status.message);
}

fn reader_role(resource: &str) -> Value {
    json!({"metadata": {"name": "x"}, "rules": [{"apiGroups": [""], "resources": [resource], "verbs": ["get"]}]})
}

fn role_binding(role: &str) -> Value {
    let group = "rbac.authorization.k8s.io";
    json!({"metadata": {"name": "x"}, "subjects": [{"apiGroup": group, "kind": "User", "name": "ann"}],
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": role}})
}

/// Defines the ClusterRoles `secrets` and `configmaps`, and binds ann to the latter. No informer runs here.
fn let_ann_get_config_maps(registry: &Registry) {
    let mut index = registry.rbac_index().write();
    for resource in ["secrets", "configmaps"] {
        index.set_role(None, resource, rules_of(&reader_role(resource)));
    }
    let (subjects, role) = binding_of(&role_binding("configmaps"));
    index.set_binding(None, "ann", &subjects, &role);
}

// Threat model: Privilege escalation
#[tokio::test]
async fn roles_and_bindings_prevent_privilege_escalation() {
    let (registry, _shutdown) = registry().await;
    let_ann_get_config_maps(&registry);
    for (path, held, not_held) in [
        ("clusterroles", reader_role("configmaps"), reader_role("secrets")),
        ("namespaces/ns/roles", reader_role("configmaps"), reader_role("secrets")),
        ("clusterrolebindings", role_binding("configmaps"), role_binding("secrets")),
        ("namespaces/ns/rolebindings", role_binding("configmaps"), role_binding("secrets")),
    ] {
        let all = format!("{RBAC_API}/{path}");
        let one = format!("{RBAC_API}/{path}/x");
        assert_denied(send_as_ann(&registry, Method::POST, &all, &not_held).await, 403, ESCALATION);
        assert_denied(send_as_ann(&registry, Method::PUT, &one, &not_held).await, 403, ESCALATION);
        send_as_ann(&registry, Method::POST, &all, &held).await.unwrap();
        // A changed `roleRef` is also invalid, but escalation takes precedence.
        assert_denied(send_as_ann(&registry, Method::PATCH, &one, &not_held).await, 403, ESCALATION);
    }
}

/// A `validating` or `mutating` policy whose parameters are ConfigMaps, and its binding.
fn policy_and_binding(phase: &str) -> (Value, Value) {
    let mut policy = json!({"metadata": {"name": phase}, "spec": {
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConstraints": {"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"],
            "operations": ["CREATE"], "resources": ["pods"]}]}}});
    let mut binding = json!({"metadata": {"name": phase}, "spec": {"policyName": phase,
        "paramRef": {"name": "p", "namespace": "ns", "parameterNotFoundAction": "Deny"}}});
    if phase == "validating" {
        policy["spec"]["validations"] = json!([{"expression": "true"}]);
        binding["spec"]["validationActions"] = json!(["Deny"]);
    } else {
        let patch = json!({"expression": "[JSONPatch{op: 'add', path: '/spec/hostname', value: 'h'}]"});
        policy["spec"]["mutations"] = json!([{"patchType": "JSONPatch", "jsonPatch": patch}]);
        policy["spec"]["reinvocationPolicy"] = json!("Never");
    }
    (policy, binding)
}

#[tokio::test]
async fn policies_read_only_parameters_that_their_writer_may_read() {
    for phase in ["validating", "mutating"] {
        let (registry, _shutdown) = registry().await;
        let (policy, binding) = policy_and_binding(phase);
        let policies = format!("{POLICY_API}/{phase}admissionpolicies");
        let bindings = format!("{POLICY_API}/{phase}admissionpolicybindings");
        assert_denied(
            send_as_ann(&registry, Method::POST, &policies, &policy).await,
            422,
            "referenced paramKind",
        );
        assert_denied(send_as_ann(&registry, Method::POST, &bindings, &binding).await, 422, "by paramRef");

        let_ann_get_config_maps(&registry);
        send_as_ann(&registry, Method::POST, &policies, &policy).await.unwrap();
        send_as_ann(&registry, Method::POST, &bindings, &binding).await.unwrap();
        let one = format!("{policies}/{phase}");
        let patch = json!({"spec": {"paramKind": {"kind": "Secret"}}});
        assert_denied(send_as_ann(&registry, Method::PATCH, &one, &patch).await, 422, "referenced paramKind");
    }
}

fn claim_spec(is_admin: bool) -> Value {
    json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "c", "adminAccess": is_admin}}]}})
}

#[tokio::test]
async fn admin_access_to_devices_needs_the_label_of_the_namespace() {
    let (registry, _shutdown) = registry().await;
    let template = json!({"spec": claim_spec(true)});
    for (plural, spec) in [("resourceclaims", claim_spec(true)), ("resourceclaimtemplates", template)] {
        let all = format!("{DEVICE_API}/{plural}");
        let object = json!({"metadata": {"name": "x"}, "spec": spec});
        assert_denied(
            send_as_ann(&registry, Method::POST, &all, &object).await,
            422,
            "admin access to devices",
        );
    }
}

#[tokio::test]
async fn allocating_a_claim_needs_the_binding_permission() {
    let (registry, _shutdown) = registry().await;
    let claim = json!({"metadata": {"name": "x"}, "spec": claim_spec(false)});
    send_as_ann(&registry, Method::POST, &format!("{DEVICE_API}/resourceclaims"), &claim).await.unwrap();
    let result = json!({"request": "r", "driver": "example.com", "pool": "p", "device": "d"});
    let patch = json!({"status": {"allocation": {"devices": {"results": [result]}}}});
    let uri = format!("{DEVICE_API}/resourceclaims/x/status");
    assert_denied(send_as_ann(&registry, Method::PATCH, &uri, &patch).await, 422, "resourceclaims/binding");
}
