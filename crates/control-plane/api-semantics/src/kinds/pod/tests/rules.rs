//! Tests of rarely used pod spec fields and their validation.

use super::*;

/// A spec with one container, and more fields.
fn with(extra: Value) -> Value {
    let mut spec = json!({"containers": [{"name": "a", "image": "x:1"}]});
    spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    spec
}

/// A spec whose one container has more fields.
fn container(extra: Value) -> Value {
    let mut spec = with(json!({}));
    spec["containers"][0].as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    spec
}

fn check(rows: Vec<(Value, Vec<&str>)>) {
    for (spec, expected) in rows {
        assert_eq!(paths(spec.clone()), expected, "{spec}");
    }
}

#[test]
fn validates_container_references() {
    let env = |source: Value| container(json!({"env": [{"name": "A", "valueFrom": source}]}));
    let rule = json!({"exitCodes": {"operator": "In", "values": [1]}});
    let claims = json!([{"name": "c", "request": "x"}, {"name": "c", "request": "y"}, {"name": "c"}]);
    let mut claiming = container(json!({"resources": {"claims": claims}}));
    claiming["resourceClaims"] = json!([{"name": "c", "resourceClaimName": "other"}]);
    let policy = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    check(vec![
        (
            env(json!({"configMapKeyRef": {"key": "k"}})),
            vec!["spec.containers[0].env[0].valueFrom.configMapKeyRef.name"],
        ),
        (
            env(json!({"fileKeyRef": {"volumeName": "v", "path": "f", "key": "K"}})),
            vec!["spec.containers[0].env[0].valueFrom.fileKeyRef.volumeName"],
        ),
        (
            container(json!({"restartPolicy": "Never", "restartPolicyRules": [rule]})),
            vec!["spec.containers[0].restartPolicyRules[0].action"],
        ),
        (claiming, vec!["spec.containers[0].resources.claims[2]"]),
        (
            with(json!({"initContainers": [{"name": "i", "image": "x:1", "resizePolicy": policy}]})),
            vec!["spec.initContainers[0].resizePolicy[0].restartPolicy"],
        ),
    ]);
}

#[test]
fn validates_pod_level_resources() {
    let limited = |limits: Value| with(json!({"resources": {"limits": limits}}));
    let mut greedy = container(json!({"resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2"}}}));
    greedy["resources"] = json!({"limits": {"cpu": "1"}});
    let mut windows = limited(json!({"cpu": "1"}));
    windows["os"] = json!({"name": "windows"});
    check(vec![
        (limited(json!({"ephemeral-storage": "1Gi"})), vec!["spec.resources.limits[ephemeral-storage]"]),
        (greedy, vec!["spec.resources.containers[0][cpu].limits"]),
        (windows, vec!["spec.resources"]),
    ]);
    let pod = prepared(limited(json!({"cpu": "1", "memory": "1Gi"})));
    assert_eq!(pod["spec"]["resources"]["requests"], json!({"cpu": "1", "memory": "1Gi"}));
    assert_eq!(pod["status"]["qosClass"], "Guaranteed");
    let pages = json!({"limits": {"cpu": "1", "memory": "1Gi", "hugepages-2Mi": "4Mi"}});
    let mut paged = container(json!({ "resources": pages }));
    paged["resources"] = json!({"requests": {"cpu": "1"}});
    assert_eq!(prepared(paged)["spec"]["resources"]["limits"], json!({"hugepages-2Mi": "4Mi"}));
}

#[test]
fn validates_scheduling_constraints() {
    let term = json!({"topologyKey": "t", "mismatchLabelKeys": ["a"]});
    let twice = json!({"matchLabels": {"a": "b"}, "matchExpressions": [{"key": "a", "operator": "Exists"}]});
    let spread = json!({"maxSkew": 1, "topologyKey": "a b", "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": twice, "matchLabelKeys": ["a"]});
    let expression = json!({"key": "a", "operator": "In", "values": ["a b"]});
    let preferred = json!({"weight": 1, "preference": {"matchExpressions": [expression]}});
    check(vec![
        (with(json!({"topologySpreadConstraints": [spread]})), vec!["spec.topologySpreadConstraints[0][0]"]),
        (
            with(
                json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}),
            ),
            vec![
                "spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].mismatchLabelKeys",
            ],
        ),
        (
            with(
                json!({"affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [preferred]}}}),
            ),
            vec![],
        ),
    ]);
}

#[test]
fn validates_projected_and_claim_volumes() {
    let projected = |sources: Value| {
        with(
            json!({"serviceAccountName": "s", "volumes": [{"name": "v", "projected": {"sources": sources}}]}),
        )
    };
    let claim =
        json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}});
    let volumes = json!([{"name": "e", "ephemeral": {"volumeClaimTemplate": claim}},
        {"name": "c", "persistentVolumeClaim": {"claimName": "p-e"}}]);
    let ephemeral = |name: &str, metadata: Value| {
        let mut claim = claim.clone();
        claim["metadata"] = metadata;
        with(json!({"volumes": [{"name": name, "ephemeral": {"volumeClaimTemplate": claim}}]}))
    };
    check(vec![
        (ephemeral("e", json!({"labels": {"a": "b"}})), vec![]),
        (
            ephemeral("e", json!({"uid": "1", "generation": 1})),
            vec![
                "spec.volumes[0].ephemeral.volumeClaimTemplate.metadata.uID",
                "spec.volumes[0].ephemeral.volumeClaimTemplate.metadata.generation",
            ],
        ),
        (ephemeral("E", json!({})), vec!["spec.volumes[0].name", "spec.volumes[0].name"]),
        (projected(json!([{"serviceAccountToken": {}}])), vec!["spec.volumes[0].projected.path"]),
        (
            projected(json!([{"secret": {"name": "a"}, "configMap": {"name": "b"}}])),
            vec!["spec.volumes[0].projected.sources[0]"],
        ),
        (projected(json!([{}])), vec![]),
        (projected(json!([{"clusterTrustBundle": {"name": "a.example:b:c", "path": "p"}}])), vec![]),
        (
            projected(json!([{"clusterTrustBundle": {"name": "A", "labelSelector": {}, "path": "/p"}}])),
            vec![
                "spec.volumes[0].projected.sources[0].clusterTrustBundle.name",
                "spec.volumes[0].projected.sources[0].clusterTrustBundle.labelSelector",
                "spec.volumes[0].projected.sources[0].clusterTrustBundle.path",
            ],
        ),
        (
            projected(json!([{"podCertificate": {"signerName": "kubernetes.io/a", "keyType": "RSA1024",
                "maxExpirationSeconds": 86_401, "userAnnotations": {"plain": ""}, "keyPath": "p",
                "certificateChainPath": "p"}}])),
            vec![
                "spec.volumes[0].projected.sources[0].podCertificate.userAnnotations",
                "spec.volumes[0].projected.sources[0].podCertificate.keyType",
                "spec.volumes[0].projected.sources[0].podCertificate.maxExpirationSeconds",
                "spec.volumes[0].projected",
            ],
        ),
        (with(json!({ "volumes": volumes })), vec!["spec.volumes[1].persistentVolumeClaim.claimName"]),
    ]);
}

#[test]
fn some_volume_rules_apply_only_to_pods() {
    let volume = |name: &str, source: Value| {
        let mut volume = source;
        volume["name"] = name.into();
        with(json!({ "volumes": [volume] }))
    };
    let csi = |secret: &str| json!({"csi": {"driver": "a.b", "nodePublishSecretRef": {"name": secret}}});
    let iqn = "iqn.2026-01.org.example:disk";
    let iscsi =
        json!({"iscsi": {"targetPortal": "192.0.2.1:3260", "iqn": iqn, "lun": 0, "initiatorName": iqn}});
    let two = json!({"emptyDir": {}, "cephfs": {"monitors": ["a"]}, "downwardAPI": {}});
    check(vec![
        (volume("v", csi("s")), vec![]),
        (volume("v", csi("")), vec!["spec.volumes[0].csi.nodePublishSecretRef.name"]),
        (volume("v", csi("S")), vec!["spec.volumes[0].csi.name"]),
        (volume("v", iscsi.clone()), vec![]),
        (volume(&"v".repeat(50), iscsi), vec!["spec.volumes[0].name"]),
        (volume("v", two), vec!["spec.volumes[0].cephFS", "spec.volumes[0].downwarAPI"]),
    ]);
}

#[test]
fn validates_shared_namespaces_against_os() {
    let sysctl = json!({"sysctls": [{"name": "net.core.somaxconn", "value": "1"}]});
    check(vec![
        (
            with(json!({"securityContext": {"seLinuxChangePolicy": "MountOption"}})),
            vec!["spec.securityContext.seLinuxChangePolicy"],
        ),
        (with(json!({"hostUsers": false, "hostPID": true})), vec!["spec.HostPID"]),
        (
            with(json!({"hostNetwork": true, "securityContext": sysctl})),
            vec!["spec.securityContext.sysctls[0].name"],
        ),
        (with(json!({"hostnameOverride": "h", "setHostnameAsFQDN": true})), vec!["spec.hostnameOverride"]),
        (with(json!({"os": {"name": "plan9"}})), vec!["spec.os"]),
        (
            with(json!({"os": {"name": "linux"}, "securityContext": {"windowsOptions": {}}})),
            vec!["spec.securityContext.windowsOptions"],
        ),
        (with(json!({"os": {"name": "windows"}, "hostPID": true})), vec!["spec.hostPID"]),
        (
            with(json!({"securityContext": {"windowsOptions": {"hostProcess": true}}})),
            vec!["spec.hostNetwork"],
        ),
    ]);
}

#[test]
fn drops_disabled_feature_fields() {
    let pod = prepared(container(json!({"lifecycle": {"stopSignal": "SIGUSR1"}})));
    assert!(pod["spec"]["containers"][0].get("lifecycle").is_none());
}

#[test]
fn validates_annotations_on_update() {
    let old = prepared(with(json!({})));
    let reported = |key: &str, value: &str| {
        let mut new = old.clone();
        new["metadata"]["annotations"] = json!({ key: value });
        validate_update(&Pod, row(), coracle_api::Version::CURRENT, &new, &old)
            .into_iter()
            .map(|e| e.path)
            .collect::<Vec<_>>()
    };
    let at_field = |key: &str| format!("metadata.annotations[{key}]");
    let cost = "controller.kubernetes.io/pod-deletion-cost";
    assert_eq!(reported(cost, "much"), [at_field(cost), at_field(cost)]);
    assert_eq!(reported(MIRROR, "x"), [at_field(MIRROR), at_field(MIRROR), at_field(MIRROR)]);
    let profile = "container.apparmor.security.beta.kubernetes.io/a";
    assert_eq!(reported(profile, "unconfined"), [at_field(profile)]);
}

#[test]
fn update_tolerates_legacy_invalid_values() {
    let old = prepared(with(json!({"securityContext": {"seLinuxChangePolicy": "MountOption"}})));
    let mut new = old.clone();
    new["spec"]["containers"][0]["image"] = json!("x:2");
    assert!(validate_update(&Pod, row(), coracle_api::Version::CURRENT, &new, &old).is_empty());
}

#[test]
fn only_cpu_and_memory_are_resizable() {
    let resources = json!({"requests": {"cpu": "1"}});
    let old = prepared(with(json!({"resources": resources,
        "initContainers": [{"name": "i", "image": "x:1", "resources": resources}]})));
    let change = |pointer: &str, value: Value| {
        let mut new = old.clone();
        *new.pointer_mut(pointer).unwrap() = value;
        prepare_subresource(&Pod, pod_schema(), "resize", &mut new, &old);
        let errors = validate_subresource(&Pod, row(), coracle_api::Version::CURRENT, "resize", &new, &old);
        (errors.into_iter().map(|e| e.path).collect::<Vec<_>>(), new)
    };
    let (errors, new) = change("/spec/resources/requests/cpu", json!("2"));
    assert!(errors.is_empty() && new["spec"]["resources"]["requests"]["cpu"] == "2", "{errors:?}");
    assert!(change("/spec/initContainers/0/resources/requests/cpu", json!("500m")).0.is_empty());
    assert_eq!(change("/spec/resources/requests", json!({"memory": "1Gi"})).0, ["spec.resources.requests"]);
    assert_eq!(change("/spec/containers/0/name", json!("b")).0, ["spec.containers[0].name"]);
    assert_eq!(change("/spec/initContainers", json!([])).0, ["spec.initContainers"]);
}

#[test]
fn status_references_must_match_spec() {
    let mut old =
        prepared(container(json!({"resources": {"requests": {"a.b/gpu": "1"}, "limits": {"a.b/gpu": "1"}}})));
    old["spec"]["nodeName"] = json!("n");
    let reported = |status: Value| {
        let mut new = old.clone();
        new["status"] = status;
        prepare_status(&Pod, pod_schema(), &mut new, &old);
        validate_status(&Pod, row(), coracle_api::Version::CURRENT, &new, &old)
            .into_iter()
            .map(|e| e.path)
            .collect::<Vec<_>>()
    };
    let devices = |name: &str| {
        json!({"containerStatuses": [{"name": "a", "allocatedResourcesStatus": [{"name": name,
            "resources": [{"resourceID": "0", "health": "Healthy"}]}]}]})
    };
    let rows = [
        (json!({"observedGeneration": -1}), vec!["status.observedGeneration"]),
        (json!({"conditions": [{"type": "a b"}]}), vec!["status.conditions[0].Type"]),
        (json!({"nominatedNodeName": "m"}), vec!["status.nominatedNodeName"]),
        (json!({"hostIP": "10.1.1.1", "hostIPs": [{"ip": "10.1.1.2"}]}), vec!["status.hostIPs[0].ip"]),
        (
            json!({"hostIP": "10.1.1.1", "hostIPs": [{"ip": "10.1.1.1"}, {"ip": "10.1.1.1"}]}),
            vec!["status.hostIPs"],
        ),
        (json!({"resourceClaimStatuses": [{"name": "c"}]}), vec!["status.resourceClaimStatuses[0].name"]),
        (devices("a.b/gpu"), vec![]),
        (devices("a.b/fpga"), vec!["status.containerStatuses[0].allocatedResourcesStatus[0].name"]),
    ];
    for (status, expected) in rows {
        assert_eq!(reported(status.clone()), expected, "{status}");
    }
}
