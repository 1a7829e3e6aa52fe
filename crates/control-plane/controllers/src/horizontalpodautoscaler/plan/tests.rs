//! Tests of replica counts, conditions and events for given pod usage.

use coracle_objects::action::Action;
use k8s_openapi::api::apps::v1::Deployment;
use serde_json::json;

use super::*;
use crate::testing::{MakePod, at};

/// A time long after the test pods started.
const NOW: i64 = 1_000;

fn autoscaler(metric: Value, behavior: Value) -> HorizontalPodAutoscaler {
    serde_json::from_value(json!({
        "metadata": {"name": "web", "namespace": "ns", "uid": "u", "resourceVersion": "1", "generation": 1},
        "spec": {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
            "minReplicas": 1, "maxReplicas": 10, "metrics": [metric], "behavior": behavior}
    }))
    .unwrap()
}

fn cpu(percent: i32) -> Value {
    json!({"type": "Resource", "resource": {"name": "cpu",
        "target": {"type": "Utilization", "averageUtilization": percent}}})
}

/// Pods that request 100m each, with their usage in millicores; `None` for missing metrics.
fn snapshot(autoscaler: HorizontalPodAutoscaler, used: &[Option<i64>]) -> Snapshot {
    let pod = |n: usize| {
        let pod = MakePod::new(&format!("p{n}")).ready(10).with(|pod| {
            pod.status.as_mut().unwrap().start_time = Some(Time(at(0)));
            let container = &mut pod.spec.as_mut().unwrap().containers[0];
            container.resources = serde_json::from_value(json!({"requests": {"cpu": "100m"}})).unwrap();
        });
        pod.build()
    };
    let items: Vec<Value> = used
        .iter()
        .enumerate()
        .filter_map(|(n, used)| {
            let usage = json!({"cpu": format!("{}m", (*used)?)});
            Some(json!({"metadata": {"name": format!("p{n}")}, "timestamp": at(NOW).to_string(),
                "window": "10s", "containers": [{"name": "c", "usage": usage}]}))
        })
        .collect();
    let size = used.len();
    let scale = json!({"metadata": {"name": "web", "namespace": "ns", "resourceVersion": "5"},
        "spec": {"replicas": size}, "status": {"replicas": size, "selector": "app=web"}});
    Snapshot {
        autoscaler: Arc::new(autoscaler),
        workload: Ok(Workload {
            resource: ResourceType::of::<Deployment>(),
            scale: serde_json::from_value(scale).unwrap(),
        }),
        pods: (0..size).map(pod).collect(),
        responses: vec![Ok(json!({"items": items}))],
        history: ScaleHistory::default(),
    }
}

/// The replica count that a plan sets, if it rescales.
fn size(plan: &Plan) -> Option<i64> {
    plan.writes().find_map(|write| match write {
        Write::Update { part: WrittenPart::Scale, object, .. } => object.pointer("/spec/replicas")?.as_i64(),
        _ => None,
    })
}

fn status(plan: &Plan) -> Option<HorizontalPodAutoscalerStatus> {
    plan.writes().find_map(|write| match write {
        Write::Update { part: WrittenPart::Status, object, .. } => {
            serde_json::from_value(object.get("status")?.clone()).ok()
        }
        _ => None,
    })
}

fn condition(plan: &Plan, kind: &str) -> (String, String) {
    let conditions = status(plan).unwrap().conditions.unwrap();
    let found = conditions.into_iter().find(|one| one.type_ == kind).unwrap();
    (found.status, found.reason.unwrap())
}

fn events(plan: &Plan) -> Vec<&str> {
    let events = plan.actions.iter().filter_map(|action| match action {
        Action::Event { reason, .. } => Some(*reason),
        _ => None,
    });
    events.collect()
}

#[test]
fn replicas_follow_pod_usage() {
    let table: &[(&[Option<i64>], Option<i64>)] = &[
        (&[Some(100), Some(100)], Some(4)),
        (&[Some(52), Some(53)], None),
        // A pod without metrics counts as idle when scaling up …
        (&[Some(100), None], None),
        (&[Some(200), None], Some(4)),
        // … and as fully used when scaling down.
        (&[Some(40), None], None),
    ];
    for (used, expected) in table {
        let snapshot = snapshot(autoscaler(cpu(50), Value::Null), used);
        assert_eq!(size(&plan(&snapshot, at(NOW)).plan), *expected, "{used:?}");
    }
}

#[test]
fn reports_scaling_decision() {
    let AutoscalerPlan { plan, .. } =
        plan(&snapshot(autoscaler(cpu(50), Value::Null), &[Some(100); 2]), at(NOW));
    assert_eq!(events(&plan), ["SuccessfulRescale"]);
    assert_eq!(plan.requeue_at, Some(at(NOW + PERIOD_S)));
    let status = status(&plan).unwrap();
    assert_eq!((status.current_replicas, status.desired_replicas), (Some(2), 4));
    let seen = status.current_metrics.unwrap()[0].resource.clone().unwrap().current;
    assert_eq!((seen.average_utilization, seen.average_value.unwrap().0), (Some(100), "100m".to_owned()));
}

#[test]
fn scales_down_after_stabilization_window() {
    let mut now = snapshot(autoscaler(cpu(50), Value::Null), &[Some(10); 4]);
    let first = plan(&now, at(NOW));
    assert_eq!(size(&first.plan), None);
    assert_eq!(condition(&first.plan, "AbleToScale"), ("True".into(), "ScaleDownStabilized".into()));
    now.history = first.history;
    assert_eq!(size(&plan(&now, at(NOW + 299)).plan), None);
    assert_eq!(size(&plan(&now, at(NOW + 300)).plan), Some(1));
}

#[test]
fn policies_limit_scaling_rate() {
    let rules = json!({"scaleUp": {"policies": [{"type": "Pods", "value": 1, "periodSeconds": 60}]},
        "scaleDown": {"stabilizationWindowSeconds": 0,
            "policies": [{"type": "Percent", "value": 50, "periodSeconds": 60}]}});
    let busy = [Some(1_000)];
    let free = plan(&snapshot(autoscaler(cpu(50), Value::Null), &busy), at(NOW));
    assert_eq!(size(&free.plan), Some(4));
    assert_eq!(condition(&free.plan, "ScalingLimited"), ("True".into(), "ScaleUpLimit".into()));
    let ruled = plan(&snapshot(autoscaler(cpu(50), rules.clone()), &busy), at(NOW));
    assert_eq!(size(&ruled.plan), Some(2));
    // Replicas added within the policy's period count against it.
    let mut next = snapshot(autoscaler(cpu(50), rules.clone()), &[Some(1_000); 2]);
    next.history = ruled.history;
    assert_eq!(size(&plan(&next, at(NOW + 15)).plan), None);
    assert_eq!(size(&plan(&next, at(NOW + 61)).plan), Some(3));
    let idle = plan(&snapshot(autoscaler(cpu(50), rules), &[Some(0); 8]), at(NOW));
    assert_eq!(size(&idle.plan), Some(4));
}

#[test]
fn missing_metrics_prevent_scaling_and_are_reported_once() {
    let mut blind = snapshot(autoscaler(cpu(50), Value::Null), &[Some(100); 2]);
    blind.responses = vec![Err("the server is gone".into())];
    let first = plan(&blind, at(NOW));
    assert_eq!((size(&first.plan), events(&first.plan)), (None, vec!["FailedGetResourceMetric"]));
    assert_eq!(condition(&first.plan, "ScalingActive"), ("False".into(), "FailedGetResourceMetric".into()));
    let mut known = HorizontalPodAutoscaler::clone(&blind.autoscaler);
    known.status = status(&first.plan);
    blind.autoscaler = Arc::new(known);
    assert_eq!(plan(&blind, at(NOW + 15)).plan.actions, []);

    let mut lost = snapshot(autoscaler(cpu(50), Value::Null), &[Some(100)]);
    lost.workload = Err("deployments.apps \"web\" not found".into());
    assert_eq!(
        condition(&plan(&lost, at(NOW)).plan, "AbleToScale"),
        ("False".into(), "FailedGetScale".into())
    );
}

#[test]
fn reports_and_retries_rejected_scale_update() {
    let mut busy = snapshot(autoscaler(cpu(50), Value::Null), &[Some(100); 2]);
    let AutoscalerPlan { mut history, .. } = plan(&busy, at(NOW));
    history.record_outcome(0, Some("forbidden".into()));
    assert!(history.changes.is_empty());
    busy.history = history;
    let AutoscalerPlan { plan, mut history } = plan(&busy, at(NOW + 15));
    assert_eq!(condition(&plan, "AbleToScale"), ("False".into(), "FailedUpdateScale".into()));
    let parts: Vec<&str> = plan.writes().map(Write::verb).collect();
    assert_eq!((parts.len(), size(&plan)), (2, Some(4)));
    // The status was written, and then the size.
    history.record_outcome(2, None);
    assert_eq!((history.scale_error, history.changes.len()), (None, 1));
}

#[test]
fn supports_other_metric_types() {
    let queue = json!({"name": "queue"});
    let about = json!({"kind": "Ingress", "apiVersion": "networking.k8s.io/v1", "name": "in"});
    let each = json!({"type": "AverageValue", "averageValue": "10"});
    let items = |value: &str| json!({"items": [{"value": value, "describedObject": {"name": "p0"}}]});
    for (metric, value, expected) in [
        (json!({"type": "External", "external": {"metric": queue, "target": each}}), "35", Some(4)),
        (json!({"type": "External", "external": {"metric": queue, "target": each}}), "10500m", None),
        (json!({"type": "Pods", "pods": {"metric": queue, "target": each}}), "30", Some(3)),
        (
            json!({"type": "Object", "object": {"metric": queue, "describedObject": about,
                "target": {"type": "Value", "value": "7"}}}),
            "14",
            Some(2),
        ),
    ] {
        let mut snapshot = snapshot(autoscaler(metric.clone(), Value::Null), &[None]);
        snapshot.responses = vec![Ok(items(value))];
        assert_eq!(size(&plan(&snapshot, at(NOW)).plan), expected, "{metric}");
    }
}
