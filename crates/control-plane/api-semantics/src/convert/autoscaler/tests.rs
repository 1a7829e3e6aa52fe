//! Fields that v1 lacks survive a round trip through it.

use super::*;

fn autoscaler(spec: Value, status: Value) -> Value {
    json!({"apiVersion": "autoscaling/v2", "kind": KIND, "spec": spec, "status": status,
        "metadata": {"name": "a", "annotations": {"mine": "yes"}}})
}

fn target() -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"})
}

#[test]
fn metrics_and_behavior_round_trip_through_v1() {
    let metrics = json!([
        {"type": "Pods", "pods": {"metric": {"name": "knots", "selector": {"matchLabels": {"a": "b"}}},
            "target": {"type": "AverageValue", "averageValue": "12500m"}}},
        {"type": "Object", "object": {"describedObject": {"apiVersion": "v1", "kind": "Service", "name": "s"},
            "metric": {"name": "hits"}, "target": {"type": "Value", "value": "2k"}}},
        {"type": "Object", "object": {"describedObject": {"apiVersion": "v1", "kind": "Service", "name": "s"},
            "metric": {"name": "hits"}, "target": {"type": "AverageValue", "averageValue": "3"}}},
        {"type": "ContainerResource", "containerResource": {"name": "memory", "container": "c",
            "target": {"type": "AverageValue", "averageValue": "1Gi"}}},
        {"type": "External", "external": {"metric": {"name": "queue"}, "target": {"type": "Value", "value": "30"}}},
        {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 55}}}]);
    let behavior = json!({"scaleUp": {"stabilizationWindowSeconds": 0, "selectPolicy": "Min",
        "policies": [{"type": "Pods", "value": 2, "periodSeconds": 45}]}, "scaleDown": {"selectPolicy": "Max"}});
    let current = json!([{"type": "Resource", "resource": {"name": "cpu",
        "current": {"averageUtilization": 40, "averageValue": "120m"}}}]);
    let conditions =
        json!([{"type": "AbleToScale", "status": "True", "lastTransitionTime": "2031-01-02T03:04:05Z"}]);
    let stored = autoscaler(
        json!({"scaleTargetRef": target(), "minReplicas": 1, "maxReplicas": 4, "metrics": metrics, "behavior": behavior}),
        json!({"currentReplicas": 2, "desiredReplicas": 3, "currentMetrics": current, "conditions": conditions}),
    );
    let served = Autoscaler.to_served(stored.clone()).unwrap();
    assert_eq!(served["spec"]["targetCPUUtilizationPercentage"], 55);
    assert_eq!(served["status"]["currentCPUUtilizationPercentage"], 40);
    assert_eq!(Autoscaler.to_stored(served).unwrap(), stored);
}

#[test]
fn annotations_match_upstream() {
    let stored = autoscaler(
        json!({"metrics": [{"type": "Pods", "pods": {"metric": {"name": "knots"},
            "target": {"type": "AverageValue", "averageValue": "12500m"}}}],
            "behavior": {"scaleUp": {"policies": [{"type": "Pods", "value": 4, "periodSeconds": 15}]}}}),
        json!({}),
    );
    let served = Autoscaler.to_served(stored).unwrap();
    assert_eq!(
        meta::annotation(&served, METRICS),
        Some(r#"[{"type":"Pods","pods":{"metricName":"knots","targetAverageValue":"12500m"}}]"#)
    );
    assert_eq!(
        meta::annotation(&served, BEHAVIOR),
        Some(
            r#"{"ScaleUp":{"StabilizationWindowSeconds":null,"SelectPolicy":null,"Policies":[{"Type":"Pods","Value":4,"PeriodSeconds":15}],"Tolerance":null},"ScaleDown":null}"#
        )
    );
}

#[test]
fn v1_autoscaler_targets_cpu() {
    let old = |spec: Value| json!({"metadata": {"name": "a"}, "spec": spec});
    let stored = Autoscaler.to_stored(old(json!({"maxReplicas": 4}))).unwrap();
    assert_eq!(stored["spec"]["metrics"], json!([cpu_metric_spec(80)]));
    let stored = Autoscaler.to_stored(old(json!({"targetCPUUtilizationPercentage": 0}))).unwrap();
    assert_eq!(stored["spec"]["metrics"], json!([cpu_metric_spec(0)]));
    assert_eq!(stored["metadata"], json!({"name": "a"}));
}

#[test]
fn drops_meaningless_annotations() {
    for text in ["no json", "{}", r#"[{"type": "Pods", "pods": {"targetAverageValue": "lots"}}]"#] {
        let old = json!({"metadata": {"annotations": {METRICS: text, BEHAVIOR: "[]"}}, "spec": {}});
        let stored = Autoscaler.to_stored(old).unwrap();
        assert_eq!(stored["spec"], json!({"metrics": [cpu_metric_spec(80)]}), "{text}");
        assert!(stored["metadata"].get("annotations").is_none());
    }
}
