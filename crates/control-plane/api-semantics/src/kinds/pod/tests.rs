//! Table tests of pods: defaults, validation, updates and QoS classes.

use super::*;
use crate::kinds::{
    prepare_create, prepare_status, prepare_subresource, validate_create, validate_status,
    validate_subresource, validate_update,
};
use coracle_api::schema::Schema;
use coracle_api::{Resource, resource, schema};

mod rules;

fn row() -> &'static Resource {
    resource::find("", "v1", "pods").unwrap()
}

fn pod_schema() -> &'static Schema {
    schema::builtin("io.k8s.api.core.v1.Pod").unwrap()
}

fn prepared(spec: Value) -> Value {
    let mut pod = json!({"metadata": {"name": "p", "namespace": "d"}, "spec": spec});
    crate::defaults::apply(&mut pod, pod_schema());
    prepare_create(&Pod, pod_schema(), &mut pod);
    pod
}

fn errors(spec: Value) -> Vec<String> {
    validate_create(&Pod, row(), coracle_api::Version::CURRENT, &prepared(spec))
        .iter()
        .map(ToString::to_string)
        .collect()
}

fn paths(spec: Value) -> Vec<String> {
    validate_create(&Pod, row(), coracle_api::Version::CURRENT, &prepared(spec))
        .into_iter()
        .map(|e| e.path)
        .collect()
}

#[test]
fn a_minimal_pod_gets_its_defaults() {
    let pod =
        prepared(json!({"containers": [{"name": "a", "image": "x"}, {"name": "b", "image": "r:5000/x:1"}]}));
    let rows = [
        ("/spec/containers/0/imagePullPolicy", json!("Always")),
        ("/spec/containers/1/imagePullPolicy", json!("IfNotPresent")),
        ("/spec/enableServiceLinks", json!(true)),
        ("/spec/securityContext", json!({})),
        ("/status/phase", json!("Pending")),
        ("/status/qosClass", json!("BestEffort")),
        ("/metadata/generation", json!(1)),
    ];
    for (pointer, expected) in rows {
        assert_eq!(pod.pointer(pointer), Some(&expected), "{pointer}");
    }
    assert!(validate_create(&Pod, row(), coracle_api::Version::CURRENT, &pod).is_empty());
}

#[test]
fn host_network_volumes_and_requests() {
    let pod = prepared(
        json!({"hostNetwork": true, "volumes": [{"name": "v"}], "containers": [{"name": "a", "image": "x:latest",
        "ports": [{"containerPort": 80}], "resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}}}]}),
    );
    assert_eq!(pod["spec"]["containers"][0]["ports"][0]["hostPort"], 80);
    assert_eq!(pod["spec"]["volumes"][0]["emptyDir"], json!({}));
    assert_eq!(
        pod["spec"]["containers"][0]["resources"]["requests"],
        json!({"cpu": "500m", "memory": "1Gi"})
    );
}

#[test]
fn reports_every_error_with_field_path() {
    assert_eq!(errors(json!({"containers": []})), ["spec.containers: Required value"]);
    assert_eq!(
        errors(json!({"containers": [{}]})),
        ["spec.containers[0].name: Required value", "spec.containers[0].image: Required value"]
    );
    let container = |extra: Value| {
        let mut base = json!({"name": "a", "image": "x:1"});
        base.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        json!({"containers": [base]})
    };
    let rows = [
        (
            container(
                json!({"ports": [{"containerPort": 0}, {"containerPort": 65536}, {"containerPort": 1, "protocol": "HTTP"}]}),
            ),
            vec![
                "spec.containers[0].ports[0].containerPort",
                "spec.containers[0].ports[1].containerPort",
                "spec.containers[0].ports[2].protocol",
            ],
        ),
        (
            container(
                json!({"ports": [{"containerPort": 1, "name": "twin"}, {"containerPort": 2, "name": "twin"}]}),
            ),
            vec!["spec.containers[0].ports[1].name"],
        ),
        (
            container(
                json!({"env": [{"name": "A=B"}, {"name": "C", "value": "x", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}, {"name": "D", "valueFrom": {}}]}),
            ),
            vec![
                "spec.containers[0].env[0].name",
                "spec.containers[0].env[1].valueFrom",
                "spec.containers[0].env[2].valueFrom",
            ],
        ),
        (
            container(json!({"envFrom": [{}, {"configMapRef": {"name": "Bad Name"}}]})),
            vec!["spec.containers[0].envFrom", "spec.containers[0].envFrom[1].configMapRef.name"],
        ),
        (
            container(json!({"volumeMounts": [{"name": "none", "mountPath": "/x"}]})),
            vec!["spec.containers[0].volumeMounts[0].name"],
        ),
        (
            container(json!({"resources": {"limits": {"cpu": "1"}, "requests": {"cpu": "2"}}})),
            vec!["spec.containers[0].resources.requests"],
        ),
        (
            container(json!({"livenessProbe": {"successThreshold": 2, "httpGet": {"port": 0}}})),
            vec![
                "spec.containers[0].livenessProbe.httpGet.port",
                "spec.containers[0].livenessProbe.successThreshold",
            ],
        ),
        (container(json!({"readinessProbe": {}})), vec!["spec.containers[0].readinessProbe"]),
        (
            container(json!({"restartPolicy": "Never", "restartPolicyRules": [
                {"action": "Restart", "exitCodes": {"operator": "In", "values": (0..255).collect::<Vec<_>>()}},
                {"action": "Restart", "exitCodes": {"operator": "In", "values": (0..256).collect::<Vec<_>>()}},
            ]})),
            vec!["spec.containers[0].restartPolicyRules[1].exitCodes.values"],
        ),
        (
            json!({"restartPolicy": "Sometimes", "containers": [{"name": "A_", "image": "x"}], "nodeSelector": {"bad key": "v"}}),
            vec!["spec.containers[0].name", "spec.restartPolicy", "spec.nodeSelector"],
        ),
        (
            json!({"containers": [{"name": "a", "image": "x"}, {"name": "a", "image": "x"}], "volumes": [{"name": "v", "emptyDir": {}, "secret": {"secretName": "s"}}]}),
            vec!["spec.volumes[0].secret", "spec.containers[1].name"],
        ),
        (
            json!({"containers": [{"name": "a", "image": "x"}], "tolerations": [{"key": "a", "operator": "Exists", "value": "v"}]}),
            vec!["spec.tolerations[0].operator"],
        ),
        (
            json!({"containers": [{"name": "a", "image": "x"}], "initContainers": [{"name": "i", "image": "x", "readinessProbe": {"exec": {"command": ["x"]}}}]}),
            vec!["spec.initContainers[0].readinessProbe"],
        ),
        (
            json!({"containers": [{"name": "a", "image": "x"}], "ephemeralContainers": [{"name": "e", "image": "x"}]}),
            vec!["spec.ephemeralContainers"],
        ),
        (
            container(
                json!({"resources": {"limits": {"example.com/gpu": "2"}, "requests": {"example.com/gpu": "1"}}}),
            ),
            vec!["spec.containers[0].resources.requests"],
        ),
        (
            container(json!({"resources": {"limits": {"hugepages-2Mi": "4Mi"}}})),
            vec!["spec.containers[0].resources"],
        ),
    ];
    for (spec, expected) in rows {
        assert_eq!(paths(spec.clone()), expected, "{spec}");
    }
}

#[test]
fn most_fields_are_immutable() {
    let old = prepared(
        json!({"containers": [{"name": "a", "image": "x:1"}], "activeDeadlineSeconds": 10, "tolerations": [{"key": "a", "operator": "Exists"}]}),
    );
    let change = |pointer: &str, value: Value| {
        let mut new = old.clone();
        *new.pointer_mut(pointer).unwrap() = value;
        validate_update(&Pod, row(), coracle_api::Version::CURRENT, &new, &old)
            .into_iter()
            .map(|e| e.path)
            .collect::<Vec<_>>()
    };
    assert!(change("/spec/containers/0/image", json!("x:2")).is_empty());
    assert!(change("/spec/activeDeadlineSeconds", json!(5)).is_empty());
    assert_eq!(change("/spec/activeDeadlineSeconds", json!(50)), ["spec.activeDeadlineSeconds"]);
    assert_eq!(change("/spec/restartPolicy", json!("Never")), ["spec"]);
    assert_eq!(change("/spec/tolerations", json!([])), ["spec.tolerations"]);
    // Reported twice, as by kube-apiserver.
    assert_eq!(change("/metadata/name", json!("q")), ["metadata.name", "metadata.name"]);
    assert!(
        change(
            "/spec/tolerations",
            json!([{"key": "a", "operator": "Exists"}, {"key": "b", "operator": "Exists"}])
        )
        .is_empty()
    );
}

#[test]
fn gated_pod_can_tighten_node_selection() {
    let old = prepared(json!({"containers": [{"name": "a", "image": "x:1"}],
        "schedulingGates": [{"name": "a/b"}], "nodeSelector": {"zone": "x"}}));
    assert_eq!(old["status"]["conditions"][0]["reason"], "SchedulingGated");
    let change = |name: &str, value: Value| {
        let mut new = old.clone();
        new["spec"][name] = value;
        validate_update(&Pod, row(), coracle_api::Version::CURRENT, &new, &old)
            .into_iter()
            .map(|e| e.path)
            .collect::<Vec<_>>()
    };
    assert!(change("nodeSelector", json!({"zone": "x", "disk": "ssd"})).is_empty());
    assert_eq!(change("nodeSelector", json!({"disk": "ssd"})), ["spec.nodeSelector"]);
    assert!(change("schedulingGates", json!([])).is_empty());
    let more = json!([{"name": "a/b"}, {"name": "c/d"}]);
    assert_eq!(change("schedulingGates", more), ["spec.schedulingGates[1].name"]);
}

#[test]
fn ephemeral_containers_are_only_added() {
    let old = prepared(json!({"containers": [{"name": "a", "image": "x:1"}]}));
    let change = |old: &Value, list: Value| {
        let mut new = old.clone();
        new["spec"]["ephemeralContainers"] = list;
        new["spec"]["activeDeadlineSeconds"] = json!(9);
        prepare_subresource(&Pod, pod_schema(), "ephemeralcontainers", &mut new, old);
        let errors = validate_subresource(
            &Pod,
            row(),
            coracle_api::Version::CURRENT,
            "ephemeralcontainers",
            &new,
            old,
        );
        (errors.into_iter().map(|e| e.path).collect::<Vec<_>>(), new)
    };
    let (errors, new) = change(&old, json!([{"name": "debug", "image": "x:1", "targetContainerName": "a"}]));
    assert!(errors.is_empty(), "{errors:?}");
    assert_eq!((meta::generation(&new), new["spec"].get("activeDeadlineSeconds")), (2, None));
    assert_eq!(new["spec"]["ephemeralContainers"][0]["imagePullPolicy"], "IfNotPresent");
    let at_field = "spec.ephemeralContainers";
    assert_eq!(change(&new, Value::Null).0, [at_field]);
    assert_eq!(change(&new, json!([{"name": "debug", "image": "x:2"}])).0, [at_field]);
    let ports = json!([{"name": "e", "image": "x:1", "ports": [{"containerPort": 80}]}]);
    assert_eq!(change(&old, ports).0, ["spec.ephemeralContainers[0].ports"]);
}

#[test]
fn resize_preserves_qos_class_and_limits() {
    let given = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "2"}});
    let old = prepared(json!({"containers": [{"name": "a", "image": "x:1", "resources": given}]}));
    let change = |resources: Value| {
        let mut new = old.clone();
        new["spec"]["containers"][0]["resources"] = resources;
        new["spec"]["containers"][0]["image"] = json!("y");
        prepare_subresource(&Pod, pod_schema(), "resize", &mut new, &old);
        assert_eq!(new["spec"]["containers"][0]["image"], "x:1");
        let errors = validate_subresource(&Pod, row(), coracle_api::Version::CURRENT, "resize", &new, &old);
        errors.into_iter().map(|e| e.path).collect::<Vec<_>>()
    };
    let item = |name: &str| vec![format!("spec.containers[0].resources{name}")];
    assert!(change(json!({"requests": {"cpu": "1500m"}, "limits": {"cpu": "3"}})).is_empty());
    assert_eq!(change(json!({"requests": {"cpu": "1"}})), item(".limits"));
    let gpu = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "2", "example.com/gpu": "1"}});
    assert_eq!(change(gpu), ["spec"]);
    assert_eq!(change(json!({"limits": {"cpu": "2", "memory": "1Gi"}, "requests": {"cpu": "2"}})), ["spec"]);
}

#[test]
fn validates_status() {
    let old = prepared(json!({"containers": [{"name": "a", "image": "x:1"}]}));
    let change = |status: Value| {
        let mut new = old.clone();
        new["status"] = status;
        crate::defaults::apply(&mut new, pod_schema());
        Pod.default(&mut new);
        prepare_status(&Pod, pod_schema(), &mut new, &old);
        let errors = validate_status(&Pod, row(), coracle_api::Version::CURRENT, &new, &old);
        (errors.into_iter().map(|e| e.path).collect::<Vec<_>>(), new["status"].clone())
    };
    let (errors, status) =
        change(json!({"podIP": "10.9.8.7", "conditions": [{"type": "Ready", "status": "True"}]}));
    assert!(errors.is_empty(), "{errors:?}");
    assert_eq!(status["podIPs"], json!([{"ip": "10.9.8.7"}]));
    assert_eq!(status["qosClass"], "BestEffort");
    let condition =
        json!({"type": "Ready", "status": "True", "lastProbeTime": null, "lastTransitionTime": null});
    assert_eq!(status["conditions"], json!([condition]));
    assert_eq!(change(json!({"podIPs": [{"ip": "x"}]})).0, ["status.podIPs[0]"]);
    assert_eq!(change(json!({"qosClass": "Guaranteed"})).0, ["status.qosClass"]);
}

#[test]
fn terminated_containers_stay_terminated() {
    let reported = |policy: &str, code: i32, after: Value| {
        let mut old =
            prepared(json!({"restartPolicy": policy, "containers": [{"name": "a", "image": "x:1"}]}));
        let container = |state: Value| json!([{"name": "a", "state": state}]);
        old["status"]["containerStatuses"] = container(json!({"terminated": {"exitCode": code}}));
        let mut new = old.clone();
        new["status"]["containerStatuses"] = container(after);
        let errors = validate_status(&Pod, row(), coracle_api::Version::CURRENT, &new, &old);
        errors.into_iter().map(|e| e.path).collect::<Vec<_>>()
    };
    let running = json!({"running": {}});
    assert_eq!(reported("Never", 1, running.clone()), ["status.containerStatuses[0].state"]);
    assert_eq!(reported("OnFailure", 0, running.clone()), ["status.containerStatuses[0].state"]);
    assert!(reported("OnFailure", 1, running.clone()).is_empty());
    assert!(reported("Always", 0, running).is_empty());
    assert!(reported("Never", 0, json!({"terminated": {"exitCode": 0}})).is_empty());
}

#[test]
fn restart_rules_allow_terminated_containers_to_restart() {
    let comes_back = |action: &str, operator: &str, code: i32| {
        let rule = json!({"action": action, "exitCodes": {"operator": operator, "values": [42]}});
        let ruled =
            json!({"name": "a", "image": "x:1", "restartPolicy": "Never", "restartPolicyRules": [rule]});
        let mut old =
            prepared(json!({"containers": [ruled, {"name": "b", "image": "x:1", "restartPolicy": "Never"}]}));
        let statuses = |state: Value| json!([{"name": "a", "state": state}, {"name": "b", "state": state}]);
        old["status"]["containerStatuses"] = statuses(json!({"terminated": {"exitCode": code}}));
        let mut new = old.clone();
        new["status"]["containerStatuses"] = statuses(json!({"running": {}}));
        let errors = validate_status(&Pod, row(), coracle_api::Version::CURRENT, &new, &old);
        let forbidden =
            |i: usize| errors.iter().any(|e| e.path == format!("status.containerStatuses[{i}].state"));
        [!forbidden(0), !forbidden(1)]
    };
    assert_eq!(comes_back("Restart", "In", 42), [true, false]);
    assert_eq!(comes_back("Restart", "In", 1), [false, false]);
    assert_eq!(comes_back("Restart", "NotIn", 1), [true, false]);
    assert_eq!(comes_back("RestartAllContainers", "In", 1), [true, true]);
}

#[test]
fn quality_of_service() {
    let rows = [
        (json!({}), "BestEffort"),
        (
            json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1", "memory": "1Gi"}}),
            "Guaranteed",
        ),
        (json!({"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}), "Burstable"),
        (json!({"requests": {"memory": "1Mi"}}), "Burstable"),
        (json!({"requests": {"cpu": "0"}}), "BestEffort"),
    ];
    for (resources, class) in rows {
        assert_eq!(qos_class(&json!({"containers": [{"resources": resources}]})), class, "{resources}");
    }
}

#[test]
fn fields_for_selectors() {
    let pod = json!({"spec": {"nodeName": "n", "hostNetwork": true}, "status": {"phase": "Running"}});
    let fields = Pod.selectable_fields(&pod);
    assert!(
        fields.contains(&("spec.nodeName", "n".to_owned()))
            && fields.contains(&("spec.hostNetwork", "true".to_owned()))
    );
    assert_eq!(fields.len(), Pod.field_names().len());
}
