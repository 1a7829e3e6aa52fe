//! Cells of kinds as kubectl prints them.

use super::*;
use coracle_api::resource;

fn now() -> Timestamp {
    coracle_api::time::parse("2024-01-01T00:10:00Z").unwrap()
}

fn row(group: &str, version: &str, plural: &str, object: Value) -> Value {
    let resource = resource::find(group, version, plural).unwrap();
    let parsed = parse_for_rows(resource, object.to_string().as_bytes()).unwrap();
    let table = render(resource, &[object], now(), Include::None);
    assert_eq!(
        render(resource, &[parsed], now(), Include::None),
        table,
        "a cell needs a field that is not read"
    );
    let columns = &table["columnDefinitions"];
    let cells = table["rows"][0]["cells"].clone();
    // kube-apiserver returns an age cell for an IPAddress, without a column for it.
    let columns = columns.as_array().unwrap().len() + usize::from(plural == "ipaddresses");
    assert_eq!(columns, cells.as_array().unwrap().len(), "{plural}");
    cells
}

fn meta(name: &str) -> Value {
    json!({"name": name, "namespace": "d", "creationTimestamp": "2024-01-01T00:00:00Z"})
}

#[test]
fn every_kind_has_as_many_cells_as_columns() {
    for resource in resource::builtin().iter().filter(|r| r.has_verb("list")) {
        let object = json!({"kind": resource.kind, "metadata": meta("x")});
        row(&resource.group, &resource.version, &resource.plural, object);
    }
}

#[test]
fn pods() {
    let pod = |spec: Value, status: Value| {
        row("", "v1", "pods", json!({"metadata": meta("p"), "spec": spec, "status": status}))
    };
    let two =
        json!({"containers": [{"name": "a"}, {"name": "b"}], "readinessGates": [{"conditionType": "x/y"}]});
    assert_eq!(
        pod(two, json!({"phase": "Pending"})),
        json!(["p", "0/2", "Pending", "0", "10m", "<none>", "<none>", "<none>", "0/1"])
    );
    let one = json!({"containers": [{"name": "a"}], "nodeName": "n"});
    let rows = [
        (
            json!({"phase": "Running", "podIPs": [{"ip": "10.0.0.1"}], "containerStatuses": [{"ready": true, "restartCount": 0, "state": {"running": {}}}]}),
            json!(["p", "1/1", "Running", "0", "10m", "10.0.0.1", "n", "<none>", "<none>"]),
        ),
        (
            json!({"phase": "Running", "containerStatuses": [{"restartCount": 2, "state": {"waiting": {"reason": "CrashLoopBackOff"}},
                "lastState": {"terminated": {"finishedAt": "2024-01-01T00:09:55Z"}}}]}),
            json!(["p", "0/1", "CrashLoopBackOff", "2 (5s ago)", "10m", "<none>", "n", "<none>", "<none>"]),
        ),
        (
            json!({"phase": "Failed", "containerStatuses": [{"restartCount": 0, "state": {"terminated": {"exitCode": 3}}}]}),
            json!(["p", "0/1", "ExitCode:3", "0", "10m", "<none>", "n", "<none>", "<none>"]),
        ),
    ];
    for (status, expected) in rows {
        assert_eq!(pod(one.clone(), status), expected);
    }
    let rolled_back = json!({"phase": "Failed", "reason": "UpdateFailed",
        "containerStatuses": [{"state": {"terminated": {"reason": "Error", "exitCode": 1}}}]});
    assert_eq!(pod(one.clone(), rolled_back)[2], "UpdateFailed");
    let init = json!({"initContainers": [{"name": "i"}, {"name": "j"}], "containers": [{"name": "a"}]});
    let mut status = json!({"phase": "Pending", "initContainerStatuses": [
        {"name": "i", "restartCount": 3, "state": {"terminated": {"exitCode": 0}}}, {"name": "j", "state": {"running": {}}}],
        "containerStatuses": [{"restartCount": 1, "state": {"waiting": {}}}]});
    let cells = pod(init.clone(), status.clone());
    assert_eq!((&cells[2], &cells[3]), (&json!("Init:1/2"), &json!("3")));
    status["conditions"] = json!([{"type": "Initialized", "status": "True"}]);
    assert_eq!(pod(init, status)[3], "1", "init containers no longer count");
    let done = json!({"phase": "Running", "containerStatuses": [
        {"state": {"terminated": {"reason": "Completed", "exitCode": 0}}}, {"state": {"terminated": {"reason": "Error", "exitCode": 1}}}]});
    assert_eq!(pod(one, done)[2], "Error");
}

#[test]
fn terminated_pods_have_row_conditions() {
    let resource = resource::find("", "v1", "pods").unwrap();
    let conditions = |phase: &str| {
        let pod = json!({"metadata": meta("p"), "status": {"phase": phase}});
        render(resource, &[pod], now(), Include::None)["rows"][0]["conditions"].clone()
    };
    assert_eq!(conditions("Running"), Value::Null);
    assert_eq!(
        (&conditions("Failed")[0]["type"], &conditions("Failed")[0]["reason"]),
        (&json!("Completed"), &json!("Failed"))
    );
}

#[test]
fn a_deleted_pod_is_terminating() {
    let mut metadata = meta("p");
    metadata["deletionTimestamp"] = json!("2024-01-01T00:00:00Z");
    let cells = row("", "v1", "pods", json!({"metadata": metadata, "status": {"phase": "Running"}}));
    assert_eq!(cells[2], "Terminating");
}

#[test]
fn workloads() {
    let template =
        json!({"spec": {"containers": [{"name": "c1", "image": "a:1"}, {"name": "c2", "image": "b:2"}]}});
    let spec = json!({"replicas": 3, "selector": {"matchLabels": {"app": "x"}}, "template": template});
    let status = json!({"replicas": 3, "readyReplicas": 2, "updatedReplicas": 3, "availableReplicas": 1});
    let object = json!({"metadata": meta("d"), "spec": spec, "status": status});
    assert_eq!(
        row("apps", "v1", "deployments", object.clone()),
        json!(["d", "2/3", 3, 1, "10m", "c1,c2", "a:1,b:2", "app=x"])
    );
    assert_eq!(
        row("apps", "v1", "replicasets", object.clone()),
        json!(["d", 3, 3, 2, "10m", "c1,c2", "a:1,b:2", "app=x"])
    );
    assert_eq!(row("apps", "v1", "statefulsets", object), json!(["d", "2/3", "10m", "c1,c2", "a:1,b:2"]));
    let job = json!({"metadata": meta("j"), "spec": {"completions": 2, "selector": {"matchLabels": {"u": "1"}}, "template": {}},
        "status": {"succeeded": 1, "startTime": "2024-01-01T00:09:00Z"}});
    assert_eq!(row("batch", "v1", "jobs", job), json!(["j", "Running", "1/2", "60s", "10m", "", "", "u=1"]));
}

#[test]
fn network_kinds() {
    let service = |spec: Value| row("", "v1", "services", json!({"metadata": meta("s"), "spec": spec}));
    assert_eq!(
        service(json!({"type": "ExternalName", "externalName": "db.example.com"})),
        json!(["s", "ExternalName", "<none>", "db.example.com", "<none>", "10m", "<none>"])
    );
    let spec = json!({"type": "NodePort", "clusterIPs": ["10.0.0.5"], "selector": {"a": "b", "c": "d"},
        "ports": [{"port": 80, "nodePort": 30080, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}]});
    assert_eq!(
        service(spec),
        json!(["s", "NodePort", "10.0.0.5", "<none>", "80:30080/TCP,53/UDP", "10m", "a=b,c=d"])
    );
    let policy = json!({"metadata": meta("deny"), "spec": {"podSelector": {"matchLabels": {"role": "db"}, "matchExpressions": [{"key": "tier", "operator": "Exists"}]}}});
    assert_eq!(
        row("networking.k8s.io", "v1", "networkpolicies", policy),
        json!(["deny", "role=db,tier", "10m"])
    );
}

#[test]
fn nodes_and_events() {
    let node = json!({"metadata": {"name": "n", "labels": {"node-role.kubernetes.io/worker": "", "node-role.kubernetes.io/edge": ""}}, "spec": {"unschedulable": true}});
    assert_eq!(
        row("", "v1", "nodes", node),
        json!([
            "n",
            "Unknown,SchedulingDisabled",
            "edge,worker",
            "<unknown>",
            "",
            "<none>",
            "<none>",
            "<unknown>",
            "<unknown>",
            "<unknown>"
        ])
    );
    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"kind": "Pod", "name": "p"}, "reason": "Pulled", "message": "it\n",
        "type": "Normal", "source": {"component": "recorder"}, "firstTimestamp": "2024-01-01T00:00:00Z", "lastTimestamp": "2024-01-01T00:09:00Z", "count": 4});
    assert_eq!(
        row("", "v1", "events", event),
        json!(["60s", "Normal", "Pulled", "pod/p", "", "recorder", "it", "10m", 4, "e"])
    );
}

#[test]
fn default_classes_are_marked() {
    let rows = [
        ("storageclasses", "storageclass.kubernetes.io/is-default-class"),
        ("volumeattributesclasses", "volumeattributesclass.alpha.kubernetes.io/is-default-class"),
    ];
    for (plural, mark) in rows {
        let mut metadata = meta("x");
        metadata["annotations"] = json!({ mark: "true" });
        assert_eq!(row("storage.k8s.io", "v1", plural, json!({ "metadata": metadata }))[0], "x (default)");
    }
}

#[test]
fn storage_and_devices() {
    let rows = [
        (
            "",
            "persistentvolumes",
            json!({"spec": {"accessModes": ["ReadWriteMany", "ReadWriteOnce", "ReadWriteMany"]}}),
            json!(["x", "0", "RWO,RWX", "", "", "", "", "<unset>", "", "10m", "<unset>"]),
        ),
        (
            "",
            "persistentvolumeclaims",
            json!({"spec": {"volumeName": "v", "storageClassName": "s", "volumeMode": "Block"}, "status": {"phase": "Pending"}}),
            json!(["x", "Pending", "v", "0", "", "s", "<unset>", "10m", "Block"]),
        ),
        (
            "storage.k8s.io",
            "csidrivers",
            json!({"spec": {"storageCapacity": true, "tokenRequests": [{"audience": "a"}, {"audience": "b"}]}}),
            json!(["x", true, false, true, "a,b", false, "<none>", "10m"]),
        ),
        ("storage.k8s.io", "csinodes", json!({"spec": {"drivers": [{}, {}]}}), json!(["x", 2, "10m"])),
        (
            "storage.k8s.io",
            "volumeattachments",
            json!({"spec": {"attacher": "a", "source": {}, "nodeName": "n"}, "status": {"attached": true}}),
            json!(["x", "a", "", "n", true, "10m"]),
        ),
        ("storage.k8s.io", "volumeattributesclasses", json!({"driverName": "d"}), json!(["x", "d", "10m"])),
        ("resource.k8s.io", "resourceclaims", json!({}), json!(["x", "pending", "10m"])),
        (
            "resource.k8s.io",
            "resourceclaims",
            json!({"status": {"allocation": {}, "reservedFor": [{}]}}),
            json!(["x", "allocated,reserved", "10m"]),
        ),
        (
            "resource.k8s.io",
            "resourceslices",
            json!({"spec": {"driver": "d", "pool": {"name": "p"}}}),
            json!(["x", "", "d", "p", "10m"]),
        ),
    ];
    check(rows);
}

#[test]
fn request_policy_kinds() {
    let group = "admissionregistration.k8s.io";
    let flow = "flowcontrol.apiserver.k8s.io";
    let selector = json!({"matchLabels": {"a": "b"}, "matchExpressions": [{"key": "k", "operator": "In", "values": ["x", "y"]}]});
    let written = "&LabelSelector{MatchLabels:map[string]string{a: b,},MatchExpressions:[]LabelSelectorRequirement{LabelSelectorRequirement{Key:k,Operator:In,Values:[x y],},},}";
    let binding = |reference: Value| json!({"spec": {"policyName": "p", "paramRef": reference}});
    let limited = json!({"nominalConcurrencyShares": 30, "limitResponse": {"type": "Queue", "queuing": {"queues": 64, "handSize": 6, "queueLengthLimit": 50}}});
    let rows = [
        (
            group,
            "validatingadmissionpolicies",
            json!({"spec": {"validations": [{}], "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}}}),
            json!(["x", 1, "v1/ConfigMap", "10m"]),
        ),
        (
            group,
            "mutatingadmissionpolicies",
            json!({"spec": {"mutations": [{}, {}]}}),
            json!(["x", 2, "<unset>", "10m"]),
        ),
        (
            group,
            "validatingadmissionpolicybindings",
            binding(Value::Null),
            json!(["x", "p", "<unset>", "10m"]),
        ),
        (
            group,
            "validatingadmissionpolicybindings",
            binding(json!({"name": "n"})),
            json!(["x", "p", "*/n", "10m"]),
        ),
        (
            group,
            "mutatingadmissionpolicybindings",
            binding(json!({"name": "n", "namespace": "d"})),
            json!(["x", "p", "d/n", "10m"]),
        ),
        (
            group,
            "mutatingadmissionpolicybindings",
            binding(json!({"selector": selector})),
            json!(["x", "p", written, "10m"]),
        ),
        (
            flow,
            "flowschemas",
            json!({"spec": {"priorityLevelConfiguration": {"name": "l"}, "matchingPrecedence": 9}}),
            json!(["x", "l", 9, "<none>", "10m", "?"]),
        ),
        (
            flow,
            "prioritylevelconfigurations",
            json!({"spec": {"type": "Exempt"}}),
            json!(["x", "Exempt", "<none>", "<none>", "<none>", "<none>", "10m"]),
        ),
        (
            flow,
            "prioritylevelconfigurations",
            json!({"spec": {"type": "Limited", "limited": limited}}),
            json!(["x", "Limited", 30, 64, 6, 50, "10m"]),
        ),
    ];
    check(rows);
}

#[test]
fn sorts_flow_schemas_by_precedence() {
    let schema = |name: &str, precedence: i64| json!({"metadata": {"name": name}, "spec": {"matchingPrecedence": precedence}});
    let resource = resource::find("flowcontrol.apiserver.k8s.io", "v1", "flowschemas").unwrap();
    let table = render(resource, &[schema("a", 9), schema("c", 1), schema("b", 1)], now(), Include::None);
    let names: Vec<&Value> = table["rows"].as_array().unwrap().iter().map(|row| &row["cells"][0]).collect();
    assert_eq!(names, ["b", "c", "a"]);
}

#[test]
fn truncates_addresses_hosts_and_targets() {
    let rule = |host: &str| json!({"host": host});
    let quantity =
        |name: &str| json!({"type": name, name.to_lowercase(): {"target": {"averageValue": "10"}}});
    let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"averageUtilization": 50}}});
    let autoscaler = |metrics: Value| json!({"spec": {"maxReplicas": 3, "metrics": metrics}, "status": {"currentMetrics": [{"resource": {"current": {"averageUtilization": 7}}}]}});
    let ports = json!([{"port": 80}, {"port": 81}]);
    let balancer = json!([{"ip": "10.0.0.9"}, {"hostname": "a"}, {"ip": "10.0.0.9"}]);
    let rows = [
        (
            "networking.k8s.io",
            "ingresses",
            json!({"spec": {"rules": [rule("a"), rule("b"), rule("c"), rule(""), rule("e")]}}),
            json!(["x", "<none>", "a,b,c + 2 more...", "", "80", "10m"]),
        ),
        (
            "networking.k8s.io",
            "ingresses",
            json!({"spec": {"rules": [rule("")]}, "status": {"loadBalancer": {"ingress": balancer}}}),
            json!(["x", "<none>", "*", "10.0.0.9,a", "80", "10m"]),
        ),
        (
            "networking.k8s.io",
            "ipaddresses",
            json!({"spec": {"parentRef": {"resource": "services", "namespace": "n", "name": "s"}}}),
            json!(["x", "services/n/s", "10m"]),
        ),
        (
            "",
            "endpoints",
            json!({"subsets": [{"addresses": [{"ip": "1.1.1.1"}, {"ip": "1.1.1.2"}], "ports": ports}]}),
            json!(["x", "1.1.1.1:80,1.1.1.2:80,1.1.1.1:81 + 1 more...", "10m"]),
        ),
        (
            "discovery.k8s.io",
            "endpointslices",
            json!({"addressType": "IPv4", "ports": [{"name": "web"}, {}]}),
            json!(["x", "IPv4", "web,*", "<unset>", "10m"]),
        ),
        (
            "autoscaling",
            "horizontalpodautoscalers",
            autoscaler(json!([cpu])),
            json!(["x", "/", "cpu: 7%/50%", "<unset>", 3, 0, "10m"]),
        ),
        (
            "autoscaling",
            "horizontalpodautoscalers",
            autoscaler(json!([quantity("Pods"), quantity("External"), cpu])),
            json!(["x", "/", "<unknown>/10, <unknown>/10 (avg) + 1 more...", "<unset>", 3, 0, "10m"]),
        ),
    ];
    check(rows);
}

/// Each row: group, resource, object without metadata, cells.
fn check<const N: usize>(rows: [(&str, &str, Value, Value); N]) {
    for (group, plural, mut object, expected) in rows {
        object["metadata"] = meta("x");
        let version = if group == "autoscaling" { "v2" } else { "v1" };
        assert_eq!(row(group, version, plural, object), expected, "{plural}");
    }
}

#[test]
fn scale_has_dedicated_columns() {
    let scale = json!({"metadata": meta("d"), "spec": {"replicas": 3}, "status": {"replicas": 1}});
    let table = render_scale(&scale, now(), Include::None);
    assert_eq!(table["rows"][0]["cells"], json!(["d", 3, 1, "10m"]));
    assert_eq!(table["columnDefinitions"][0]["format"], "");
}

#[test]
fn rows_honor_include_object() {
    let secret = json!({"kind": "Secret", "metadata": meta("s"), "type": "Opaque", "data": {"k": "v"}});
    let resource = resource::find("", "v1", "secrets").unwrap();
    let shown = |include| {
        render(resource, std::slice::from_ref(&secret), now(), include)["rows"][0]["object"].clone()
    };
    assert_eq!(shown(Include::None), Value::Null);
    assert_eq!(shown(Include::Metadata)["kind"], "PartialObjectMetadata");
    assert_eq!(shown(Include::Object), secret);
}
