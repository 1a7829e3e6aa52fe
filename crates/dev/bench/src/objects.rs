//! The Kubernetes objects that the benchmarks create.

use serde_json::{Value, json};

use crate::client::Format;

pub const HELLO: &str = "coracle.local/samples/hello:latest";
const CONFIG_MAP_BYTES: usize = 600;

/// Adds the type and name to the other fields of an object.
pub fn object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = api_version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    fields
}

pub fn namespace(name: &str) -> Value {
    object("v1", "Namespace", name, json!({}))
}

pub fn pod(name: &str, app: &str, image: &str) -> Value {
    object("v1", "Pod", name, pod_template(app, image))
}

pub fn pod_template(app: &str, image: &str) -> Value {
    let container = json!({"name": "app", "image": image, "resources": {"requests": {"memory": "1Mi"}}});
    json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [container]}})
}

/// A Deployment of the `hello` sample, its Service, and an Ingress for the host `name`.
pub fn application(name: &str, replicas: usize) -> [Value; 3] {
    let mut template = pod_template(name, HELLO);
    template["spec"]["containers"][0]["readinessProbe"] = json!({"tcpSocket": {"port": 8080}});
    template["spec"]["enableServiceLinks"] = false.into();
    let deployment =
        json!({"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template});
    let service = json!({"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8080}]});
    let backend = json!({"service": {"name": name, "port": {"number": 80}}});
    let rule =
        json!({"host": name, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    [
        object("apps/v1", "Deployment", name, json!({"spec": deployment})),
        object("v1", "Service", name, json!({"spec": service})),
        object("networking.k8s.io/v1", "Ingress", name, json!({"spec": {"rules": [rule]}})),
    ]
}

/// An [`application`] without pods that scales on demand.
pub fn idle_application(name: &str, idle_time: &str) -> [Value; 3] {
    let mut objects = application(name, 0);
    objects[0]["metadata"]["annotations"] =
        json!({"scale.coracle.dev/idle-time": idle_time, "scale.coracle.dev/activation-timeout": "2m"});
    objects
}

/// Encodes a ConfigMap whose only value repeats `letter`.
pub fn encoded_config_map(format: Format, name: &str, letter: &str) -> Vec<u8> {
    let value = letter.repeat(CONFIG_MAP_BYTES);
    if format == Format::Protobuf {
        return protobuf("ConfigMap", name, &entry("value", value.as_bytes()));
    }
    let fields = json!({"metadata": {"labels": {"app": "bench"}}, "data": {"value": value}});
    object("v1", "ConfigMap", name, fields).to_string().into_bytes()
}

/// Encodes a [`pod`] that no scheduler is responsible for.
pub fn encoded_pod(format: Format, name: &str) -> Vec<u8> {
    if format == Format::Protobuf {
        let resources = field(2, &entry("memory", &field(1, b"1Mi")));
        let container = [field(1, b"app"), field(2, HELLO.as_bytes()), field(8, &resources)].concat();
        return protobuf("Pod", name, &[field(2, &container), field(19, b"none")].concat());
    }
    let mut pod = pod(name, "bench", HELLO);
    pod["spec"]["schedulerName"] = "none".into();
    pod.to_string().into_bytes()
}

/// Encodes a core object in Kubernetes' envelope. `content` is its second field: a spec, or an entry of `data`.
/// The field numbers are those in the `generated.proto` files of `k8s.io/api` and `k8s.io/apimachinery`.
fn protobuf(kind: &str, name: &str, content: &[u8]) -> Vec<u8> {
    let type_meta = [field(1, b"v1"), field(2, kind.as_bytes())].concat();
    let metadata = [field(1, name.as_bytes()), field(11, &entry("app", b"bench"))].concat();
    let object = [field(1, &metadata), field(2, content)].concat();
    [b"k8s\0".to_vec(), field(1, &type_meta), field(2, &object)].concat()
}

/// Encodes an entry of a protobuf map.
fn entry(key: &str, value: &[u8]) -> Vec<u8> {
    [field(1, key.as_bytes()), field(2, value)].concat()
}

/// Encodes a length-delimited protobuf field.
fn field(number: u32, value: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(number, &value.to_vec(), &mut encoded);
    encoded
}
