//! Services, endpoints, ingresses and policies.

use coracle_api::meta;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::age::age;
use super::workload::{format_labels, format_selector, or_none};
use crate::view::{at, has, int, list, text};

/// Maximum endpoints listed in a cell; the rest are shown as a count.
const SHOWN_MAX: usize = 3;

/// Name, Type, Cluster-IP, External-IP, Port(s), Age, Selector.
pub(super) fn service(object: &Value, now: Timestamp) -> Vec<Value> {
    let ports: Vec<String> = list(object, "spec.ports")
        .iter()
        .map(|port| {
            let number = int(port, "port").unwrap_or_default();
            let protocol = text(port, "protocol");
            match int(port, "nodePort").unwrap_or_default() {
                0 => format!("{number}/{protocol}"),
                node => format!("{number}:{node}/{protocol}"),
            }
        })
        .collect();
    vec![
        json!(meta::name(object)),
        json!(text(object, "spec.type")),
        json!(list(object, "spec.clusterIPs").first().and_then(Value::as_str).unwrap_or("<none>")),
        json!(external(object)),
        json!(or_none(&ports.join(","))),
        json!(age(object, now)),
        json!(format_labels(object, "spec.selector")),
    ]
}

fn external(object: &Value) -> String {
    let ips: Vec<&str> = list(object, "spec.externalIPs").iter().filter_map(Value::as_str).collect();
    match text(object, "spec.type") {
        "ExternalName" => text(object, "spec.externalName").to_owned(),
        "LoadBalancer" => {
            let mut all = balancers(object);
            all.extend(ips);
            if all.is_empty() { "<pending>".to_owned() } else { all.join(",") }
        }
        "ClusterIP" | "NodePort" => or_none(&ips.join(",")).to_owned(),
        _ => "<unknown>".to_owned(),
    }
}

/// The load balancer's IPs or host names, sorted and deduplicated.
fn balancers(object: &Value) -> Vec<&str> {
    let mut all: Vec<&str> = list(object, "status.loadBalancer.ingress")
        .iter()
        .map(|i| if text(i, "ip").is_empty() { text(i, "hostname") } else { text(i, "ip") })
        .filter(|address| !address.is_empty())
        .collect();
    all.sort_unstable();
    all.dedup();
    all
}

fn shortened(all: &[String]) -> String {
    let shown = all[..all.len().min(SHOWN_MAX)].join(",");
    if all.len() > SHOWN_MAX { format!("{shown} + {} more...", all.len() - SHOWN_MAX) } else { shown }
}

/// Name, Endpoints, Age.
pub(super) fn endpoints(object: &Value, now: Timestamp) -> Vec<Value> {
    let mut all = Vec::new();
    let subsets = list(object, "subsets");
    for subset in subsets {
        let ips = list(subset, "addresses").iter().map(|a| text(a, "ip"));
        match list(subset, "ports") {
            [] => all.extend(ips.map(str::to_owned)),
            ports => {
                for port in ports {
                    let port = int(port, "port").unwrap_or_default();
                    all.extend(ips.clone().map(|ip| join(ip, port)));
                }
            }
        }
    }
    let all = if subsets.is_empty() { "<none>".to_owned() } else { shortened(&all) };
    vec![json!(meta::name(object)), json!(all), json!(age(object, now))]
}

fn join(ip: &str, port: i64) -> String {
    if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") }
}

/// Name, AddressType, Ports, Endpoints, Age.
pub(super) fn endpoint_slice(object: &Value, now: Timestamp) -> Vec<Value> {
    let ports: Vec<String> = list(object, "ports")
        .iter()
        .map(|p| match int(p, "port") {
            Some(port) => port.to_string(),
            None if has(p, "name") => text(p, "name").to_owned(),
            None => "*".to_owned(),
        })
        .collect();
    let addresses: Vec<String> = list(object, "endpoints")
        .iter()
        .flat_map(|e| list(e, "addresses"))
        .filter_map(|a| a.as_str().map(str::to_owned))
        .collect();
    let or_unset = |all: &[String]| match shortened(all) {
        none if none.is_empty() => "<unset>".to_owned(),
        some => some,
    };
    vec![
        json!(meta::name(object)),
        json!(text(object, "addressType")),
        json!(or_unset(&ports)),
        json!(or_unset(&addresses)),
        json!(age(object, now)),
    ]
}

/// Name, Class, Hosts, Address, Ports, Age.
pub(super) fn ingress(object: &Value, now: Timestamp) -> Vec<Value> {
    let ports = if list(object, "spec.tls").is_empty() { "80" } else { "80, 443" };
    vec![
        json!(meta::name(object)),
        json!(or_none(text(object, "spec.ingressClassName"))),
        json!(hosts(list(object, "spec.rules"))),
        json!(balancers(object).join(",")),
        json!(ports),
        json!(age(object, now)),
    ]
}

fn hosts(rules: &[Value]) -> String {
    let named = rules.iter().enumerate().filter(|(_, rule)| !text(rule, "host").is_empty());
    let shown: Vec<(usize, &Value)> = named.take(SHOWN_MAX).collect();
    let names: Vec<&str> = shown.iter().map(|(_, rule)| text(rule, "host")).collect();
    match shown.last() {
        None => "*".to_owned(),
        // Any rule after the last one shown, with or without a host, marks the list as truncated; the count
        // is then of rules, not hosts.
        Some((last, _)) if names.len() == SHOWN_MAX && last + 1 < rules.len() => {
            format!("{} + {} more...", names.join(","), rules.len() - SHOWN_MAX)
        }
        Some(_) => names.join(","),
    }
}

/// Name, Controller, Parameters, Age.
pub(super) fn ingress_class(object: &Value, now: Timestamp) -> Vec<Value> {
    let parameters = at(object, "spec.parameters");
    let shown = if parameters.is_null() {
        "<none>".to_owned()
    } else {
        let group = text(parameters, "apiGroup");
        let kind = text(parameters, "kind");
        let dot = if has(parameters, "apiGroup") { "." } else { "" };
        format!("{kind}{dot}{group}/{}", text(parameters, "name"))
    };
    let is_default = meta::annotation(object, "ingressclass.kubernetes.io/is-default-class") == Some("true");
    let name = meta::name(object);
    vec![
        json!(if is_default { format!("{name} (default)") } else { name.to_owned() }),
        json!(text(object, "spec.controller")),
        json!(shown),
        json!(age(object, now)),
    ]
}

/// Name, Pod-Selector, Age.
pub(super) fn network_policy(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![
        json!(meta::name(object)),
        json!(format_selector(at(object, "spec.podSelector"))),
        json!(age(object, now)),
    ]
}

/// Name, ParentRef; and the age, though no column is there for it.
pub(super) fn ip_address(object: &Value, now: Timestamp) -> Vec<Value> {
    let parent = at(object, "spec.parentRef");
    let resource = text(parent, "resource");
    let name = text(parent, "name");
    let resource = match text(parent, "group") {
        "" => resource.to_lowercase(),
        group => format!("{resource}.{group}").to_lowercase(),
    };
    let shown = match text(parent, "namespace") {
        _ if parent.is_null() => "<none>".to_owned(),
        "" => format!("{resource}/{name}"),
        namespace => format!("{resource}/{namespace}/{name}"),
    };
    vec![json!(meta::name(object)), json!(shown), json!(age(object, now))]
}

/// Name, CIDRs, Age.
pub(super) fn service_cidr(object: &Value, now: Timestamp) -> Vec<Value> {
    let cidrs: Vec<&str> = list(object, "spec.cidrs").iter().filter_map(Value::as_str).collect();
    vec![json!(meta::name(object)), json!(cidrs.join(",")), json!(age(object, now))]
}
