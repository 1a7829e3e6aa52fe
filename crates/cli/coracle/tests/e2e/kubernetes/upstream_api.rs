//! Regression tests for control-plane behavior that upstream's end-to-end tests check outside the conformance set.

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use http::Request;
use serde_json::{Value, json};

use crate::harness::Cluster;

const HARBORS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: harbors.GROUP}
spec:
  group: GROUP
  scope: Namespaced
  names: {plural: harbors, kind: Harbor}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            x-kubernetes-validations:
            - rule: self.depths.all(low, !self.depths.exists(high, high - low > 50))
            - {rule: 'false', message: later rule}
            properties:
              berths: {type: integer}
              depths: {type: array, maxItems: 900, items: {type: integer}}
";

async fn get(cluster: &Cluster, path: &str) -> Result<Value> {
    Ok(cluster.client().request(Request::get(path).body(Vec::new())?).await?)
}

#[tokio::test]
async fn rule_over_the_cost_limit_stops_validation() -> Result<()> {
    let cluster = Cluster::shared();
    let group = cluster.unique_host("test");
    cluster.apply(&HARBORS.replace("GROUP", &group)).await?;
    let object = json!({"apiVersion": format!("{group}/v1"), "kind": "Harbor", "metadata": {"name": "c"},
        "spec": {"depths": vec![12; 880]}});
    let message = eventually("the rules to run", || async {
        let message = format!("{:#}", cluster.apply(&object.to_string()).await.err().context("accepted")?);
        ensure!(
            message.contains("no further validation rules will be run due to call cost exceeds limit"),
            "{message}"
        );
        Ok(message)
    });
    ensure!(!message.await?.contains("later rule"));
    Ok(())
}

#[tokio::test]
async fn admission_precedes_the_resource_version_check() -> Result<()> {
    let cluster = Cluster::shared();
    for (namespace, expected) in
        [("missing", "not found"), (cluster.namespace(), "resourceVersion should not be set")]
    {
        let body = json!({"metadata": {"name": "c", "resourceVersion": "1"}}).to_string().into_bytes();
        let request = Request::post(format!("/api/v1/namespaces/{namespace}/configmaps"));
        let request = request.header("content-type", "application/json").body(body)?;
        let error = cluster.client().request::<Value>(request).await.err().context("accepted")?;
        ensure!(error.to_string().contains(expected), "{error}");
    }
    Ok(())
}

const POLICY: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: GROUP}
spec:
  paramKind: {apiVersion: GROUP/v1, kind: Harbor}
  matchConstraints:
    resourceRules: [{apiGroups: [GROUP], apiVersions: [v1], resources: [harbors], operations: [CREATE]}]
  validations:
  - expression: object.spec.berths > params.spec.berths && has(object.metadata.labels)
  - expression: object.spec.berths + 0.5 < 4.0
  - expression: object.spec.pilot.startsWith('Capt')
  - expression: object.spec.berths in params.spec.sizes
";

#[tokio::test]
async fn policies_are_type_checked_against_custom_resources() -> Result<()> {
    let cluster = Cluster::shared();
    let group = cluster.unique_host("test");
    cluster.apply(&HARBORS.replace("GROUP", &group)).await?;
    // Without a binding, the policy affects no request.
    cluster.apply(&POLICY.replace("GROUP", &group)).await?;
    let checked = eventually("type checking", || async {
        let policy = get(
            &cluster,
            &format!("/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies/{group}"),
        )
        .await?;
        policy["status"].get("typeChecking").cloned().context("not checked")
    });
    let checked = checked.await?;
    let warnings = checked["expressionWarnings"].as_array().context("no warnings")?;
    let expected = [
        "found no matching overload for '_+_' applied to '(int, double)'",
        "undefined field 'pilot'",
        "undefined field 'sizes'",
    ];
    ensure!(warnings.len() == expected.len(), "{checked}");
    for (warning, expected) in warnings.iter().zip(expected) {
        let text = warning["warning"].as_str().unwrap_or_default();
        ensure!(text.starts_with(&format!("{group}/v1, Kind=Harbor: ")) && text.contains(expected), "{text}");
    }
    Ok(())
}

const FLOW: &str = "
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata: {name: mine}
spec: {type: Limited, limited: {nominalConcurrencyShares: 1, limitResponse: {type: Reject}}}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata: {name: mine}
spec:
  matchingPrecedence: 1000
  priorityLevelConfiguration: {name: mine}
  rules: [{subjects: [{kind: User, user: {name: ann}}], nonResourceRules: [{verbs: ['*'], nonResourceURLs: ['*']}]}]
";

#[tokio::test]
async fn responses_and_metrics_show_flow_classification() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    cluster.apply(FLOW).await?;
    // The second path is forbidden.
    for (user, path, name) in
        [("ann", "/version", "mine"), ("ann", "/metrics", "mine"), ("bob", "/version", "global-default")]
    {
        eventually(&format!("{user} to be classified as {name}"), || async {
            let request =
                Request::get(path).header("impersonate-user", user).body(kube::client::Body::empty())?;
            let response = cluster.client().send(request).await?;
            for (header, plural) in [
                ("x-kubernetes-pf-flowschema-uid", "flowschemas"),
                ("x-kubernetes-pf-prioritylevel-uid", "prioritylevelconfigurations"),
            ] {
                let object =
                    get(&cluster, &format!("/apis/flowcontrol.apiserver.k8s.io/v1/{plural}/{name}")).await?;
                ensure!(
                    object["metadata"]["uid"] == response.headers().get(header).context(header)?.to_str()?
                );
            }
            Ok(())
        })
        .await?;
    }
    let metrics = cluster.client().request_text(Request::get("/metrics").body(Vec::new())?).await?;
    ensure!(
        metrics.contains("\napiserver_flowcontrol_nominal_limit_seats{priority_level=\"mine\"} "),
        "{metrics}"
    );
    Ok(())
}

const GOLD: &str = "
apiVersion: v1
kind: ResourceQuota
metadata: {name: gold}
spec:
  hard: {persistentvolumeclaims: 1}
  scopeSelector: {matchExpressions: [{scopeName: VolumeAttributesClass, operator: In, values: [gold]}]}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: VOLUME}
spec:
  {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], csi: {driver: d, volumeHandle: h},
   volumeAttributesClassName: gold}
";

#[tokio::test]
async fn quota_counts_a_claim_for_its_current_attributes_class() -> Result<()> {
    let cluster = Cluster::shared();
    let namespace = cluster.namespace();
    let claim = |class: &str| {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
            "storageClassName": "", "volumeAttributesClassName": class});
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "c"}, "spec": spec})
            .to_string()
    };
    cluster.apply(&GOLD.replace("VOLUME", &cluster.unique_name("gold"))).await?;
    cluster.apply(&claim("gold")).await?;
    eventually("the claim to be bound", || async {
        let claim =
            get(&cluster, &format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/c")).await?;
        ensure!(claim["status"]["currentVolumeAttributesClassName"] == "gold", "{claim}");
        Ok(())
    })
    .await?;
    // No driver modifies the volume, so it keeps its class.
    cluster.apply(&claim("silver")).await?;
    eventually("the quota to count the claim", || async {
        let quota = get(&cluster, &format!("/api/v1/namespaces/{namespace}/resourcequotas/gold")).await?;
        ensure!(quota["status"]["used"]["persistentvolumeclaims"] == "1", "{quota}");
        Ok(())
    })
    .await?;
    Ok(())
}
