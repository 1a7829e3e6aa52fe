//! Issues certificates from the cluster CA. They are server-only, so no client can authenticate with one.

use coracle_acme::certificate::{SigningRequest, names_and_validity};

use crate::certificates::Signer;
use crate::certificates::plan::SigningParams;
use crate::issuer::plan::{CLUSTER_LIFETIME_S, CertificateInfo, Issued, Request};

/// Inspects a certificate while the cluster clock is ahead, deriving its start from its end. The real start
/// follows the system clock, so counting age from it could cause an endless renewal loop.
pub(super) fn inspect_with_advanced_clock(chain: &[u8]) -> Option<CertificateInfo> {
    let (hosts, _, end) = names_and_validity(chain)?;
    Some((hosts, end.checked_sub(jiff::SignedDuration::from_secs(CLUSTER_LIFETIME_S)).ok()?, end))
}

pub(super) struct ClusterIssuer {
    pub(super) signer: Signer,
    pub(super) ca_pem: String,
}

impl ClusterIssuer {
    /// Issues a certificate. The request's host names must already be validated.
    pub(super) fn issue(&self, request: &Request) -> Result<Issued, String> {
        let hosts: Vec<_> = request.hosts.iter().cloned().collect();
        let signing_request =
            SigningRequest::new(&hosts).map_err(|error| coracle_client::error_chain(&error))?;
        let signing =
            SigningParams { client: false, server: true, lifetime_s: CLUSTER_LIFETIME_S, node_uid: None };
        let chain_pem =
            (self.signer)(signing_request.pem.as_bytes(), &signing).map_err(|error| error.to_string())?;
        Ok(Issued { chain_pem, key_pem: signing_request.key_pem })
    }
}
