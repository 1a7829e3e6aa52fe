//! Lets the gateway stand in for ingress-nginx while that has a ready, simulated pod: marks its IngressClasses so that
//! gateways serve them, and forwards the pod's ports to the gateway of its node.

use std::net::SocketAddr;
use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Informer, Informers};
use coracle_image_rules::ImageRules;
use coracle_objects::action::{Plan, Write};
use coracle_objects::gateway::nodes::GatewayNode;
use coracle_objects::gateway::{INGRESS_PORTS, SIMULATED, WATCH_WITHOUT_CLASS};
use coracle_objects::object::{annotation, is_ready};
use coracle_pod_network::{Fabric, Listener};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Node, Pod};
use k8s_openapi::api::networking::v1::IngressClass;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const NAME: &str = "simulated-ingress-controller";
/// Maximum open connections per port of a pod. Others wait in the backlog.
const CONNECTIONS_MAX: usize = 256;

pub(crate) struct SimulatedIngress {
    classes: Informer<IngressClass>,
    pods: Informer<Pod>,
}

pub(crate) fn driver(
    client: kube::Client,
    informers: &Informers,
    rules: ImageRules,
) -> Driver<SimulatedIngress> {
    let classes = informers.get::<IngressClass>();
    let pods = ready_pods(informers, rules);
    Driver::new(client, SimulatedIngress { classes: classes.clone(), pods: pods.clone() })
        .workers(1)
        .watch(&classes, |_, queue| queue.add(NAME))
        .watch(&pods, |_, queue| queue.add(NAME))
}

impl Controller for SimulatedIngress {
    type Key = &'static str;
    type Snapshot = (Vec<Arc<IngressClass>>, Vec<Arc<Pod>>);

    fn name(&self) -> &'static str {
        NAME
    }

    async fn snapshot(&self, _: &Self::Key) -> Result<Option<Self::Snapshot>, SnapshotError> {
        Ok(Some((self.classes.list(), self.pods.list())))
    }

    fn plan(&self, (classes, pods): &Self::Snapshot, _: Timestamp) -> Plan {
        let mut plan = Plan::default();
        for class in classes {
            let name = class.spec.as_ref().and_then(|spec| spec.controller.as_deref());
            let mut controllers = pods.iter().filter_map(|pod| nginx_container(pod));
            let controller = controllers.find(|container| {
                name == flag(container, "controller-class").or(Some("k8s.io/ingress-nginx"))
            });
            let value = controller.map(|container| match flag(container, WATCH_WITHOUT_CLASS) {
                Some("true") => WATCH_WITHOUT_CLASS,
                _ => "true",
            });
            if annotation(&class.metadata, SIMULATED) != value {
                plan.write(Write::merge(
                    &**class,
                    json!({ "metadata": { "annotations": { SIMULATED: value } } }),
                ));
            }
        }
        plan
    }
}

/// Listens in the simulated pods of one node, until the informers or the node's network stop.
pub(crate) async fn forward_ports(network: Fabric, informers: Informers, rules: ImageRules) {
    let mut changes = ready_pods(&informers, rules).subscribe();
    let mut ports = JoinSet::new();
    while let Some(change) = changes.next().await.filter(|_| !network.is_stopped()) {
        while ports.try_join_next().is_some() {}
        let pod = change.object();
        let node_name = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref());
        let (Some(uid), Some(node_name), Some(container)) =
            (&pod.metadata.uid, node_name, nginx_container(pod))
        else {
            continue;
        };
        for (port, name) in INGRESS_PORTS.into_iter().zip(["http-port", "https-port"]) {
            let pod_port = flag(container, name).and_then(|text| text.parse().ok()).unwrap_or(port);
            // Listening fails if an earlier change has opened the port, or the sandbox has stopped.
            for listener in
                network.pod_networks(uid).iter().filter_map(|network| network.listen(None, pod_port).ok())
            {
                ports.spawn(forward(listener, informers.get(), node_name.clone(), port));
            }
        }
    }
}

/// Relays connections to where a node's gateway serves `port`, until the sandbox stops.
async fn forward(mut listener: Listener, nodes: Informer<Node>, node_name: String, port: u16) {
    let target = || {
        let gateway = GatewayNode::of(&*nodes.get(None, &node_name)?)?;
        Some(SocketAddr::new(gateway.address, (*gateway.ports.node.get(&port)?)?))
    };
    let mut connections = JoinSet::new();
    while let Ok(mut client) = listener.accept().await {
        let Some(target) = target() else { continue };
        while connections.try_join_next().is_some() {}
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        connections.spawn(async move {
            let mut gateway = TcpStream::connect(target).await?;
            gateway.set_nodelay(true)?;
            tokio::io::copy_bidirectional(&mut client, &mut gateway).await
        });
    }
}

/// The ready, simulated pods of ingress-nginx.
fn ready_pods(informers: &Informers, rules: ImageRules) -> Informer<Pod> {
    informers.get::<Pod>().filtered(move |pod| {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let rule =
            nginx_container(pod).and_then(|container| rules.find(namespace, container.image.as_deref()?));
        is_ready(pod) && rule.is_some_and(|rule| rule.simulation().is_some())
    })
}

fn nginx_container(pod: &Pod) -> Option<&Container> {
    pod.spec.as_ref()?.containers.iter().find(|container| {
        container.image.as_deref().is_some_and(|image| image.contains("ingress-nginx/controller"))
            || words(container).any(|word| word == "/nginx-ingress-controller")
    })
}

fn words(container: &Container) -> impl Iterator<Item = &String> {
    container.command.iter().chain(&container.args).flatten()
}

/// The value of `--name=value`, or `true` for `--name`.
fn flag<'a>(container: &'a Container, name: &str) -> Option<&'a str> {
    words(container).find_map(|word| match word.strip_prefix("--")?.strip_prefix(name)? {
        "" => Some("true"),
        rest => rest.strip_prefix('='),
    })
}
