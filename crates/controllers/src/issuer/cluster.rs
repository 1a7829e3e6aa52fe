//! Certificates of the cluster's own authority. They only serve: nobody can authenticate with one.

use coracle_acme::certificate::{SigningRequest, inspect};
use coracle_plan::controllers::certificates::SigningParams;
use coracle_plan::gateway::issuance::{CLUSTER_LIFETIME_S, CertificateInfo, Issued, Request};

use crate::certificates::Signer;

/// Reads a certificate for a clock that is ahead. One that was issued meanwhile begins by the machine's clock and
/// ends by the cluster's: were its age counted from there, it could be due for renewal at once, again and again.
pub(super) fn inspect_ahead(chain: &[u8]) -> Option<CertificateInfo> {
    let (hosts, _, end) = inspect(chain)?;
    Some((hosts, end.checked_sub(jiff::SignedDuration::from_secs(CLUSTER_LIFETIME_S)).ok()?, end))
}

pub(super) struct ClusterIssuer {
    pub(super) signer: Signer,
    pub(super) ca_pem: String,
}

impl ClusterIssuer {
    /// For a request whose names have been checked.
    pub(super) fn issue(&self, request: &Request) -> Result<Issued, String> {
        let hosts: Vec<_> = request.hosts.iter().cloned().collect();
        let signing_request = SigningRequest::new(&hosts).map_err(|error| coracle_client::chain(&error))?;
        let signing =
            SigningParams { client: false, server: true, lifetime_s: CLUSTER_LIFETIME_S, node_uid: None };
        let chain_pem = (self.signer)(signing_request.pem.as_bytes(), &signing)?;
        Ok(Issued { chain_pem, key_pem: signing_request.key_pem, authority_pem: self.ca_pem.clone() })
    }
}
