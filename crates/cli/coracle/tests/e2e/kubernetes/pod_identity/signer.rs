//! A CA that acts as the signer of PodCertificateRequests.

use std::time::Duration;

use anyhow::Result;
use k8s_openapi::jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, IsCa, KeyPair,
};
use serde_json::{Value, json};

pub(super) struct Signer(CertifiedIssuer<'static, KeyPair>);

impl Signer {
    pub(super) fn new() -> Result<Self> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Ok(Self(CertifiedIssuer::self_signed(params, KeyPair::generate()?)?))
    }

    pub(super) fn ca_pem(&self) -> String {
        self.0.pem()
    }

    /// The status that issues a certificate for `lifetime_s` from `start`, to be refreshed after 10 minutes.
    pub(super) fn issue(&self, stub_request: &[u8], start: Timestamp, lifetime_s: i64) -> Result<Value> {
        let key = CertificateSigningRequestParams::from_der(&stub_request.into())?.public_key;
        let [start, refresh, end] = [0, 600, lifetime_s].map(|offset| start.as_second() + offset);
        let mut params = CertificateParams::default();
        [params.not_before, params.not_after] = [start, end]
            .map(|seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds.unsigned_abs()));
        let chain = format!("leaf:\n{}{}", params.signed_by(&key, &self.0)?.pem(), self.ca_pem());
        let time = |seconds| Timestamp::from_second(seconds).map(|time| time.to_string());
        Ok(json!({"status": {"conditions": [condition("Issued")], "certificateChain": chain,
            "notBefore": time(start)?, "beginRefreshAt": time(refresh)?, "notAfter": time(end)?}}))
    }
}

pub(super) fn condition(kind: &str) -> Value {
    json!({"type": kind, "status": "True", "reason": "Policy", "message": "by the test",
        "lastTransitionTime": "2026-01-01T00:00:00Z"})
}
