//! The load that nodes report in Leases. The format is in [`coracle_network_client::load_reports::lease`].

use coracle_client::{Informer, Informers};
use coracle_network_client::load_reports::lease::{REPORT_NAMESPACE, REPORTER, decode_load};
use k8s_openapi::api::coordination::v1::Lease;

/// The index of reports by the Services and addresses that they name.
const BY_SUBJECT: &str = "subject";

/// The shared informer of load reports.
pub(crate) fn informer(informers: &Informers) -> Informer<Lease> {
    let in_namespace = format!("metadata.namespace={REPORT_NAMESPACE}");
    let reports = informers.get_filtered::<Lease>(Some(REPORTER), Some(&in_namespace));
    reports.add_index(BY_SUBJECT, |report| decode_load(report).map(|(name, _)| name.to_owned()).collect());
    reports
}

/// The sum of all reports about `subject`, which is a Service's `namespace/name` or a pod's address.
pub(crate) fn concurrency(reports: &Informer<Lease>, subject: &str) -> u64 {
    let reports = reports.by_index(BY_SUBJECT, subject);
    let entries = reports.iter().flat_map(|report| decode_load(report));
    entries.filter(|(name, _)| *name == subject).map(|(_, concurrency)| u64::from(concurrency)).sum()
}
