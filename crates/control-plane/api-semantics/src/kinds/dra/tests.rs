//! Table tests of class, claim and slice validation.

use super::*;
use serde_json::json;

fn paths(errors: FieldErrors) -> Vec<String> {
    let current = errors.into_iter().filter(|error| error.releases.contains(&coracle_api::Version::CURRENT));
    current.map(|error| error.path).collect()
}

fn errors_of(spec: Value) -> Vec<String> {
    let mut errors = FieldErrors::new();
    ResourceSlice.validate(&json!({ "spec": spec }), &mut errors);
    paths(errors)
}

#[test]
fn claim_spec_is_immutable() {
    let mut errors = FieldErrors::new();
    ResourceClaim.validate_update(&json!({"spec": 1}), &json!({"spec": 2}), &mut errors);
    assert_eq!(paths(errors), ["spec"]);
}

#[test]
fn validates_device_selectors() {
    let nested = |depth: usize| {
        let open: String = (0..depth).map(|i| format!("device.attributes['a'].all(k{i}, ")).collect();
        format!("{open}true{}", ")".repeat(depth))
    };
    let few = nested(2);
    let many = nested(4);
    let rows = [
        ("device.driver == 'd.example' && device.attributes['d.example'].model == 'x'", ""),
        ("device.attributes['d.example'].is_shared", ""),
        ("device.capacity['d.example'].memory.compareTo(quantity('1Gi')) >= 0", ""),
        ("cel.bind(dra, device.attributes['d.e'], dra.a && dra.b == 'x')", ""),
        (&few, ""),
        (&many, "too complex, exceeds cost limit"),
        ("device.driver", "must evaluate to bool or the unknown type, not string"),
        ("1 + 1", "must evaluate to bool or the unknown type, not int"),
        ("device.colour == 'red'", "undefined field 'colour'"),
        ("x y", "compilation failed"),
    ];
    for (expression, expected) in rows {
        let mut errors = FieldErrors::new();
        let class = json!({"spec": {"selectors": [{"cel": {"expression": expression}}]}});
        DeviceClass.validate(&class, &mut errors);
        let found: String = errors.into_iter().map(|error| error.detail).collect();
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{expression}: {found}");
    }
}

#[test]
fn stops_compiling_once_no_more_errors_can_be_reported() {
    let class = json!({"spec": {"selectors": [{"cel": {"expression": "x y"}}]}});
    let mut errors =
        vec![coracle_api::FieldError::required("spec", ""); coracle_api::excerpt::CAUSES_MAX + 1];
    DeviceClass.validate(&class, &mut errors);
    assert!(errors.iter().all(|error| error.path == "spec"));
}

#[test]
fn validates_extended_resource_name() {
    for (name, expected) in [("d.example/gpu", 0), ("cpu", 1), ("kubernetes.io/gpu", 1), ("", 1)] {
        let mut errors = FieldErrors::new();
        DeviceClass.validate(&json!({"spec": {"extendedResourceName": name}}), &mut errors);
        assert_eq!(errors.len(), expected, "{name}");
    }
}

#[test]
fn slice_requires_exactly_one_node_selection() {
    let pool = json!({"name": "p", "resourceSliceCount": 1});
    let rows = [
        (json!({"driver": "d.example", "pool": pool, "nodeName": "n"}), vec![]),
        (
            json!({"driver": "", "pool": {"name": ""}, "nodeName": "n", "allNodes": true}),
            vec!["spec.driver", "spec.pool.name", "spec.pool.resourceSliceCount", "spec"],
        ),
        (
            json!({"driver": "d.example", "pool": pool, "nodeSelector": {}}),
            vec!["spec.nodeSelector.nodeSelectorTerms", "spec.nodeSelector.nodeSelectorTerms"],
        ),
    ];
    for (spec, expected) in rows {
        assert_eq!(errors_of(spec), expected);
    }
}

#[test]
fn slice_has_either_devices_or_shared_counters() {
    let with = |name: &str, value: Value| {
        let mut spec =
            json!({"driver": "d.example", "pool": {"name": "p", "resourceSliceCount": 1}, "nodeName": "n"});
        spec[name] = value;
        spec
    };
    let devices = |count: usize, extra: Value| -> Value {
        let device = |i: usize| {
            let mut device = json!({"name": format!("d{i}")});
            device.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            device
        };
        (0..count).map(device).collect()
    };
    let tainted = json!({"taints": [{"key": "k", "effect": "None"}]});
    let mut both = with("devices", devices(1, json!({})));
    both["sharedCounters"] = json!([{"name": "s", "counters": {"c": {"value": "1"}}}]);
    let rows = [
        (with("devices", devices(128, json!({}))), vec![]),
        (with("devices", devices(129, json!({}))), vec!["spec.devices"]),
        (with("devices", devices(64, tainted.clone())), vec![]),
        (with("devices", devices(65, tainted)), vec!["spec.devices"]),
        (
            with("devices", json!([{"name": "a"}, {"name": "a"}, {"name": "B"}])),
            vec!["spec.devices[2].name", "spec.devices[1]"],
        ),
        (both, vec!["spec"]),
        (
            with(
                "sharedCounters",
                json!([{"name": ""}, {"name": "s", "counters": {"A": {}}}, {"name": "s"}]),
            ),
            vec![
                "spec.sharedCounters[0].name",
                "spec.sharedCounters[0].counters",
                "spec.sharedCounters[1].counters",
                "spec.sharedCounters[2].counters",
                "spec.sharedCounters[2]",
            ],
        ),
        (with("sharedCounters", json!(vec![json!({}); 9])), vec!["spec.sharedCounters"]),
    ];
    for (spec, expected) in rows {
        assert_eq!(errors_of(spec.clone()), expected, "{spec}");
    }
}

#[test]
fn empty_slice_list_counts_as_set() {
    let schema = coracle_api::schema::builtin("io.k8s.api.resource.v1.ResourceSlice").unwrap();
    let rows = [
        (json!({"devices": [], "driver": "d"}), json!({"driver": "d"})),
        (
            json!({"devices": [{"name": "a"}], "sharedCounters": []}),
            json!({"devices": [{"name": "a"}], "sharedCounters": []}),
        ),
    ];
    for (spec, desired) in rows {
        let mut slice = json!({ "spec": spec });
        crate::decode::check_patched(&mut slice, schema).unwrap();
        ResourceSlice.prepare_create(&mut slice);
        assert_eq!(slice["spec"], desired);
    }
}

#[test]
fn validates_capacity_request_policy() {
    let path = FieldPath::new("c");
    let range = |range: Value| json!({"default": "2", "validRange": range});
    let at_range = "c.requestPolicy.validRange";
    let rows = [
        (json!({}), vec![]),
        (json!({"default": "1", "validValues": ["1", "2"]}), vec![]),
        (json!({"validValues": ["1"], "validRange": {}}), vec!["c.requestPolicy".to_owned()]),
        (json!({"validValues": ["1"]}), vec!["c.requestPolicy.default".to_owned()]),
        (
            json!({"default": "3", "validValues": ["2", "1", "1", "99"]}),
            [1, 3, 2]
                .map(|i| format!("c.requestPolicy.validValues[{i}]"))
                .into_iter()
                .chain(["c.requestPolicy.validValues".to_owned()])
                .collect(),
        ),
        (range(json!({"min": "1", "max": "9", "step": "1"})), vec![]),
        (range(json!({})), vec![format!("{at_range}.min")]),
        (
            range(json!({"min": "3", "max": "1"})),
            vec![format!("{at_range}.min"), format!("{at_range}.max"), format!("{at_range}.max")],
        ),
        (
            range(json!({"min": "1", "max": "10", "step": "2"})),
            vec![format!("{at_range}.step"), format!("{at_range}.step")],
        ),
        (range(json!({"min": "1", "step": "0"})), vec![format!("{at_range}.step")]),
    ];
    for (policy, expected) in rows {
        let mut errors = FieldErrors::new();
        capacity::validate_request_policy(
            &json!({"value": "10", "requestPolicy": policy}),
            &path,
            &mut errors,
        );
        assert_eq!(paths(errors), expected, "{policy}");
    }
}

fn claim(status: Value) -> Value {
    json!({"spec": {"devices": {"requests": [{"name": "r"}]}}, "status": status})
}

fn allocation(device: &str) -> Value {
    json!({"devices": {"results": [{"request": "r", "driver": "d.example", "pool": "p", "device": device}]}})
}

#[test]
fn claim_status_must_match_allocation() {
    let reported = |new: Value, old: Value| {
        let mut errors = FieldErrors::new();
        ResourceClaim.validate_status(&claim(new), &claim(old), &mut errors);
        paths(errors)
    };
    let user = |uid: &str| json!({"resource": "pods", "name": "p", "uid": uid});
    let device = json!({"driver": "d.example", "pool": "p", "device": "a"});
    let rows = [
        (json!({"allocation": allocation("a"), "devices": [device], "reservedFor": [user("1")]}), vec![]),
        (json!({"reservedFor": [user("1"), user("1")]}), vec!["status.reservedFor[1]", "status.reservedFor"]),
        (
            json!({"devices": [device, device]}),
            vec!["status.devices[0]", "status.devices[1]", "status.devices[1]"],
        ),
        (
            json!({"allocation": {"devices": {"results": [{"request": "q", "device": "A", "tolerations": [{"operator": "Like"}], "shareID": "x"}],
                "config": [{"source": "", "requests": ["r", "r"], "opaque": {"driver": "d.example", "parameters": {}}}]}}}),
            vec![
                "status.allocation.devices.results[0].request",
                "status.allocation.devices.results[0].driver",
                "status.allocation.devices.results[0].pool",
                "status.allocation.devices.results[0].device",
                "status.allocation.devices.results[0].tolerations[0].operator",
                "status.allocation.devices.results[0].shareID",
                "status.allocation.devices.config[0].source",
                "status.allocation.devices.config[0].requests[1]",
            ],
        ),
        (
            json!({"allocation": allocation("a"), "devices": [{"driver": "d.example", "pool": "p", "device": "a",
                "data": [1], "conditions": [{"type": "Ready"}], "networkData": {"ips": ["1.2.3.4", "1.2.3.4/24", "::1/129"]}}]}),
            vec![
                "status.devices[0].conditions[0].status",
                "status.devices[0].conditions[0].lastTransitionTime",
                "status.devices[0].conditions[0].reason",
                "status.devices[0].data",
                "status.devices[0].networkData.ips[0]",
                "status.devices[0].networkData.ips[2]",
            ],
        ),
    ];
    for (status, expected) in rows {
        assert_eq!(reported(status.clone(), json!({})), expected, "{status}");
    }
    let before = json!({"allocation": allocation("a")});
    assert_eq!(reported(json!({"allocation": allocation("b")}), before), ["status.allocation"]);
}

#[test]
fn device_status_requires_allocated_device() {
    let device = json!({"driver": "d.example", "pool": "p", "device": "a"});
    let old = claim(json!({"allocation": allocation("a"), "devices": [device]}));
    let mut new = claim(json!({"devices": [device]}));
    ResourceClaim.prepare_status_update(&mut new, &old);
    assert_eq!(new["status"], json!({}));
    let mut same = old.clone();
    ResourceClaim.prepare_status_update(&mut same, &old);
    assert_eq!(same, old);
}
