//! The objects of the Gateway API, as far as the translation reads them. The API server has applied the defaults
//! and the rules of their definitions. Unknown fields are skipped, so that newer definitions do no harm.

use std::ops::Deref;
use std::sync::Arc;

use coracle_host_ownership::owners::HostOwners;
use coracle_objects::gateway::{CONTROLLER, GROUP};
use coracle_objects::object::name;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, Time};
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// All objects of the group, of whichever controller.
#[derive(Debug, Clone, Default)]
#[expect(missing_docs, reason = "each is named after its kind")]
pub struct Objects {
    pub classes: Vec<Arc<GatewayClass>>,
    pub gateways: Vec<Arc<Gateway>>,
    pub listener_sets: Vec<Arc<ListenerSet>>,
    pub http_routes: Vec<Arc<HttpRoute>>,
    pub grpc_routes: Vec<Arc<GrpcRoute>>,
    pub tls_routes: Vec<Arc<TlsRoute>>,
    pub grants: Vec<Arc<ReferenceGrant>>,
    pub policies: Vec<Arc<BackendTlsPolicy>>,
    /// Who may serve which hosts, which also depends on Ingresses.
    pub owners: HostOwners,
}

impl Objects {
    /// The Gateways that Coracle serves, each with its class.
    pub fn our_gateways(&self) -> impl Iterator<Item = (&Gateway, &GatewayClass)> {
        self.gateways.iter().filter_map(|gateway| {
            let class = self.classes.iter().find(|class| class.name() == gateway.spec.gateway_class_name)?;
            class.is_ours().then_some((&**gateway, &**class))
        })
    }
}

/// What objects of all kinds have.
#[derive(Debug, Clone, Deserialize)]
pub struct Object<S> {
    /// Its metadata.
    pub metadata: ObjectMeta,
    #[serde(default)]
    pub(crate) spec: S,
    /// Not typed, since parts of it belong to other controllers and are written back as they are.
    #[serde(default)]
    pub(crate) status: Value,
}

impl Gateway {
    /// The Secrets of this Gateway's own namespace that its listeners name, each with that listener's host name.
    pub fn own_tls_secrets(&self) -> impl Iterator<Item = (String, Vec<String>)> {
        let terminating = self.spec.listeners.iter().filter(|listener| listener.tls.mode == "Terminate");
        terminating.filter_map(|listener| {
            let mut references = listener.tls.certificate_refs.iter();
            let own = references.find(|reference| {
                reference.is("", "Secret") && reference.namespace_or(self.namespace()) == self.namespace()
            })?;
            Some((own.name.clone(), listener.hostname.iter().cloned().collect()))
        })
    }
}

impl<S> Object<S> {
    pub(crate) fn name(&self) -> &str {
        name(&self.metadata)
    }

    pub(crate) fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// Of two objects that conflict, the one with the lesser value wins.
    pub(crate) fn conflict_rank(&self) -> (Option<&Time>, &str, &str) {
        (self.metadata.creation_timestamp.as_ref(), self.namespace(), self.name())
    }
}

/// Declares the type that informers of a kind hold.
macro_rules! resource {
    ($type:ident($spec:ty), $kind:literal, $plural:literal, $version:literal, $scope:ty) => {
        #[doc = concat!("An object of the kind ", $kind, ".")]
        #[derive(Debug, Clone, Deserialize)]
        #[serde(transparent)]
        pub struct $type(Object<$spec>);

        coracle_json::impl_from_json!($type);

        impl Deref for $type {
            type Target = Object<$spec>;

            fn deref(&self) -> &Self::Target {
                &self.0
            }
        }

        impl k8s_openapi::Resource for $type {
            const API_VERSION: &'static str = concat!("gateway.networking.k8s.io/", $version);
            const GROUP: &'static str = GROUP;
            const KIND: &'static str = $kind;
            const VERSION: &'static str = $version;
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = $scope;
        }

        impl k8s_openapi::Metadata for $type {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.0.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.0.metadata
            }
        }
    };
}

resource!(GatewayClass(ClassSpec), "GatewayClass", "gatewayclasses", "v1", ClusterResourceScope);
resource!(Gateway(GatewaySpec), "Gateway", "gateways", "v1", NamespaceResourceScope);
resource!(ListenerSet(ListenerSetSpec), "ListenerSet", "listenersets", "v1", NamespaceResourceScope);
resource!(HttpRoute(RouteSpec), "HTTPRoute", "httproutes", "v1", NamespaceResourceScope);
resource!(GrpcRoute(RouteSpec), "GRPCRoute", "grpcroutes", "v1", NamespaceResourceScope);
resource!(TlsRoute(RouteSpec), "TLSRoute", "tlsroutes", "v1", NamespaceResourceScope);
// The one version that older definitions serve as well.
resource!(ReferenceGrant(GrantSpec), "ReferenceGrant", "referencegrants", "v1beta1", NamespaceResourceScope);
resource!(
    BackendTlsPolicy(PolicySpec),
    "BackendTLSPolicy",
    "backendtlspolicies",
    "v1",
    NamespaceResourceScope
);

impl GatewayClass {
    /// Whether it names Coracle's controller.
    #[must_use]
    pub fn is_ours(&self) -> bool {
        self.spec.controller_name == CONTROLLER
    }
}

/// Declares parts of objects, whose fields have the API's names and may all be absent.
macro_rules! parts {
    ($($visibility:vis struct $name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty),* $(,)? })*) => {$(
        #[doc = concat!("The API's fields for a ", stringify!($name), ".")]
        #[derive(Debug, Clone, Default, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        $visibility struct $name { $($(#[$attribute])* pub(crate) $field: $type),* }
    )*};
}

parts! {
    pub struct ClassSpec { controller_name: String, parameters_ref: Option<ObjectRef> }

    pub struct GatewaySpec {
        gateway_class_name: String,
        listeners: Vec<ListenerSpec>,
        addresses: Vec<Address>,
        allowed_listeners: Allowed,
        infrastructure: Infrastructure,
        tls: GatewayTls,
    }
    pub(crate) struct Address { r#type: String, value: Option<String> }
    pub(crate) struct Infrastructure { parameters_ref: Option<ObjectRef> }
    pub(crate) struct GatewayTls { backend: ClientCertificate, frontend: FrontendTls }
    pub(crate) struct ClientCertificate { client_certificate_ref: Option<ObjectRef> }
    pub(crate) struct FrontendTls { default: FrontendSettings, per_port: Vec<PortSettings> }
    pub(crate) struct PortSettings { port: u16, tls: FrontendSettings }
    pub(crate) struct FrontendSettings { validation: Option<ClientValidation> }
    pub(crate) struct ClientValidation { ca_certificate_refs: Vec<ObjectRef>, mode: String }

    pub struct ListenerSetSpec { parent_ref: ObjectRef, listeners: Vec<ListenerSpec> }
    pub(crate) struct ListenerSpec {
        name: String,
        port: u16,
        protocol: String,
        hostname: Option<String>,
        tls: ListenerTls,
        allowed_routes: Allowed,
    }
    pub(crate) struct ListenerTls { mode: String, certificate_refs: Vec<ObjectRef> }
    pub(crate) struct Allowed { kinds: Vec<ObjectRef>, namespaces: Namespaces }
    pub(crate) struct Namespaces { from: String, selector: Option<LabelSelector> }

    pub struct RouteSpec { parent_refs: Vec<ObjectRef>, hostnames: Vec<String>, rules: Vec<RuleSpec> }
    pub(crate) struct RuleSpec {
        matches: Vec<MatchSpec>,
        filters: Vec<FilterSpec>,
        backend_refs: Vec<BackendRef>,
        timeouts: TimeoutsSpec,
    }
    pub(crate) struct BackendRef {
        #[serde(flatten)]
        target: ObjectRef,
        weight: u32,
        filters: Vec<FilterSpec>,
    }
    pub(crate) struct TimeoutsSpec { request: Option<String>, backend_request: Option<String> }
    pub(crate) struct MatchSpec {
        path: Option<Comparison>,
        method: Option<MethodSpec>,
        headers: Vec<Comparison>,
        query_params: Vec<Comparison>,
    }
    pub(crate) struct Comparison { r#type: String, name: String, value: String }
    pub(crate) struct GrpcMethod { r#type: String, service: String, method: String }

    pub(crate) struct FilterSpec {
        r#type: String,
        request_header_modifier: Option<HeaderModifier>,
        response_header_modifier: Option<HeaderModifier>,
        request_mirror: Option<MirrorSpec>,
        request_redirect: Option<UrlParts>,
        url_rewrite: Option<UrlParts>,
        cors: Option<CorsSpec>,
    }
    pub(crate) struct HeaderModifier { set: Vec<Header>, add: Vec<Header>, remove: Vec<String> }
    pub(crate) struct Header { name: String, value: String }
    pub(crate) struct MirrorSpec { backend_ref: ObjectRef, percent: Option<u32>, fraction: Option<Fraction> }
    pub(crate) struct Fraction { numerator: u32, denominator: u32 }
    pub(crate) struct UrlParts {
        scheme: Option<String>,
        hostname: Option<String>,
        port: Option<u16>,
        path: PathModifier,
        status_code: u16,
    }
    pub(crate) struct PathModifier { replace_full_path: Option<String>, replace_prefix_match: Option<String> }
    pub(crate) struct CorsSpec {
        allow_origins: Vec<String>,
        allow_methods: Vec<String>,
        allow_headers: Vec<String>,
        expose_headers: Vec<String>,
        allow_credentials: bool,
        max_age: u32,
    }

    pub struct GrantSpec { from: Vec<ObjectRef>, to: Vec<ObjectRef> }

    pub struct PolicySpec { target_refs: Vec<ObjectRef>, validation: ServerValidation }
    pub(crate) struct ServerValidation {
        hostname: String,
        subject_alt_names: Vec<SubjectAltName>,
        ca_certificate_refs: Vec<ObjectRef>,
        #[serde(rename = "wellKnownCACertificates")]
        well_known_ca_certificates: Option<String>,
    }
    pub(crate) struct SubjectAltName { hostname: Option<String>, uri: Option<String> }
}

/// `method` of a match, which HTTPRoute and GRPCRoute give different forms.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged)]
pub(crate) enum MethodSpec {
    Http(String),
    Grpc(GrpcMethod),
}

/// A reference of any of the API's forms; each has some of these fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ObjectRef {
    pub(crate) group: String,
    pub(crate) kind: String,
    pub(crate) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) section_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) port: Option<u16>,
}

impl ObjectRef {
    pub(crate) fn is(&self, group: &str, kind: &str) -> bool {
        self.group == group && self.kind == kind
    }

    /// The namespace that it points into, when it is part of an object in `local`.
    pub(crate) fn namespace_or<'a>(&'a self, local: &'a str) -> &'a str {
        self.namespace.as_deref().unwrap_or(local)
    }
}
