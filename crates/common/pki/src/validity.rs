//! Validity periods of new certificates, chosen so that wrong clocks do no lasting harm.
//!
//! A leaf certificate is replaced once the clock is corrected. A CA is not, so its period must cover the true
//! time even if the clock is decades off when it is created.

use rcgen::CertificateParams;
use rustls::CertificateError::NotValidYetContext;
use rustls::pki_types::UnixTime;
use time::{Duration, OffsetDateTime};

/// How far a short-lived certificate is backdated, as by the Kubernetes signers.
const SHORT_BACKDATE: Duration = Duration::minutes(5);
/// How far other certificates are backdated. A peer whose clock is behind by less than this can connect.
const BACKDATE: Duration = Duration::days(30);
/// Certificates with a shorter lifetime are short-lived. Clients renew after a fraction of the whole period,
/// so the backdating must be small in comparison.
const LONG_LIFETIME_MIN: Duration = Duration::days(180);
/// A time that has certainly passed, in Unix seconds: the start of 2025.
const KNOWN_PAST_S: i64 = 1_735_689_600;
/// How many certificates of a chain may each postpone the time of verification.
const POSTPONEMENTS_MAX: usize = 4;

/// Verifies a chain at the first time from `earliest` on at which it has become valid. The cluster's CA never
/// postdates a certificate, so one that is not valid yet only shows that a clock is wrong.
pub(crate) fn verify_from<T>(
    mut earliest: UnixTime,
    verify: impl Fn(UnixTime) -> Result<T, rustls::Error>,
) -> Result<T, rustls::Error> {
    for _ in 0..POSTPONEMENTS_MAX {
        match verify(earliest) {
            Err(rustls::Error::InvalidCertificate(NotValidYetContext { not_before, .. })) => {
                earliest = not_before
            }
            result => return result,
        }
    }
    verify(earliest)
}

/// Makes a leaf certificate valid for `lifetime` from now.
pub(crate) fn set_validity(params: &mut CertificateParams, lifetime: Duration) {
    (params.not_before, params.not_after) = leaf_period(OffsetDateTime::now_utc(), lifetime);
}

/// Makes a CA certificate valid for at least `lifetime` from now.
pub(crate) fn set_ca_validity(params: &mut CertificateParams, lifetime: Duration) {
    (params.not_before, params.not_after) = ca_period(OffsetDateTime::now_utc(), lifetime);
}

fn leaf_period(now: OffsetDateTime, lifetime: Duration) -> (OffsetDateTime, OffsetDateTime) {
    let backdate = if lifetime < LONG_LIFETIME_MIN { SHORT_BACKDATE } else { BACKDATE };
    // webpki rejects times before 1970.
    ((now - backdate).max(OffsetDateTime::UNIX_EPOCH), now + lifetime)
}

fn ca_period(now: OffsetDateTime, lifetime: Duration) -> (OffsetDateTime, OffsetDateTime) {
    let known_past = OffsetDateTime::UNIX_EPOCH + Duration::seconds(KNOWN_PAST_S);
    (leaf_period(now.min(known_past), lifetime).0, now.max(known_past) + lifetime)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn year(year: i64) -> OffsetDateTime {
        OffsetDateTime::UNIX_EPOCH + Duration::days((year - 1970) * 365)
    }

    #[test]
    fn ca_is_valid_at_both_the_wrong_and_the_true_time() {
        for clock in [1970, 2000, 2027, 2099].map(year) {
            let (not_before, not_after) = ca_period(clock, Duration::days(3653));
            assert!(not_before >= OffsetDateTime::UNIX_EPOCH);
            assert!([clock, year(2027)].iter().all(|time| (not_before..not_after).contains(time)), "{clock}");
        }
    }

    #[test]
    fn only_long_lived_certificates_are_backdated_by_days() {
        let now = year(2027);
        assert_eq!(now - leaf_period(now, Duration::hours(1)).0, SHORT_BACKDATE);
        assert_eq!(now - leaf_period(now, Duration::days(365)).0, BACKDATE);
    }
}
