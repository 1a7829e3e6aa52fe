//! The orders that were placed at an ACME server, and when the next may be. An order is recorded before it is
//! placed, so neither a restart nor another leader forgets it. The limits are those of letsencrypt.org/docs/rate-limits,
//! counted in sliding windows, which is stricter than its token buckets.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

const HOUR_S: i64 = 60 * 60;
const WEEK_S: i64 = 7 * 24 * HOUR_S;

/// A rate limit: maximum orders, window in seconds, and its description in events.
struct Limit(usize, i64, &'static str);

const ORDERS: Limit = Limit(300, 3 * HOUR_S, "orders for this account");
const FAILURES_PER_HOST: Limit = Limit(5, HOUR_S, "failures for one host");
const CERTIFICATES_PER_SET: Limit = Limit(5, WEEK_S, "certificates for this exact set of hosts");
/// Renewals are exempt.
const CERTIFICATES_PER_DOMAIN: Limit = Limit(50, WEEK_S, "new certificates for one domain");

/// The backoff after the first failure for a set of hosts, in seconds; it doubles with each further one.
const BACKOFF_S_MIN: i64 = 60;
/// The maximum backoff. Let's Encrypt forgives one failure a day, so at this rate it never pauses a name.
const BACKOFF_S_MAX: i64 = 24 * HOUR_S;
/// Maximum size of the ledger as JSON, which must fit a Secret. Beyond it, orders wait for old entries to
/// expire.
const LEDGER_BYTES_MAX: usize = 900_000;
/// The size beyond which only renewals are ordered.
const NEW_ORDERS_BYTES_MAX: usize = 750_000;
/// Maximum size of one namespace's entries, about 1,000 typical orders. Beyond it, its orders wait.
const NAMESPACE_BYTES_MAX: usize = 150_000;

/// The orders of one account that still count, the oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Ledger(Vec<Entry>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    /// The order's completion time, or its start time if unfinished, in Unix seconds.
    at: i64,
    /// Who asked for the certificate.
    namespace: String,
    hosts: BTreeSet<String>,
    is_renewal: bool,
    /// `None` if the outcome is unknown, which counts both as failed and as issued.
    is_issued: Option<bool>,
    /// The orders for these hosts that have failed in a row, this one included.
    failures: u32,
    /// The earliest retry for these hosts, in Unix seconds.
    retry_at: i64,
}

/// Why an order has to wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OrderDelay {
    /// The earliest time for the order.
    pub until: Timestamp,
    /// The limit that was reached.
    pub cause: &'static str,
}

impl Ledger {
    /// The longest delay that a backoff or rate limit imposes on ordering these hosts, if any.
    #[must_use]
    pub fn delay(
        &self,
        namespace: &str,
        hosts: &BTreeSet<String>,
        is_renewal: bool,
        now: Timestamp,
    ) -> Option<OrderDelay> {
        let bytes_max = if is_renewal { LEDGER_BYTES_MAX } else { NEW_ORDERS_BYTES_MAX };
        let mut delays = vec![
            self.full_until(bytes_max, |_| true).map(|until| (until, "orders this week")),
            self.full_until(NAMESPACE_BYTES_MAX, |entry| entry.namespace == namespace)
                .map(|until| (until, "orders from this namespace this week")),
            self.latest(hosts).map(|latest| (latest.retry_at, "failures")),
            self.exceeded(&ORDERS, |_| true),
            self.exceeded(&CERTIFICATES_PER_SET, |entry| {
                entry.is_issued != Some(false) && entry.hosts == *hosts
            }),
        ];
        for host in hosts {
            let has_name =
                |entry: &Entry| entry.hosts.iter().any(|other| validated_name(other) == validated_name(host));
            delays.push(
                self.exceeded(&FAILURES_PER_HOST, |entry| entry.is_issued != Some(true) && has_name(entry)),
            );
            let is_new_of_domain = |entry: &Entry| {
                entry.is_issued != Some(false)
                    && !entry.is_renewal
                    && entry.hosts.iter().any(|other| domain(other) == domain(host))
            };
            delays.push(self.exceeded(&CERTIFICATES_PER_DOMAIN, is_new_of_domain).filter(|_| !is_renewal));
        }
        let (until, cause) =
            delays.into_iter().flatten().max().filter(|(until, _)| *until > now.as_second())?;
        Some(OrderDelay { until: Timestamp::from_second(until).unwrap_or(Timestamp::MAX), cause })
    }

    /// Records an order about to be placed and drops expired entries. Returns the number of earlier
    /// consecutive failures for these hosts.
    pub fn record_order(
        &mut self,
        namespace: &str,
        hosts: &BTreeSet<String>,
        is_renewal: bool,
        now: Timestamp,
    ) -> u32 {
        let at = now.as_second();
        let earlier = self.latest(hosts).map_or(0, |latest| latest.failures);
        self.0.retain(|entry| match entry.is_issued {
            // A failure outlives the short windows only as the state of a back-off.
            Some(false) if entry.hosts == *hosts => entry.at + ORDERS.1 > at,
            _ => (entry.at + WEEK_S).max(entry.retry_at) > at,
        });
        let backoff_s = BACKOFF_S_MIN.saturating_mul(2_i64.saturating_pow(earlier)).min(BACKOFF_S_MAX);
        let failures = earlier.saturating_add(1);
        let retry_at = at + backoff_s;
        self.0.push(Entry {
            at,
            namespace: namespace.to_owned(),
            hosts: hosts.clone(),
            is_renewal,
            is_issued: None,
            failures,
            retry_at,
        });
        earlier
    }

    /// Records that the latest order was issued.
    pub fn record_success(&mut self, now: Timestamp) {
        if let Some(last) = self.0.last_mut() {
            last.at = now.as_second();
            last.is_issued = Some(true);
            last.failures = 0;
            last.retry_at = 0;
        }
    }

    /// Records that the latest order failed, with the server's `Retry-After` in seconds.
    pub fn record_failure(&mut self, retry_after_s: u64, now: Timestamp) {
        if let Some(last) = self.0.last_mut() {
            let delay_s =
                (last.retry_at - last.at).max(retry_after_s.try_into().unwrap_or(WEEK_S).min(WEEK_S));
            last.at = now.as_second();
            last.is_issued = Some(false);
            last.retry_at = now.as_second() + delay_s;
        }
    }

    /// Serializes the ledger for storage.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    fn latest(&self, hosts: &BTreeSet<String>) -> Option<&Entry> {
        self.0.iter().rfind(|entry| entry.hosts == *hosts)
    }

    /// When the entries that `counts` selects will fit in `bytes_max` again; `None` if they do.
    fn full_until(&self, bytes_max: usize, counts: impl Fn(&Entry) -> bool) -> Option<i64> {
        let mut bytes = 0;
        let excess = self.0.iter().rev().filter(|entry| counts(entry)).find(|entry| {
            bytes += serde_json::to_vec(entry).map_or(0, |json| json.len() + 1);
            bytes > bytes_max
        });
        excess.map(|entry| entry.at + WEEK_S)
    }

    /// When `limit` next allows an order, given the entries that `counts` selects.
    fn exceeded(&self, limit: &Limit, counts: impl Fn(&Entry) -> bool) -> Option<(i64, &'static str)> {
        let Limit(orders_max, window_s, cause) = *limit;
        self.0
            .iter()
            .rev()
            .filter(|entry| counts(entry))
            .nth(orders_max - 1)
            .map(|oldest| (oldest.at + window_s, cause))
    }
}

fn validated_name(host: &str) -> &str {
    host.trim_start_matches("*.")
}

/// The last two labels. Without the Public Suffix List all of `co.uk` is one domain, which errs on the safe side.
fn domain(host: &str) -> &str {
    host.rmatch_indices('.').nth(1).map_or(host, |(dot, _)| &host[dot + 1..])
}
