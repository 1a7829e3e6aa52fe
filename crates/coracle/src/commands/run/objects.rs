//! The Deployment, the Service and the Ingress of an application.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cli::{Issuer, RunArgs};

/// The label set on all of an application's objects and pods.
pub(super) const NAME_LABEL: &str = "app.kubernetes.io/name";
/// The label and value that mark objects as created by `coracle run`.
pub(super) const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "coracle-run");
/// Maximum length of a Service name.
const NAME_BYTES_MAX: usize = 63;

/// The application described by the command line, with defaults applied.
pub(super) struct Application<'a> {
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) hosts: Vec<String>,
    arguments: &'a RunArgs,
}

impl<'a> Application<'a> {
    pub(super) fn new(arguments: &'a RunArgs, default_namespace: &str) -> Result<Self> {
        let name = arguments.name.clone().unwrap_or_else(|| default_name(&arguments.source));
        let namespace = arguments.namespace.as_deref().unwrap_or(default_namespace).to_owned();
        let is_label = |text: &str| !text.is_empty() && text == dns_label(text);
        ensure!(
            is_label(&name),
            "invalid application name {name:?}: expected lowercase letters, digits and dashes\n\
             hint: set a name with --name"
        );
        ensure!(
            is_label(&namespace),
            "invalid namespace {namespace:?}: expected lowercase letters, digits and dashes"
        );
        let hosts = if arguments.hosts.is_empty() {
            vec![format!("{name}.localhost")]
        } else {
            arguments.hosts.clone()
        };
        Ok(Self { name, namespace, hosts, arguments })
    }

    pub(super) fn objects(&self, image: &str) -> [Value; 3] {
        [self.deployment(image), self.service(), self.ingress()]
    }

    /// The name of the TLS Secret, if a certificate was requested.
    pub(super) fn secret_name(&self) -> Option<String> {
        self.arguments.issuer.map(|_| format!("{}-tls", self.name))
    }

    fn deployment(&self, image: &str) -> Value {
        let RunArgs { port, env, replicas, scale_to_zero, arguments, .. } = self.arguments;
        let mut container = json!({
            "name": self.name,
            "image": image,
            "ports": [{"name": "http", "containerPort": port}],
            "readinessProbe": {"tcpSocket": {"port": "http"}},
        });
        if !env.is_empty() {
            container["env"] =
                env.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
        }
        if !arguments.is_empty() {
            container["args"] = json!(arguments);
        }
        let labels = json!({NAME_LABEL: self.name});
        // With hundreds of Services, the service link variables are too large for many programs.
        let spec = json!({"containers": [container], "enableServiceLinks": false});
        let template = json!({"metadata": {"labels": labels}, "spec": spec});
        let mut deployment = self.object(
            "apps/v1",
            "Deployment",
            json!({"selector": {"matchLabels": labels}, "template": template}),
        );
        if let Some(replicas) = replicas {
            deployment["spec"]["replicas"] = json!(replicas);
        }
        if let Some(idle) = scale_to_zero.and_then(|idle| jiff::SignedDuration::try_from(idle).ok()) {
            let idle = format!("{idle:#}").replace(' ', "");
            deployment["metadata"]["annotations"] =
                json!({coracle_plan::controllers::scaletozero::IDLE_TIME: idle});
        }
        deployment
    }

    fn service(&self) -> Value {
        let ports = json!([{"name": "http", "port": 80, "targetPort": "http"}]);
        self.object("v1", "Service", json!({"selector": {NAME_LABEL: self.name}, "ports": ports}))
    }

    fn ingress(&self) -> Value {
        let backend = json!({"service": {"name": self.name, "port": {"name": "http"}}});
        let rule = |host| json!({"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
        let spec = json!({"ingressClassName": coracle_plan::gateway::CLASS, "rules": self.hosts.iter().map(rule).collect::<Value>()});
        let mut ingress = self.object("networking.k8s.io/v1", "Ingress", spec);
        if let Some(issuer) = self.arguments.issuer {
            let issuer = if issuer == Issuer::Acme { "acme" } else { "cluster" };
            ingress["metadata"]["annotations"] = json!({coracle_plan::gateway::issuance::ISSUER: issuer});
            ingress["spec"]["tls"] = json!([{"hosts": self.hosts, "secretName": self.secret_name()}]);
        }
        ingress
    }

    fn object(&self, api_version: &str, kind: &str, spec: Value) -> Value {
        let labels = json!({NAME_LABEL: self.name, MANAGED_BY.0: MANAGED_BY.1});
        let metadata = json!({"name": self.name, "namespace": self.namespace, "labels": labels});
        json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec})
    }
}

/// The last part of a path or of an image's name, without its extension, tag or digest.
fn default_name(source: &str) -> String {
    let last = source.rsplit('/').next().unwrap_or_default();
    dns_label(last.split(['.', ':', '@']).next().unwrap_or_default())
}

fn dns_label(text: &str) -> String {
    let letter = |it: char| if it.is_ascii_alphanumeric() { it.to_ascii_lowercase() } else { '-' };
    text.chars().map(letter).take(NAME_BYTES_MAX).collect::<String>().trim_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::default_name;

    #[test]
    fn derives_name_from_file_or_image() {
        for (source, name) in [
            ("target/wasm32-wasip2/release/My_App.wasm", "my-app"),
            ("registry.example:5000/team/shop:v1.2", "shop"),
            ("shop@sha256:abc", "shop"),
        ] {
            assert_eq!(default_name(source), name);
        }
    }
}
