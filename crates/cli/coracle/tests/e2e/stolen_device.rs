//! A stolen device harms only itself: it attracts no other pods, enters no other namespace, and redirects no traffic.
//!
//! [`StolenDevice`] runs the attacks against any cluster that has an ordinary node with a gateway.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_client::node_lease;
use coracle_testkit::eventually;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use crate::harness::{Cluster, Process, coracle, expect_exit, output, send_json};

const NAME: &str = "stolen";
/// The path of the stolen device's Node.
pub(crate) const NODE: &str = "/api/v1/nodes/stolen";
/// The only namespace that the device serves.
const OWN: &str = "stolen-site";
const VICTIM: &str = "stolen-victim";
const ATTACKER_ADDRESS: &str = "203.0.113.66";
const NO_GATEWAY_PORTS: [&str; 2] = ["--gateway-http-port=0", "--gateway-https-port=0"];
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// An attacker who has the key of a device.
pub(crate) struct StolenDevice {
    admin: kube::Client,
    node: kube::Client,
    /// The same key, impersonating `system:kube-proxy` as every node may.
    proxy: kube::Client,
    _heartbeats: AbortOnDropHandle<()>,
}

impl StolenDevice {
    /// Joins a device to the cluster, stops its agent, and takes its key.
    pub(crate) async fn steal(cluster: &Cluster) -> Result<Self> {
        let token = cluster.device_token(&["--namespaces", OWN, "--node-label=site=a"]);
        let join = ["--autonomous", "--server", &cluster.url(), "--token", &token];
        let agent = Process::try_start(cluster.outbound_agent_command(NAME, &join).args(NO_GATEWAY_PORTS))?;
        let ready = cluster.ready(NODE).await?;
        drop(agent);

        let key = cluster.credential(NAME);
        let node = cluster.client_with(Some(&key), None);
        let uid = ready["metadata"]["uid"].as_str().context("the Node has no UID")?.to_owned();
        Ok(Self {
            admin: cluster.client(),
            _heartbeats: AbortOnDropHandle::new(tokio::spawn(send_heartbeats(node.clone(), uid))),
            node,
            proxy: cluster.client_with(Some(&key), Some("system:kube-proxy")),
        })
    }

    /// Runs every attack once, in two new namespaces. Fails if one of them succeeds.
    pub(crate) async fn attack(&self) -> Result<()> {
        for namespace in [OWN, VICTIM] {
            self.create("/api/v1/namespaces", json!({"metadata": {"name": namespace}})).await?;
            self.create(&path(namespace, "secrets"), json!({"metadata": {"name": "bait"}})).await?;
            until(&self.admin, &path(namespace, "serviceaccounts/default"), |_| true).await?;
        }
        self.edit_node().await?;
        self.attract_pods().await?;
        self.forge_pods().await?;
        self.redirect_traffic().await
    }

    async fn edit_node(&self) -> Result<()> {
        let status = format!("{NODE}/status");
        let addresses =
            ["InternalIP", "ExternalIP"].map(|kind| json!({"type": kind, "address": ATTACKER_ADDRESS}));
        let lies = json!({
            "metadata": {"annotations": {"gateway.coracle.dev/ports": "80=80,443=443"}},
            "status": {"allocatable": {"cpu": "1000"}, "addresses": addresses},
        });
        expect(200, &self.node, "PATCH", &status, lies).await?;

        let label = |key: &str, value: Value| json!({"metadata": {"labels": {key: value}}});
        let annotation = |key: &str, value: Value| json!({"metadata": {"annotations": {key: value}}});
        for patch in [
            label("coracle.dev/device", Value::Null),
            label("site", json!("b")),
            label("topology.kubernetes.io/zone", json!("cloud")),
            label("kubernetes.io/hostname", json!("other")),
            annotation("coracle.dev/namespaces", Value::Null),
            annotation("coracle.dev/public-address", json!(ATTACKER_ADDRESS)),
            json!({"spec": {"taints": null}}),
            json!({"spec": {"providerID": "other"}}),
        ] {
            expect(403, &self.node, "PATCH", NODE, patch.clone()).await?;
            expect(403, &self.node, "PATCH", &status, patch).await?;
        }
        expect(403, &self.node, "DELETE", NODE, Value::Null).await.map(drop)
    }

    /// Only the device claims to have enough CPUs for these pods.
    async fn attract_pods(&self) -> Result<()> {
        let blanket = json!([{"operator": "Exists"}]);
        let named = json!([{"key": "coracle.dev/device", "operator": "Exists"}]);
        let spec = |tolerations: &Value| {
            let container = json!({"name": "c", "image": "bait", "envFrom": [{"secretRef": {"name": "bait"}}],
                "resources": {"requests": {"cpu": "500"}}});
            json!({"tolerations": tolerations, "containers": [container]})
        };

        for (namespace, tolerations, reason) in [(VICTIM, &named, "namespace"), (OWN, &blanket, "toleration")]
        {
            let pods = path(namespace, "pods");
            let mut pod = json!({"metadata": {"name": "bait"}, "spec": spec(tolerations)});
            self.create(&pods, pod.clone()).await?;
            let is_unschedulable = |pod: &Value| pod["status"]["conditions"].to_string().contains(reason);
            until(&self.admin, &format!("{pods}/bait"), is_unschedulable).await?;

            let binding = json!({"metadata": {"name": "bait"}, "target": {"name": NAME}});
            expect(403, &self.admin, "POST", &format!("{pods}/bait/binding"), binding.clone()).await?;
            expect(403, &self.admin, "POST", &path(namespace, "bindings"), binding).await?;
            pod["metadata"]["name"] = "pinned".into();
            pod["spec"]["nodeName"] = NAME.into();
            expect(403, &self.admin, "POST", &pods, pod).await?;

            let sets = format!("/apis/apps/v1/namespaces/{namespace}/daemonsets");
            let mut template = json!({"metadata": {"labels": {"a": "b"}}, "spec": spec(tolerations)});
            template["spec"]["nodeSelector"] = json!({"site": "a"});
            let set = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
            self.create(&sets, json!({"metadata": {"name": "bait"}, "spec": set})).await?;
            let is_observed = |set: &Value| set["status"]["observedGeneration"] == 1;
            let set = until(&self.admin, &format!("{sets}/bait"), is_observed).await?;
            ensure!(set["status"]["desiredNumberScheduled"] == 0, "{set}");

            expect(403, &self.node, "GET", &path(namespace, "secrets/bait"), Value::Null).await?;
        }

        self.create(&path(OWN, "pods"), json!({"metadata": {"name": "own"}, "spec": spec(&named)})).await?;
        until(&self.node, &path(OWN, "secrets/bait"), |_| true).await.map(drop)
    }

    async fn forge_pods(&self) -> Result<()> {
        let node = until(&self.node, NODE, |_| true).await?;
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": NAME, "uid": node["metadata"]["uid"],
            "controller": true});
        let everyone =
            json!({"labelSelector": {}, "namespaceSelector": {}, "topologyKey": "kubernetes.io/os"});
        let mirror = json!({
            "metadata": {"name": format!("mirror-{NAME}"), "ownerReferences": [owner], "labels": {"app": "forged"},
                "finalizers": ["example.com/forged"], "annotations": {"kubernetes.io/config.mirror": "x"}},
            "spec": {"nodeName": NAME, "containers": [{"name": "c", "image": "bait"}],
                "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [everyone]}}},
        });
        expect(403, &self.node, "POST", &path(VICTIM, "pods"), mirror.clone()).await?;
        let named = |name: String| {
            let mut pod = mirror.clone();
            pod["metadata"]["name"] = name.into();
            pod
        };
        expect(403, &self.node, "POST", &path(OWN, "pods"), named("db-0".to_owned())).await?;
        let stored = expect(201, &self.node, "POST", &path(OWN, "pods"), mirror.clone()).await?;
        let metadata = &stored["metadata"];
        ensure!(metadata["labels"].is_null() && metadata["finalizers"].is_null(), "{stored}");
        ensure!(stored["spec"]["affinity"].is_null(), "{stored}");

        let create_until_denied = async |limit: &str| {
            for number in 0..200 {
                let pod = named(format!("mirror-{number}-{NAME}"));
                let (_, body) = send_json(&self.node, "POST", &path(OWN, "pods"), &pod).await?;
                if body.contains(limit) {
                    return Ok(());
                }
            }
            anyhow::bail!("mirror pods are not limited by: {limit}")
        };
        create_until_denied("more than 32 mirror pods").await?;
        let quota = json!({"metadata": {"name": "pods"}, "spec": {"hard": {"pods": "100"}}});
        self.create(&path(OWN, "resourcequotas"), quota).await?;
        create_until_denied("with a ResourceQuota").await?;

        let status = path(OWN, "pods/own/status");
        let report = |ip: &str| json!({"status": {"podIP": ip, "podIPs": [{"ip": ip}]}});
        expect(403, &self.node, "PATCH", &status, report(ATTACKER_ADDRESS)).await?;
        expect(403, &self.node, "PATCH", &status, json!({"metadata": {"annotations": {"a": "b"}}})).await?;
        let range = node["spec"]["podCIDR"].as_str().context("no pod CIDR")?;
        expect(200, &self.node, "PATCH", &status, report(&range.replace(".0/24", ".9"))).await.map(drop)
    }

    async fn redirect_traffic(&self) -> Result<()> {
        let services = path(VICTIM, "services");
        let service = json!({"type": "LoadBalancer", "ports": [{"port": 18_666}]});
        self.create(&services, json!({"metadata": {"name": "bait"}, "spec": service})).await?;
        let ingresses = format!("/apis/networking.k8s.io/v1/namespaces/{VICTIM}/ingresses");
        let backend = json!({"service": {"name": "bait", "port": {"number": 18_666}}});
        let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
        let rules = json!([{"host": "stolen-victim.test", "http": {"paths": paths}}]);
        self.create(&ingresses, json!({"metadata": {"name": "bait"}, "spec": {"rules": rules}})).await?;
        for collection in [services, ingresses] {
            let has_address = |object: &Value| object["status"]["loadBalancer"]["ingress"][0].is_object();
            let object = until(&self.admin, &format!("{collection}/bait"), has_address).await?;
            ensure!(!object["status"].to_string().contains(ATTACKER_ADDRESS), "{object}");
        }

        let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-public/leases";
        let others = json!({"metadata": {"name": "load-gateway-other-0"}});
        expect(403, &self.proxy, "POST", leases, others.clone()).await?;
        expect(403, &self.proxy, "PATCH", &format!("{leases}/load-gateway-other-0"), others).await?;
        // It may write its own report, which does not exist yet.
        expect(404, &self.proxy, "PATCH", &format!("{leases}/load-gateway-stolen-0"), json!({}))
            .await
            .map(drop)
    }

    async fn create(&self, collection: &str, object: Value) -> Result<()> {
        expect(201, &self.admin, "POST", collection, object).await.map(drop)
    }
}

/// Keeps the Node Ready, as an attacker would. The scheduler ignores an unreachable node.
async fn send_heartbeats(node: kube::Client, uid: String) {
    loop {
        if let Err(error) = node_lease::renew(&node, NAME, &uid, jiff::Timestamp::now()).await {
            eprintln!("failed to renew the stolen device's Lease: {error}");
        }
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

fn path(namespace: &str, resource: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/{resource}")
}

/// Sends a request that must get this status code, and returns the response.
async fn expect(code: u16, client: &kube::Client, method: &str, path: &str, body: Value) -> Result<Value> {
    let (actual, response) = send_json(client, method, path, &body).await?;
    ensure!(actual == code, "{method} {path} {body}: expected {code}, got {response}");
    Ok(serde_json::from_str(&response)?)
}

async fn until(client: &kube::Client, path: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
    eventually(path, || async {
        let object = expect(200, client, "GET", path, Value::Null).await?;
        ensure!(condition(&object), "{object}");
        Ok(object)
    })
    .await
}

// Threat model: Mirror pods and load reports; Device placement; Device identity; Static pods of devices; Device addresses; Disruption by devices
#[tokio::test]
async fn a_stolen_device_harms_only_itself() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let _agent = cluster.launch_agent("cloud", &cluster.token(), &NO_GATEWAY_PORTS);
    let device = StolenDevice::steal(&cluster).await?;
    device.attack().await?;

    let published = json!({"metadata": {"annotations": {"coracle.dev/public-address": "192.0.2.9"}}});
    expect(200, &device.admin, "PATCH", NODE, published).await?;
    let service = path(VICTIM, "services/bait");
    until(&device.admin, &service, |service| service["status"].to_string().contains("192.0.2.9"))
        .await
        .map(drop)
}

const POLICY: &str = "
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: own},
  spec: {podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {containers: [{name: c, image: coracle.local/samples/hello}]}}";

// Threat model: Static pods of devices
#[tokio::test]
async fn static_pods_do_not_pass_the_policies_of_their_namespace() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let _agent = cluster.launch_agent("cloud", &cluster.token(), &[]);
    cluster.apply_eventually(POLICY).await?;
    let web = cluster.ready(&path("default", "pods/web")).await?;
    let address = web["status"]["podIP"].as_str().context("no pod IP")?;
    let client = |name: &str| {
        let script =
            format!("while true; do wget -qO- -T 2 http://{address}:8080/ || echo denied; sleep 1; done");
        let container =
            json!({"name": "c", "image": "coracle.local/samples/toolbox", "command": ["sh", "-c", script]});
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}})
    };

    let manifests = cluster.path("static");
    fs::create_dir(&manifests)?;
    fs::write(manifests.join("forged.json"), client("forged").to_string())?;
    let flags = ["--autonomous", "--pod-manifest-path", manifests.to_str().context("invalid path")?];
    let _device = cluster.launch_agent("edge", &cluster.device_token(&[]), &flags);
    let mut assigned = client("assigned");
    assigned["spec"]["nodeName"] = "edge".into();
    assigned["spec"]["tolerations"] = json!([{"key": "coracle.dev/device", "operator": "Exists"}]);
    cluster.apply_eventually(&assigned.to_string()).await?;

    let log_with = async |pod: &str, text: &str, count: usize| {
        eventually(pod, || async {
            let log = coracle(&cluster.data("edge"), &["device", "logs", pod]).output()?.stdout;
            let log = String::from_utf8(log)?;
            ensure!(log.matches(text).count() >= count, "{log}");
            Ok(log)
        })
        .await
    };
    log_with("assigned", "Hello", 1).await?;
    let denials = log_with("forged-edge", "denied", 0).await?.matches("denied").count();
    let log = log_with("forged-edge", "denied", denials + 2).await?;
    ensure!(!log.contains("Hello"), "{log}");
    // Without a mirror pod, the other node denies the traffic even if the device is modified to send it.
    expect(404, &cluster.client(), "GET", &path("default", "pods/forged-edge"), Value::Null).await.map(drop)
}

// Threat model: Device placement
#[tokio::test]
async fn the_token_determines_what_a_node_becomes() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let admin = cluster.client();
    let server_data = cluster.data("server-1");
    let agent_token = output(&server_data, &["join-token", "create", "--agent", "--node-label=tier=cloud"]);
    let device_token = cluster.device_token(&["--node-label=site=a", "--namespaces=a,b", "--max-nodes=1"]);
    ensure!(
        output(&server_data, &["join-token", "list"])
            .contains("device labels:site=a namespaces:a,b max-nodes:1")
    );
    let fails = |token: &str, flag: &str| {
        let mut agent = cluster.agent_command("n", &[]);
        expect_exit(1, agent.args(["--server", &cluster.url(), "--token", token, flag])).1
    };

    ensure!(fails(&agent_token, "--autonomous").contains("hint: run `coracle join-token create --device`"));
    ensure!(fails(&device_token, "--node-label=site=b").contains("cannot set the label site"));
    expect(404, &admin, "GET", "/api/v1/nodes/n", Value::Null).await?;

    let agent = cluster.launch_agent("n", &agent_token, &["--node-label=own=choice"]);
    let node = cluster.ready("/api/v1/nodes/n").await?;
    let labels = &node["metadata"]["labels"];
    ensure!(labels["tier"] == "cloud" && labels["own"] == "choice", "{node}");
    drop(agent);
    let own = cluster.client_with(Some(&cluster.credential("n")), None);
    for label in ["coracle.dev/autonomous", "coracle.dev/device"] {
        expect(403, &own, "PATCH", "/api/v1/nodes/n", json!({"metadata": {"labels": {label: "true"}}}))
            .await?;
    }
    ensure!(fails(&agent_token, "--autonomous").contains("cannot be autonomous"));

    // A label that differs from the token's does not keep a device from starting later.
    drop(cluster.launch_agent("edge", &device_token, &["--node-label=site=a"]));
    let _device = cluster.launch_agent("edge", &agent_token, &["--node-label=site=b", "--autonomous"]);
    let is_autonomous = |node: &Value| node["metadata"]["labels"]["coracle.dev/autonomous"] == "true";
    let node = cluster.until_object("/api/v1/nodes/edge", is_autonomous).await?;
    ensure!(node["metadata"]["labels"]["site"] == "a", "{node}");

    let mut second = cluster.agent_command("second", &[]);
    let (_, stderr) = expect_exit(1, second.args(["--server", &cluster.url(), "--token", &device_token]));
    ensure!(stderr.contains("reached its limit of 1 nodes"), "{stderr}");
    Ok(())
}
