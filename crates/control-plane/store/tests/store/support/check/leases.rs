//! Checks that leases end, with all their keys in one revision, and only by revocation or after their TTL on
//! some member's clock.
//!
//! Any member may be the leader, and clocks may jump. So an expiry is early only if no clock has advanced by
//! the TTL since the last renewal was invoked.

use std::collections::BTreeMap;

use coracle_store::Error;

use super::{Findings, StateModel, ViolationKind, calls::ends_lease};
use crate::support::history::{Call, CallOutcome, ClientOp, Clocks, History, Tick};

/// The recorded calls of a lease.
struct Lease<'a> {
    ttl_ms: u64,
    granted: &'a Call,
    /// Renewals that were acknowledged.
    renewals: Vec<&'a Call>,
    /// When a revocation was first invoked.
    revoked: Option<Tick>,
}

pub(crate) fn check(history: &History, model: &StateModel, findings: &mut Findings) {
    let leases = leases(history);
    for (revision, reported) in &history.revisions {
        if let Some(id) = ends_lease(&reported.events, model, *revision)
            && let Some(lease) = leases.get(&id)
            && !deletion_requested(history, &reported.events, reported.seen)
            && is_early(lease, reported.seen, &reported.clocks)
        {
            findings.add(
                ViolationKind::EarlyLeaseExpiry,
                format!("lease {id} at revision {revision}, {:?}", reported.clocks),
            );
        }
    }
    for call in &history.calls {
        if call.outcome != CallOutcome::Refused(Error::LeaseNotFound) {
            continue;
        }
        let (ClientOp::Put { lease: id, .. } | ClientOp::KeepAlive { id } | ClientOp::Revoke { id }) =
            &call.act
        else {
            continue;
        };
        if let Some(lease) = leases.get(id)
            && lease.granted.end < call.begin
            && is_early(lease, call.end, &call.clocks_at_end)
        {
            findings.add(
                ViolationKind::EarlyLeaseExpiry,
                format!("lease {id} was reported as expired: {call:?}"),
            );
        }
    }
    check_no_leftovers(history, model, findings);
    for id in &history.leases_left {
        findings.add(ViolationKind::PartialLeaseExpiry, format!("lease {id} never expired"));
    }
}

/// The leases whose grant was acknowledged.
fn leases(history: &History) -> BTreeMap<i64, Lease<'_>> {
    let mut leases = BTreeMap::new();
    for call in &history.calls {
        if let (ClientOp::Grant { id, ttl_s }, CallOutcome::Done { .. }) = (&call.act, &call.outcome) {
            let ttl_ms = *ttl_s as u64 * 1_000;
            leases.insert(*id, Lease { ttl_ms, granted: call, renewals: Vec::new(), revoked: None });
        }
    }
    for call in &history.calls {
        match (&call.act, &call.outcome) {
            (ClientOp::KeepAlive { id }, CallOutcome::Done { .. }) => {
                if let Some(lease) = leases.get_mut(id) {
                    lease.renewals.push(call);
                }
            }
            (ClientOp::Revoke { id }, _) => {
                if let Some(lease) = leases.get_mut(id) {
                    lease.revoked = Some(lease.revoked.map_or(call.begin, |tick| tick.min(call.begin)));
                }
            }
            _ => {}
        }
    }
    leases
}

/// Whether ending the lease at `tick` would be too early on every clock.
fn is_early(lease: &Lease<'_>, tick: Tick, clocks: &Clocks) -> bool {
    if lease.revoked.is_some_and(|asked| asked < tick) {
        return false;
    }
    let renewed = lease.renewals.iter().filter(|call| call.end < tick).max_by_key(|call| call.begin);
    let since = &renewed.unwrap_or(&lease.granted).clocks_at_begin;
    clocks.iter().zip(since).all(|(now, then)| now.saturating_sub(*then) < lease.ttl_ms)
}

/// Deleting a lease's only key is indistinguishable from the lease's end.
fn deletion_requested(history: &History, events: &[coracle_store::Event], seen: Tick) -> bool {
    let [event] = events else { return false };
    history.calls.iter().any(|call| {
        matches!(&call.act, ClientOp::Delete { key } if event.kv.key == key.as_bytes())
            && call.begin < seen
            && !matches!(call.outcome, CallOutcome::Refused(_))
    })
}

/// Checks that no leased key remains after all leases have expired.
fn check_no_leftovers(history: &History, model: &StateModel, findings: &mut Findings) {
    if history.final_states.is_empty() {
        return;
    }
    for kv in model.at(model.newest()).values().filter(|kv| kv.lease != 0) {
        findings.add(ViolationKind::PartialLeaseExpiry, format!("a key outlives its lease: {kv:?}"));
    }
}
