//! The statuses of the Gateway API's objects. One is written only where it differs from what the object has; the
//! times of unchanged conditions, and all that other controllers have written, stay as they are.

mod gateways;
mod patch;

use coracle_objects::action::ResourceType;
use serde_json::{Value, json};

pub use self::patch::{StatusPatch, plan};
use super::conditions::{true_because, true_unless};
use super::objects::{BackendTlsPolicy, GatewayClass};
use super::parents::class_rejection;
use super::routes::Attachment;
use super::translation::Translation;
use coracle_objects::gateway::CONTROLLER;
use coracle_objects::gateway::GROUP;
use coracle_objects::gateway::nodes::GatewayNode;

/// Our GatewayClasses' `supportedFeatures`: the conformance suite's names, in alphabetical order.
const FEATURES: &str = "BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule Gateway \
    GatewayAddressEmpty GatewayBackendClientCertificate GatewayFrontendClientCertificateValidation \
    GatewayFrontendClientCertificateValidationInsecureFallback GatewayHTTPListenerIsolation \
    GatewayHTTPSListenerDetectMisdirectedRequests GatewayPort8080 GatewayStaticAddresses HTTPRoute \
    HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode HTTPRoute308RedirectStatusCode \
    HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket HTTPRouteBackendRequestHeaderModification \
    HTTPRouteBackendTimeout HTTPRouteCORS HTTPRouteDestinationPortMatching HTTPRouteHostRewrite \
    HTTPRouteMethodMatching HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect \
    HTTPRoutePathRewrite HTTPRoutePortRedirect HTTPRouteQueryParamMatching HTTPRouteRequestMirror \
    HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror HTTPRouteRequestTimeout \
    HTTPRouteResponseHeaderModification HTTPRouteSchemeRedirect ListenerSet ReferenceGrant TLSRoute \
    TLSRouteModeMixed TLSRouteModeTerminate";

/// Entries that a route's `status.parents` may have; further ones of ours are left out.
const PARENTS_MAX: usize = 32;
/// The same for a policy's `status.ancestors`.
const ANCESTORS_MAX: usize = 16;

/// The status patch for a GatewayClass, if it is ours and needs one.
#[must_use]
pub fn class_patch(class: &GatewayClass) -> Option<StatusPatch> {
    let features: Vec<_> = FEATURES.split(' ').map(|name| json!({ "name": name })).collect();
    let status = json!({ "conditions": [true_unless("Accepted", class_rejection(class).as_ref())], "supportedFeatures": features });
    StatusPatch::for_whole_status(ResourceType::of::<GatewayClass>(), class, status)
        .filter(|_| class.is_ours())
}

/// The status patches needed for Gateways, ListenerSets, routes and policies.
#[must_use]
pub fn object_patches(translation: &Translation<'_>, nodes: &[GatewayNode]) -> Vec<StatusPatch> {
    let parents =
        (0..translation.parents.len()).map(|index| gateways::parent_patch(translation, index, nodes));
    let routes = translation.routes.iter().map(|route| {
        let entries = route.attachments.iter().map(parent_entry).collect();
        StatusPatch::for_shared_list(route.resource.clone(), route.object, ("parents", PARENTS_MAX), entries)
    });
    let policies = translation.policies.all.iter().map(|policy| {
        let entries = policy.ancestors.iter().map(|((namespace, name), ancestor)| {
            json!({
                "ancestorRef": { "group": GROUP, "kind": "Gateway", "namespace": namespace, "name": name },
                "controllerName": CONTROLLER,
                "conditions": [
                    true_unless("Accepted", ancestor.rejection.as_ref()),
                    true_unless("ResolvedRefs", ancestor.unresolved.as_ref()),
                ],
            })
        });
        let list = ("ancestors", ANCESTORS_MAX);
        StatusPatch::for_shared_list(
            ResourceType::of::<BackendTlsPolicy>(),
            policy.object,
            list,
            entries.collect(),
        )
    });
    parents.chain(routes).chain(policies).flatten().collect()
}

fn parent_entry(attachment: &Attachment<'_>) -> Value {
    let Attachment { reference, listeners, rules } = attachment;
    let mut conditions = vec![
        true_unless("Accepted", listeners.as_ref().err()),
        true_unless("ResolvedRefs", rules.unresolved.as_ref()),
    ];
    let dropped = rules.dropped.as_ref().filter(|_| listeners.is_ok());
    conditions.extend(dropped.map(|fault| true_because("PartiallyInvalid", fault)));
    json!({ "parentRef": reference, "controllerName": CONTROLLER, "conditions": conditions })
}
