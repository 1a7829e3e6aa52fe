//! Finds the Services that a pod's specification refers to, because their first use may come during an outage.
//!
//! Each result costs a watch, so a word counts only where it is likely to be a host.

use std::collections::BTreeSet;
use std::net::IpAddr;

use coracle_pod_network::ServiceRef;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Pod;

/// Maximum Services per pod. Others are loaded on first use.
const REFERENCES_MAX: usize = 16;
/// The value of a variable or flag is a host if its name has one of these suffixes.
const HOST_SETTINGS: [&str; 8] =
    ["host", "hostname", "addr", "address", "server", "broker", "endpoint", "service"];

/// The Services in the variables, commands and arguments of `pod`. They may not exist. `range` has the cluster IPs.
pub(super) fn of(pod: &Pod, range: IpNet, is_namespace: &dyn Fn(&str) -> bool) -> BTreeSet<ServiceRef> {
    let mut found = BTreeSet::new();
    let (Some(namespace), Some(spec)) = (&pod.metadata.namespace, &pod.spec) else { return found };
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        let command: Vec<&str> =
            container.command.iter().chain(&container.args).flatten().map(String::as_str).collect();
        let variables = container.env.iter().flatten();
        let variables =
            variables.filter_map(|variable| Some(format!("{}={}", variable.name, variable.value.as_ref()?)));
        for text in variables.chain([command.join(" ")]) {
            for host in hosts(&text.to_ascii_lowercase()) {
                found.extend(service(host, namespace, range, is_namespace));
                if found.len() == REFERENCES_MAX {
                    return found;
                }
            }
        }
    }
    found
}

/// The hosts of URLs, of `HOST:PORT` and of [`HOST_SETTINGS`], and all words with a dot.
fn hosts(text: &str) -> Vec<&str> {
    let mut hosts = Vec::new();
    let mut previous = "";
    for word in text.split([' ', '\t', '\n', '=', ',', ';', '"', '\'']).filter(|word| !word.is_empty()) {
        let url = word.split_once("://").map(|(_, rest)| rest);
        let authority = url.unwrap_or(word).split(['/', '?']).next().unwrap_or_default();
        let address = authority.rsplit('@').next().unwrap_or_default();
        let (host, port) = address.split_once(':').unwrap_or((address, ""));
        let is_setting = HOST_SETTINGS.iter().any(|suffix| previous.ends_with(*suffix));
        if url.is_some() || port.parse::<u16>().is_ok() || is_setting || host.contains('.') {
            hosts.push(host);
        }
        previous = word;
    }
    hosts
}

fn service(host: &str, own: &str, range: IpNet, is_namespace: &dyn Fn(&str) -> bool) -> Option<ServiceRef> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return range.contains(&address).then_some(ServiceRef::Address(address));
    }
    let labels: Vec<&str> = host.split('.').take_while(|label| *label != "svc").collect();
    let (namespace, name) = match labels[..] {
        [name] if name != "localhost" => (own, name),
        [name, namespace] | [_, name, namespace] if is_namespace(namespace) => (namespace, name),
        // A StatefulSet's pod, such as `db-0.db`.
        [pod, name] if pod.rsplit_once('-').is_some_and(|(_, index)| index.parse::<u16>().is_ok()) => {
            (own, name)
        }
        _ => return None,
    };
    // An invalid field selector would keep all Services from syncing.
    let is_valid = name.len() < 64
        && name.starts_with(|character: char| character.is_ascii_lowercase())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    is_valid.then(|| ServiceRef::Name((namespace.to_owned(), name.to_owned())))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn references(container: &Value) -> Vec<String> {
        let pod = json!({"metadata": {"namespace": "a"}, "spec": {"containers": [container]}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let found = of(&pod, "10.47.0.0/16".parse().unwrap(), &|name| name == "b");
        let describe = |service: ServiceRef| match service {
            ServiceRef::Name((namespace, name)) => format!("{namespace}/{name}"),
            ServiceRef::Address(address) => address.to_string(),
        };
        found.into_iter().map(describe).collect()
    }

    #[test]
    fn finds_cluster_hosts_and_ignores_other_words() {
        for (name, value, expected) in [
            ("URL", "mqtt://user:1@broker/topic", "a/broker"),
            ("PEERS", "one:80,two.b:80", "a/one b/two"),
            ("DB_HOST", "db", "a/db"),
            ("DB", "db-0.db", "a/db"),
            ("DB", "db-0.db.b.svc.cluster.local.", "b/db"),
            ("PEERS", "10.47.0.7:80 192.168.1.7:80", "10.47.0.7"),
            ("MODE", "debug app.wasm /data/db 12:30", ""),
            ("URL", "https://example.com http://localhost http://$(NAME) http://a\\b", ""),
        ] {
            let variable = json!({"name": "c", "env": [{"name": name, "value": value}]});
            let flag = json!({"name": "c", "args": [format!("--{name}"), value]});
            assert_eq!(references(&variable).join(" "), expected, "{value}");
            assert_eq!(references(&flag).join(" "), expected, "{value}");
        }
    }

    #[test]
    fn references_are_bounded() {
        let args: Vec<_> = (0..100).map(|index| format!("web{index}:80")).collect();
        assert_eq!(references(&json!({"name": "c", "args": args})).len(), REFERENCES_MAX);
    }
}
