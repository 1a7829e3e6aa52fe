//! The names by which other components refer to the built-in gateway.

pub mod nodes;

/// The group of the Gateway API.
pub const GROUP: &str = "gateway.networking.k8s.io";
/// The namespace of the objects shared between controllers and gateways.
pub const NAMESPACE: &str = "coracle-gateway";
/// `spec.controller` of our IngressClasses, and `spec.controllerName` of our GatewayClasses.
pub const CONTROLLER: &str = "coracle.dev/gateway";
/// Name of the IngressClass and the GatewayClass that come with the gateway.
pub const CLASS: &str = "coracle";
/// The `Server` header of a gateway's own responses, which distinguishes them from an application's.
pub const SERVER: &str = "coracle-gateway";
/// The ports at which Ingresses are served: without TLS, and with it.
pub const INGRESS_PORTS: [u16; 2] = [80, 443];
/// On a Node: its gateway does not cause the Gateway API to be installed, or our IngressClass to be the default.
pub const SKIP_DEFAULTS: &str = "gateway.coracle.dev/skip-defaults";
/// On an IngressClass: its own controller is simulated, so gateways serve the class.
pub const SIMULATED: &str = "gateway.coracle.dev/simulated-controller";
/// The value of [`SIMULATED`] if that controller would also serve Ingresses without a class.
pub const WATCH_WITHOUT_CLASS: &str = "watch-ingress-without-class";
/// On an IngressClass of ours: the host at which servers serve the API and the console. No route may have it.
pub const API_HOST: &str = "gateway.coracle.dev/api-host";
/// On the IngressClass [`CLASS`]: the domain of applications' default hosts.
pub const APPS_DOMAIN: &str = "apps.coracle.dev/domain";
/// On the IngressClass [`CLASS`]: if `true`, applications use ACME by default, and redirect HTTP to HTTPS.
pub const APPS_HTTPS: &str = "apps.coracle.dev/https";
/// On an Ingress or a Gateway: `acme` or `cluster`.
pub const ISSUER: &str = "gateway.coracle.dev/issuer";
/// On a Secret: the SHA-256 digest of the certificate that Coracle put there. If the certificate is replaced, Coracle
/// stops managing the Secret.
pub const ISSUED_DIGEST: &str = "gateway.coracle.dev/certificate-sha256";

/// The `involvedObject.fieldPath` of events about the `tls` entry of an Ingress that names this Secret.
#[must_use]
pub fn tls_field_path(secret_name: &str) -> String {
    format!("spec.tls{{{secret_name}}}")
}
