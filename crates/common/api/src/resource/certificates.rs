//! Group `certificates.k8s.io`: its rows of the resource table.

use super::Resource;
use super::build::{cluster, namespaced};

/// The rows.
pub(super) fn rows() -> Vec<Resource> {
    vec![
        cluster(
            "certificates.k8s.io",
            "v1",
            "certificatesigningrequests",
            "certificatesigningrequest",
            "CertificateSigningRequest",
        )
        .short(&["csr"])
        .sub("approval", ("", "", "CertificateSigningRequest"), &["get", "patch", "update"])
        .status()
        .columns(&[
            ("Name", "string", "name", 0),
            ("Age", "string", "", 0),
            ("SignerName", "string", "", 0),
            ("Requestor", "string", "", 0),
            ("RequestedDuration", "string", "", 0),
            ("Condition", "string", "", 0),
        ]),
        cluster(
            "certificates.k8s.io",
            "v1",
            "clustertrustbundles",
            "clustertrustbundle",
            "ClusterTrustBundle",
        )
        .columns(&[("Name", "string", "name", 0), ("SignerName", "string", "", 0)]),
        namespaced(
            "certificates.k8s.io",
            "v1",
            "podcertificaterequests",
            "podcertificaterequest",
            "PodCertificateRequest",
        )
        .status()
        .columns(&[
            ("Name", "string", "name", 0),
            ("PodName", "string", "", 0),
            ("ServiceAccountName", "string", "", 0),
            ("NodeName", "string", "", 0),
            ("SignerName", "string", "", 0),
            ("State", "string", "", 0),
            ("UnverifiedUserAnnotations", "string", "", 1),
        ]),
    ]
}
