//! Resolves a Service to an endpoint and to the kubelet through which it is reached.

use std::net::IpAddr;
use std::sync::Arc;

use coracle_api::meta::{self, text};
use coracle_api::status::Status;
use coracle_pki::tls::Identity;
use serde_json::Value;

use super::kubelet;
use crate::resources::Lister;
use crate::storage::KeyScope;

/// The group of endpoint slices.
const SLICES: &str = "discovery.k8s.io";

/// Looks up Services, endpoints and nodes; cheap to clone.
#[derive(Clone)]
pub(crate) struct ServiceResolver {
    lister: Lister,
    /// The kubelet client; without it, pods are unreachable.
    kubelets: Option<kubelet::Kubelets>,
    /// The front-proxy client certificate, presented to extension servers.
    pub(super) front_proxy: Option<Arc<Identity>>,
}

/// A failure to resolve a Service.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServiceError {
    #[error("service {name:?} not found")]
    NotFound { name: String },
    #[error("no service port {port:?} found for service {name:?}")]
    NoPort { name: String, port: String },
    #[error("no endpoints available for service {name:?}")]
    NoEndpoints { name: String },
    /// Services, endpoints or nodes cannot be read.
    #[error(transparent)]
    Lookup(#[from] Status),
}

/// One backend of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// The address in the pods' network.
    pub(crate) address: IpAddr,
    /// The port there.
    pub(crate) port: u16,
    /// The Node of the pod; `None` for an address outside of the pods' network.
    pub(crate) node: Option<Value>,
}

impl ServiceResolver {
    /// Creates a resolver that reads through `lister`.
    pub(crate) fn new(
        lister: Lister,
        kubelets: Option<kubelet::Kubelets>,
        front_proxy: Option<Arc<Identity>>,
    ) -> Self {
        Self { lister, kubelets, front_proxy }
    }

    /// The kubelet client.
    ///
    /// # Errors
    /// [`kubelet::Error::NotConfigured`].
    pub(super) fn kubelets(&self) -> Result<&kubelet::Kubelets, kubelet::Error> {
        self.kubelets.as_ref().ok_or(kubelet::Error::NotConfigured)
    }

    /// Returns the kubelet client and the endpoint of a node's kubelet.
    ///
    /// # Errors
    /// If no client is configured or the node reports no address.
    pub(super) fn kubelet(
        &self,
        node: &Value,
    ) -> Result<(&kubelet::Kubelets, kubelet::Endpoint), kubelet::Error> {
        Ok((self.kubelets()?, kubelet::Endpoint::from_node(node)?))
    }

    async fn list(&self, group: &str, plural: &str, scope: KeyScope) -> Result<Vec<Value>, Status> {
        let objects = self.lister.list_scope(group, plural, &scope).await?;
        Ok(objects.iter().filter_map(|object| object.value()).collect())
    }

    async fn service(&self, namespace: &str, name: &str) -> Result<Value, ServiceError> {
        let services = self.list("", "services", KeyScope::Object(format!("{namespace}/{name}"))).await?;
        services.into_iter().next().ok_or_else(|| ServiceError::NotFound { name: name.to_owned() })
    }

    /// The host of an `ExternalName` Service; `None` for other types.
    ///
    /// # Errors
    /// When there is no such Service.
    pub(crate) async fn external_name(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<String>, ServiceError> {
        let service = self.service(namespace, name).await?;
        let external = service.pointer("/spec/externalName").and_then(Value::as_str);
        let is_external = service.pointer("/spec/type").is_some_and(|ty| ty == "ExternalName");
        Ok(external.filter(|_| is_external).map(str::to_owned))
    }

    /// Picks a random ready endpoint of a Service port, given by number or name (empty for an unnamed port).
    ///
    /// # Errors
    /// If the Service or port is missing, or no endpoint is ready.
    pub(crate) async fn endpoint(
        &self,
        namespace: &str,
        name: &str,
        port: &str,
    ) -> Result<Endpoint, ServiceError> {
        let service = self.service(namespace, name).await?;
        let service_port = port_of(&service, port)
            .ok_or_else(|| ServiceError::NoPort { name: name.to_owned(), port: port.to_owned() })?;
        let slices = self.list(SLICES, "endpointslices", KeyScope::Namespace(namespace.to_owned())).await?;
        let own = slices.iter().filter(|slice| {
            meta::labels(slice).and_then(|labels| labels.get("kubernetes.io/service-name"))
                == Some(&name.into())
        });
        let ready: Vec<(IpAddr, u16, String)> =
            own.flat_map(|slice| ready_endpoints(slice, text(service_port, "name"))).collect();
        if ready.is_empty() {
            return Err(ServiceError::NoEndpoints { name: name.to_owned() });
        }
        let (address, port, node) = ready[rand::random_range(0..ready.len())].clone();
        let nodes = match node.as_str() {
            "" => Vec::new(),
            _ => self.list("", "nodes", KeyScope::Object(node)).await?,
        };
        Ok(Endpoint { address, port, node: nodes.into_iter().next() })
    }
}

/// The port of a Service that has this name or number.
fn port_of<'s>(service: &'s Value, port: &str) -> Option<&'s Value> {
    let number = port.parse::<u16>().ok();
    let mut ports = service.pointer("/spec/ports")?.as_array()?.iter();
    ports.find(|one| {
        text(one, "name") == port || number.is_some_and(|number| one.get("port") == Some(&number.into()))
    })
}

/// Address, port and node of the ready endpoints of a slice that have a port of that name.
fn ready_endpoints(slice: &Value, port: &str) -> Vec<(IpAddr, u16, String)> {
    let list = |key: &str| slice.get(key).and_then(Value::as_array).into_iter().flatten();
    let number =
        list("ports").find(|one| text(one, "name") == port).and_then(|one| one.get("port")?.as_u64());
    let Some(number) = number.and_then(|number| u16::try_from(number).ok()) else { return Vec::new() };
    let ready = list("endpoints").filter(|one| one.pointer("/conditions/ready") != Some(&false.into()));
    let found = ready.filter_map(|one| {
        let address = one.pointer("/addresses/0")?.as_str()?.parse().ok()?;
        Some((address, number, text(one, "nodeName").to_owned()))
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_port_is_found_by_name_and_by_number() {
        let service = json!({"spec": {"ports": [{"name": "web", "port": 80}, {"name": "", "port": 81}]}});
        let found = |port: &str| port_of(&service, port).map(|one| one["port"].clone());
        assert_eq!(
            [found("web"), found("80"), found("")],
            [Some(json!(80)), Some(json!(80)), Some(json!(81))]
        );
        assert_eq!(found("82"), None);
    }

    #[test]
    fn only_ready_endpoints_serve() {
        let slice = json!({"ports": [{"name": "web", "port": 8080}], "endpoints": [
            {"addresses": ["10.128.0.2"], "nodeName": "a", "conditions": {"ready": true}},
            {"addresses": ["10.128.0.3"], "nodeName": "b", "conditions": {"ready": false}}]});
        assert_eq!(ready_endpoints(&slice, "web"), [("10.128.0.2".parse().unwrap(), 8080, "a".to_owned())]);
        assert!(ready_endpoints(&slice, "").is_empty());
    }
}
