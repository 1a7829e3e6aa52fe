//! Builds a container's environment: `envFrom`, then `env` in order with `$(NAME)` expanded, then the Service
//! variables whose names are not set yet.

use std::cell::{Cell, LazyCell};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

use k8s_openapi::api::core::v1::{
    ConfigMap, Container, EnvFromSource, EnvVar, EnvVarSource, Pod, Secret, Service,
};

use super::expand::expand;
use super::field::{self, Addresses, FieldError};
use super::sources::Sources;
use super::view::NodeFacts;

/// Size limit for a container's own variables, and for its expanded command or arguments. A ConfigMap has at
/// most 1 MiB, but can be referenced a thousand times.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// What a variable counts for besides its name and value.
const VARIABLE_BYTES: usize = 64;
/// Size limit for an expanded path: no system opens a longer one.
const PATH_BYTES_MAX: usize = 4096;

/// Why an environment cannot be built. The message is shown to the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnvError {
    /// The object is missing and not optional.
    #[error("{kind} \"{name}\" not found")]
    Missing {
        /// `configmap` or `secret`.
        kind: &'static str,
        /// Its name.
        name: String,
    },
    /// The object lacks the key, which is not optional.
    #[error("couldn't find key {key} in {kind} {namespace}/{name}")]
    Key {
        /// `ConfigMap` or `Secret`.
        kind: &'static str,
        /// The pod's namespace.
        namespace: String,
        /// The object's name.
        name: String,
        /// The key.
        key: String,
    },
    /// A secret's value is not text, which environments must be.
    #[error("key {key} in Secret {name} is not valid UTF-8 and cannot be an environment variable")]
    NotUtf8 {
        /// The secret's name.
        name: String,
        /// The key.
        key: String,
    },
    /// An env file is missing or malformed.
    #[error("couldn't parse env file")]
    File,
    /// An env file lacks a required variable.
    #[error("environment variable key {key:?} not found in file {path:?}")]
    FileKey {
        /// The variable.
        key: String,
        /// The file's path in its volume.
        path: String,
    },
    /// A reference to the pod's own fields.
    #[error(transparent)]
    Field(#[from] FieldError),
    /// The variables or expanded texts exceed the size limit.
    #[error("the container's environment variables or their expansions exceed 4 MiB")]
    TooLarge,
    /// An expanded path exceeds the size limit.
    #[error("the path exceeds 4096 bytes after variable expansion")]
    PathTooLong,
    /// A path refers to a variable that is unset or empty.
    #[error("missing value for {0}")]
    PathVariable(String),
    /// The `valueFrom` source is not supported.
    #[error("environment variable {0} has a source that this kubelet does not support")]
    Source(String),
}

/// The inputs used to build a container's environment.
#[derive(Clone, Copy)]
pub struct EnvInput<'a> {
    /// The pod.
    pub pod: &'a Pod,
    /// The container in it.
    pub container: &'a Container,
    /// Its node.
    pub node: &'a NodeFacts,
    /// The pod's addresses.
    pub addresses: Addresses<'a>,
    /// The sandbox's host name.
    pub hostname: &'a str,
    /// The objects it refers to.
    pub sources: &'a Sources,
    /// The Service variables.
    pub services: &'a [(String, String)],
}

/// The variables, in the order that they are set.
pub fn environment(input: EnvInput<'_>) -> Result<Vec<(String, String)>, EnvError> {
    let mut out = own_variables(input)?;
    for (name, value) in input.services {
        out.set_if_absent(name.clone(), value.clone());
    }
    out.set_if_absent("HOSTNAME".to_owned(), input.hostname.to_owned());
    Ok(out.list)
}

/// Expands `$(NAME)` in a command or in arguments.
///
/// # Errors
/// When they become too large.
pub fn expand_all(texts: &[String], environment: &[(String, String)]) -> Result<Vec<String>, EnvError> {
    let known = LazyCell::new(|| by_name(environment));
    let mut remaining = BYTES_MAX;
    let mut out = Vec::with_capacity(texts.len());
    for text in texts {
        let text = expand(text, |name| known.get(name).copied(), remaining).ok_or(EnvError::TooLarge)?;
        remaining -= text.len();
        out.push(text);
    }
    Ok(out)
}

/// Expands `$(NAME)` in a path.
///
/// # Errors
/// When it becomes too long, or a variable is unset or empty.
pub fn expand_path(path: &str, environment: &[(String, String)]) -> Result<String, EnvError> {
    let known = LazyCell::new(|| by_name(environment));
    let unset = Cell::new(None);
    let find = |name: &str| {
        let value = known.get(name).copied().filter(|value| !value.is_empty());
        if value.is_none() {
            unset.set(Some(name.to_owned()));
        }
        value
    };
    let expanded = expand(path, find, PATH_BYTES_MAX).ok_or(EnvError::PathTooLong)?;
    match unset.take() {
        Some(name) => Err(EnvError::PathVariable(name)),
        None => Ok(expanded),
    }
}

/// Indexes variables by name; the last one wins. Callers build this lazily: few texts reference any variable,
/// but one may reference very many.
fn by_name<'a>(variables: impl IntoIterator<Item = &'a (String, String)>) -> HashMap<&'a str, &'a str> {
    variables.into_iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

/// Evaluates a container's `envFrom` and `env`, which may reference the Service variables.
fn own_variables(input: EnvInput<'_>) -> Result<Variables, EnvError> {
    // Of two Services' variables with one name the first counts.
    let services = LazyCell::new(|| by_name(input.services.iter().rev()));
    let mut out = Variables::default();
    for from in input.container.env_from.iter().flatten() {
        add_from(&mut out, from, input.sources)?;
    }
    for var in input.container.env.iter().flatten() {
        if let Some(value) = value_of(var, &out, |name| services.get(name).copied(), input)? {
            out.set(var.name.clone(), value)?;
        }
    }
    Ok(out)
}

/// The Services that a pod in `namespace` gets variables for: the API server's and, with `links`
/// (`enableServiceLinks`), those of its namespace.
pub fn visible_services<'a>(
    services: impl IntoIterator<Item = &'a Service>,
    namespace: &str,
    links: bool,
) -> Vec<&'a Service> {
    let mut out: Vec<&Service> = services
        .into_iter()
        .filter(|service| {
            let meta = &service.metadata;
            let own = meta.namespace.as_deref() == Some(namespace);
            let api_server =
                meta.namespace.as_deref() == Some("default") && meta.name.as_deref() == Some("kubernetes");
            api_server || own && links
        })
        .collect();
    // A Service named `kubernetes` of the pod's own namespace does not hide the API server's.
    out.sort_by_key(|service| service.metadata.namespace.as_deref() != Some("default"));
    out
}

/// Variables in the order in which they were first set.
#[derive(Default)]
struct Variables {
    list: Vec<(String, String)>,
    /// Each name's index in `list`.
    indexes: HashMap<String, usize>,
    /// Total bytes set, including overwritten values.
    bytes: usize,
}

impl Variables {
    fn set(&mut self, name: String, value: String) -> Result<(), EnvError> {
        self.bytes += VARIABLE_BYTES + name.len() + value.len();
        if self.bytes > BYTES_MAX {
            return Err(EnvError::TooLarge);
        }
        match self.indexes.get(&name) {
            Some(at) => self.list[*at].1 = value,
            None => self.set_if_absent(name, value),
        }
        Ok(())
    }

    fn set_if_absent(&mut self, name: String, value: String) {
        if let Entry::Vacant(entry) = self.indexes.entry(name.clone()) {
            entry.insert(self.list.len());
            self.list.push((name, value));
        }
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.indexes.get(name).map(|at| self.list[*at].1.as_str())
    }
}

fn add_from(out: &mut Variables, from: &EnvFromSource, sources: &Sources) -> Result<(), EnvError> {
    let prefix = from.prefix.as_deref().unwrap_or_default();
    if let Some(reference) = &from.config_map_ref {
        match sources.config_map(&reference.name) {
            Some(map) => {
                for (key, value) in map.data.iter().flatten() {
                    out.set(format!("{prefix}{key}"), value.clone())?;
                }
            }
            None if reference.optional == Some(true) => {}
            None => return Err(missing("configmap", &reference.name)),
        }
    }
    if let Some(reference) = &from.secret_ref {
        match sources.secret(&reference.name) {
            Some(secret) => {
                for (key, value) in secret.data.iter().flatten() {
                    out.set(format!("{prefix}{key}"), text(&reference.name, key, &value.0)?)?;
                }
            }
            None if reference.optional == Some(true) => {}
            None => return Err(missing("secret", &reference.name)),
        }
    }
    Ok(())
}

fn value_of<'s>(
    var: &EnvVar,
    known: &Variables,
    service_var: impl Fn(&str) -> Option<&'s str>,
    input: EnvInput<'_>,
) -> Result<Option<String>, EnvError> {
    match &var.value_from {
        Some(from) if var.value.as_deref().unwrap_or_default().is_empty() => value_from(var, from, input),
        _ => {
            let value = var.value.as_deref().unwrap_or_default();
            let find = |name: &str| known.get(name).or_else(|| service_var(name));
            expand(value, find, BYTES_MAX).map(Some).ok_or(EnvError::TooLarge)
        }
    }
}

fn value_from(var: &EnvVar, from: &EnvVarSource, input: EnvInput<'_>) -> Result<Option<String>, EnvError> {
    if let Some(selector) = &from.field_ref {
        let value = field::resolve_field_ref(&selector.field_path, input.pod, input.node, input.addresses)?;
        return Ok(Some(value));
    }
    if let Some(selector) = &from.resource_field_ref {
        let value =
            field::resolve_resource_field_ref(selector, input.pod, Some(input.container), input.node)?;
        return Ok(Some(value));
    }
    let namespace = input.pod.metadata.namespace.as_deref().unwrap_or_default();
    if let Some(selector) = &from.config_map_key_ref {
        let optional = selector.optional == Some(true);
        let map = input.sources.config_map(&selector.name);
        let Some(map) = map else {
            return optional_or(optional, missing("configmap", &selector.name));
        };
        return match config_map_text(map, &selector.key) {
            Some(value) => Ok(Some(value)),
            None => optional_or(optional, no_key("ConfigMap", namespace, &selector.name, &selector.key)),
        };
    }
    if let Some(selector) = &from.secret_key_ref {
        let optional = selector.optional == Some(true);
        let secret = input.sources.secret(&selector.name);
        let Some(secret) = secret else {
            return optional_or(optional, missing("secret", &selector.name));
        };
        return match secret_bytes(secret, &selector.key) {
            Some(value) => text(&selector.name, &selector.key, value).map(Some),
            None => optional_or(optional, no_key("Secret", namespace, &selector.name, &selector.key)),
        };
    }
    if let Some(selector) = &from.file_key_ref {
        let entry = (selector.volume_name.clone(), selector.path.clone());
        let file = input.sources.env_files.get(&entry).ok_or(EnvError::File)?;
        let value = file.value(&selector.key).map_err(|_| EnvError::File)?;
        let key = selector.key.clone();
        let path = selector.path.clone();
        return match value.filter(|value| !value.is_empty()) {
            Some(value) => Ok(Some(value.to_owned())),
            None => optional_or(selector.optional == Some(true), EnvError::FileKey { key, path }),
        };
    }
    Err(EnvError::Source(var.name.clone()))
}

fn optional_or(optional: bool, error: EnvError) -> Result<Option<String>, EnvError> {
    if optional { Ok(None) } else { Err(error) }
}

fn config_map_text(map: &ConfigMap, key: &str) -> Option<String> {
    map.data.as_ref()?.get(key).cloned()
}

fn secret_bytes<'a>(secret: &'a Secret, key: &str) -> Option<&'a [u8]> {
    Some(secret.data.as_ref()?.get(key)?.0.as_slice())
}

fn text(name: &str, key: &str, bytes: &[u8]) -> Result<String, EnvError> {
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(text.to_owned()),
        Err(_) => Err(EnvError::NotUtf8 { name: name.to_owned(), key: key.to_owned() }),
    }
}

fn missing(kind: &'static str, name: &str) -> EnvError {
    EnvError::Missing { kind, name: name.to_owned() }
}

fn no_key(kind: &'static str, namespace: &str, name: &str, key: &str) -> EnvError {
    EnvError::Key { kind, namespace: namespace.to_owned(), name: name.to_owned(), key: key.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::plan::env_file::EnvFile;

    fn sources() -> Sources {
        let map: ConfigMap =
            serde_json::from_value(json!({"data": {"color": "blue", "A": "from-map"}})).unwrap();
        let secret: Secret =
            serde_json::from_value(json!({"data": {"pw": "czNjcmV0", "bin": "/w=="}})).unwrap();
        let mut sources = Sources::default();
        sources.config_maps.insert("cm".into(), Some(Arc::new(map)));
        sources.secrets.insert("s".into(), Some(Arc::new(secret)));
        sources.env_files.insert(("v".into(), "f".into()), EnvFile::parse("K='from-file'\n"));
        sources
    }

    fn run(container: serde_json::Value) -> Result<Vec<(String, String)>, EnvError> {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns"}, "spec": {"containers": [container]}
        }))
        .unwrap();
        let service: Service = serde_json::from_value(json!({
            "metadata": {"name": "kubernetes", "namespace": "default"},
            "spec": {"clusterIP": "10.0.0.1", "ports": [{"name": "https", "port": 443}]}
        }))
        .unwrap();
        let sources = sources();
        let all = environment(EnvInput {
            pod: &pod,
            container: &pod.spec.as_ref().unwrap().containers[0],
            node: &NodeFacts { name: "n1".into(), ..Default::default() },
            addresses: Addresses::default(),
            hostname: "p",
            sources: &sources,
            services: &crate::plan::service_env::variables([&service]),
        })?;
        Ok(all.into_iter().filter(|(name, _)| !name.starts_with("KUBERNETES_PORT")).collect())
    }

    #[test]
    fn order_overrides_and_expansion() {
        let all = run(json!({"name": "c",
        "envFrom": [{"prefix": "P_", "configMapRef": {"name": "cm"}}, {"configMapRef": {"name": "cm"}},
                    {"secretRef": {"name": "gone", "optional": true}}],
        "env": [
            {"name": "A", "value": "own"},
            {"name": "B", "value": "$(A)/$(color)/$(KUBERNETES_SERVICE_HOST)/$(NOPE)"},
            {"name": "PW", "valueFrom": {"secretKeyRef": {"name": "s", "key": "pw"}}},
            {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
            {"name": "FILE", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "f", "key": "K"}}},
            {"name": "NONE", "valueFrom": {"configMapKeyRef": {"name": "cm", "key": "x", "optional": true}}},
        ]}))
        .unwrap();
        let text: Vec<_> = all.iter().map(|(k, v)| format!("{k}={v}")).collect();
        assert_eq!(
            text,
            [
                "P_A=from-map",
                "P_color=blue",
                "A=own",
                "color=blue",
                "B=own/blue/10.0.0.1/$(NOPE)",
                "PW=s3cret",
                "NODE=n1",
                "FILE=from-file",
                "KUBERNETES_SERVICE_HOST=10.0.0.1",
                "KUBERNETES_SERVICE_PORT=443",
                "KUBERNETES_SERVICE_PORT_HTTPS=443",
                "HOSTNAME=p",
            ]
        );
    }

    #[test]
    fn errors_identify_missing_reference() {
        for (from, message) in [
            (json!({"configMapKeyRef": {"name": "gone", "key": "k"}}), "configmap \"gone\" not found"),
            (
                json!({"configMapKeyRef": {"name": "cm", "key": "k"}}),
                "couldn't find key k in ConfigMap ns/cm",
            ),
            (json!({"secretKeyRef": {"name": "s", "key": "k"}}), "couldn't find key k in Secret ns/s"),
            (
                json!({"fileKeyRef": {"volumeName": "v", "path": "f", "key": "L"}}),
                "environment variable key \"L\" not found in file \"f\"",
            ),
            (json!({"fileKeyRef": {"volumeName": "v", "path": "g", "key": "K"}}), "couldn't parse env file"),
            (json!({"fieldRef": {"fieldPath": "status.phase"}}), "unsupported fieldPath: status.phase"),
        ] {
            let error = run(json!({"name": "c", "env": [{"name": "X", "valueFrom": from}]})).unwrap_err();
            assert_eq!(error.to_string(), message);
        }
        let binary = json!({"secretKeyRef": {"name": "s", "key": "bin"}});
        let error = run(json!({"name": "c", "env": [{"name": "X", "valueFrom": binary}]}));
        assert!(matches!(error, Err(EnvError::NotUtf8 { .. })));
    }

    // Threat model: Runaway guests
    #[test]
    fn rejects_oversized_environment() {
        let mut env = vec![json!({"name": "V0", "value": "0123456789"})];
        for n in 1..64 {
            env.push(json!({"name": format!("V{n}"), "value": format!("$(V{0})$(V{0})", n - 1)}));
        }
        assert_eq!(run(json!({"name": "c", "env": env})), Err(EnvError::TooLarge));
        let given = [("A".to_owned(), "a".repeat(PATH_BYTES_MAX))];
        let words = vec!["$(A)".to_owned(); 1 + BYTES_MAX / PATH_BYTES_MAX];
        assert_eq!(expand_all(&words, &given), Err(EnvError::TooLarge));
        assert_eq!(expand_all(&words[1..], &given).unwrap().len(), words.len() - 1);
        assert_eq!(expand_path("$(A)", &given).as_ref(), Ok(&given[0].1));
        assert_eq!(expand_path("/$(A)", &given), Err(EnvError::PathTooLong));
        assert_eq!(expand_path("$(UNSET)", &given), Err(EnvError::PathVariable("UNSET".to_owned())));
    }

    #[test]
    fn service_links_are_optional_except_api_server() {
        let service = |namespace: &str, name: &str| -> Service {
            serde_json::from_value(json!({"metadata": {"name": name, "namespace": namespace}})).unwrap()
        };
        let all = [service("ns", "web"), service("default", "kubernetes"), service("other", "x")];
        let names = |links| -> Vec<String> {
            visible_services(&all, "ns", links).iter().map(|s| s.metadata.name.clone().unwrap()).collect()
        };
        assert_eq!(names(true), ["kubernetes", "web"]);
        assert_eq!(names(false), ["kubernetes"]);
    }
}
