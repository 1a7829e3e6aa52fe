//! Marks the IngressClasses of ingress-nginx while it has a ready, simulated pod, so that gateways serve them.

use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Informer, Informers};
use coracle_image_rules::ImageRules;
use coracle_objects::action::{Plan, Write};
use coracle_objects::object::{annotation, is_ready};
use coracle_routing::gateway::SIMULATED;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::networking::v1::IngressClass;
use serde_json::json;

const NAME: &str = "simulated-ingress-controller";

pub(crate) struct SimulatedIngress {
    rules: ImageRules,
    classes: Informer<IngressClass>,
    /// The ready pods of ingress-nginx.
    pods: Informer<Pod>,
}

pub(crate) fn driver(
    client: kube::Client,
    informers: &Informers,
    rules: ImageRules,
) -> Driver<SimulatedIngress> {
    let classes = informers.get::<IngressClass>();
    let pods = informers
        .get::<Pod>()
        .filtered(|pod| is_ready(pod) && containers(pod).iter().any(|it| controller_name(it).is_some()));
    Driver::new(client, SimulatedIngress { rules, classes: classes.clone(), pods: pods.clone() })
        .workers(1)
        .watch(&classes, |_, queue| queue.add(NAME))
        .watch(&pods, |_, queue| queue.add(NAME))
}

impl Controller for SimulatedIngress {
    type Key = &'static str;
    /// The classes, and the names of the simulated controllers.
    type Snapshot = (Vec<Arc<IngressClass>>, Vec<String>);

    fn name(&self) -> &'static str {
        NAME
    }

    async fn snapshot(&self, _: &Self::Key) -> Result<Option<Self::Snapshot>, SnapshotError> {
        let mut names = Vec::new();
        for pod in self.pods.list() {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            for container in containers(&pod) {
                let rule = self.rules.find(namespace, container.image.as_deref().unwrap_or_default());
                if rule.is_some_and(|rule| rule.simulation().is_some()) {
                    names.extend(controller_name(container).map(str::to_owned));
                }
            }
        }
        Ok(Some((self.classes.list(), names)))
    }

    fn plan(&self, (classes, names): &Self::Snapshot, _: Timestamp) -> Plan {
        let mut plan = Plan::default();
        for class in classes {
            let controller = class.spec.as_ref().and_then(|spec| spec.controller.as_ref());
            let value = controller.is_some_and(|name| names.contains(name)).then_some("true");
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

fn containers(pod: &Pod) -> &[Container] {
    pod.spec.as_ref().map(|spec| spec.containers.as_slice()).unwrap_or_default()
}

/// The `spec.controller` of the classes that a container serves, if it is ingress-nginx.
fn controller_name(container: &Container) -> Option<&str> {
    let words = || container.command.iter().chain(&container.args).flatten();
    let is_nginx = container.image.as_deref()?.contains("ingress-nginx/controller")
        || words().any(|word| word == "/nginx-ingress-controller");
    is_nginx.then(|| {
        words().find_map(|word| word.strip_prefix("--controller-class=")).unwrap_or("k8s.io/ingress-nginx")
    })
}
