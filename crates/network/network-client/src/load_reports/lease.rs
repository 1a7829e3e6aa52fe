//! The format of a load report, which is a Lease.

use std::collections::BTreeMap;
use std::time::Duration;

use coracle_objects::object;
use k8s_openapi::api::coordination::v1::Lease;

/// The namespace of load reports. It always exists and has no other Leases, so the right to write them gives no power
/// over leader elections or the heartbeats of nodes.
pub const REPORT_NAMESPACE: &str = "kube-public";
/// On a Lease that is a load report: the label whose value names the reporting component.
pub const REPORTER: &str = "scale.coracle.dev/reporter";
/// On such a Lease: the peak concurrency of active Services, and the current concurrency of their busy endpoints, such
/// as `10.244.0.5=3,shop/web=12,blog/web=1`.
pub const LOAD: &str = "scale.coracle.dev/load";
/// A report that is not renewed for this long has expired: its node is taken to be dead.
pub const REPORT_TTL: Duration = Duration::from_secs(30);
/// Services in one report, so that the longest names fit the 256 KiB of an object's annotations. More take further Leases.
const REPORT_SERVICES_MAX: usize = 1500;

/// Encodes the concurrency by `namespace/name` or address as values of [`LOAD`], one per Lease.
#[must_use]
pub(super) fn encode_load(load: &BTreeMap<String, u32>) -> Vec<String> {
    let entries: Vec<String> = load.iter().map(|(service, count)| format!("{service}={count}")).collect();
    entries.chunks(REPORT_SERVICES_MAX).map(|page| page.join(",")).collect()
}

/// The concurrency that a Lease reports, by `namespace/name` or address. Malformed entries are skipped.
pub fn decode_load(lease: &Lease) -> impl Iterator<Item = (&str, u32)> {
    let entries = object::annotation(&lease.metadata, LOAD).unwrap_or_default().split(',');
    entries.filter_map(|entry| {
        let (service, count) = entry.split_once('=')?;
        Some((service, count.parse().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn load_round_trips() {
        let load: BTreeMap<String, u32> = (0..2000).map(|number| (format!("ns/s{number}"), number)).collect();
        let pages = encode_load(&load);
        assert_eq!(pages.len(), 2);
        let mut decoded = BTreeMap::new();
        for page in pages {
            let lease = serde_json::from_value(json!({"metadata": {"annotations": {LOAD: page}}})).unwrap();
            decoded.extend(decode_load(&lease).map(|(service, count)| (service.to_owned(), count)));
        }
        assert_eq!(decoded, load);
    }
}
