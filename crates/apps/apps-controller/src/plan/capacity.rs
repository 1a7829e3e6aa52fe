//! Decides whether stopping a replica would make room for a trial pod. If it would not, the replica keeps serving.

use std::collections::BTreeMap;

use coracle_api::quantity::Quantity;
use coracle_objects::object;
use coracle_objects::pod::node_name;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as WireQuantity;

use super::snapshot::Capacity;

/// Thousandths of each resource, by the names that nodes and quotas use.
type Amounts = BTreeMap<String, i128>;

/// Whether a quota or a node lacks room for `trial`, and would have it if any one of `replicas` stopped.
pub(super) fn fits_only_in_place(capacity: &Capacity, trial: &Pod, replicas: &[&Pod]) -> bool {
    let needed = usage(trial);
    let mut lacks_room = false;
    for replica in replicas {
        let freed = usage(replica);
        for free in free_amounts(capacity, replica) {
            for (resource, free) in &free {
                let need = needed.get(resource).copied().unwrap_or(0);
                if need == 0 || need <= *free {
                    continue;
                }
                if need > free + freed.get(resource).copied().unwrap_or(0) {
                    return false;
                }
                lacks_room = true;
            }
        }
    }
    lacks_room
}

/// What is left in each quota, and on the node of `replica`.
fn free_amounts(capacity: &Capacity, replica: &Pod) -> Vec<Amounts> {
    let mut all = Vec::new();
    for status in capacity.quotas.iter().filter_map(|quota| quota.status.as_ref()) {
        let mut free = parse(status.hard.as_ref());
        subtract(&mut free, &parse(status.used.as_ref()));
        all.push(free);
    }
    let mut nodes = capacity.nodes.iter();
    if let Some(used) = nodes.find(|used| Some(object::name(&used.node.metadata)) == node_name(replica)) {
        let mut free = parse(used.node.status.as_ref().and_then(|status| status.allocatable.as_ref()));
        for pod in &used.pods {
            subtract(&mut free, &usage(pod));
        }
        all.push(free);
    }
    all
}

fn usage(pod: &Pod) -> Amounts {
    let mut usage = Amounts::from([("pods".to_owned(), 1000), ("count/pods".to_owned(), 1000)]);
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    for resources in containers.filter_map(|container| container.resources.as_ref()) {
        let limits = parse(resources.limits.as_ref());
        // A limit is also the default request.
        let mut requests = limits.clone();
        requests.extend(parse(resources.requests.as_ref()));
        for (resource, amount) in requests {
            *usage.entry(format!("requests.{resource}")).or_default() += amount;
            *usage.entry(resource).or_default() += amount;
        }
        for (resource, amount) in limits {
            *usage.entry(format!("limits.{resource}")).or_default() += amount;
        }
    }
    usage
}

fn parse(list: Option<&BTreeMap<String, WireQuantity>>) -> Amounts {
    let amount = |text: &str| text.parse::<Quantity>().map_or(0, |quantity| quantity.milli());
    list.into_iter().flatten().map(|(resource, quantity)| (resource.clone(), amount(&quantity.0))).collect()
}

fn subtract(free: &mut Amounts, used: &Amounts) {
    for (resource, free) in free {
        *free -= used.get(resource).copied().unwrap_or(0);
    }
}
