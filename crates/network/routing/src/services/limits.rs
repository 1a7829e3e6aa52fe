//! Limits on what is routed for one Service. Every node holds the product of its ports and its endpoints, and
//! that of its ports and its addresses. What exceeds a limit is ignored, and the Service gets an event.

use k8s_openapi::api::core::v1::ServiceSpec;

/// Maximum ports.
pub const PORTS_MAX: usize = 1000;
/// Maximum `externalIPs`.
pub const EXTERNAL_IPS_MAX: usize = 64;
/// Maximum `loadBalancerSourceRanges`. Clients in further ranges are rejected.
pub const SOURCE_RANGES_MAX: usize = 1000;
/// Maximum endpoints of all ports together.
const ENDPOINTS_MAX: usize = 50_000;

/// How many endpoints each port of a Service can have.
#[must_use]
pub fn endpoints_per_port(spec: &ServiceSpec) -> usize {
    ENDPOINTS_MAX / spec.ports.as_ref().map_or(0, Vec::len).clamp(1, PORTS_MAX)
}

/// Describes the first limit that a Service with this many endpoints exceeds.
#[must_use]
pub fn exceeded(spec: &ServiceSpec, endpoints: usize) -> Option<String> {
    let limits = [
        ("ports", spec.ports.as_ref().map_or(0, Vec::len), PORTS_MAX),
        ("external IPs", spec.external_ips.as_ref().map_or(0, Vec::len), EXTERNAL_IPS_MAX),
        ("source ranges", spec.load_balancer_source_ranges.as_ref().map_or(0, Vec::len), SOURCE_RANGES_MAX),
        ("endpoints", endpoints, endpoints_per_port(spec)),
    ];
    let (what, count, limit) = limits.into_iter().find(|(_, count, limit)| count > limit)?;
    Some(format!("only {limit} of the Service's {count} {what} are used"))
}
