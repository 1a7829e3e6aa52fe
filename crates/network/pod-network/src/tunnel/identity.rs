//! The identity of a tunnel peer. A certificate outlives its Node, whose name may be reused by another
//! device; the UID in the subject distinguishes the two.

use std::io;

use coracle_pki::Subject;
use rustls::pki_types::CertificateDer;

use crate::routes::{NodeRoute, Routes};

/// The prefix of a node certificate's common name.
const NODE_NAME_PREFIX: &str = "system:node:";

/// The node that a verified certificate identifies.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) name: String,
    /// UID of the Node that the certificate is bound to. Set only for nodes that joined by token.
    pub(crate) uid: Option<String>,
}

impl Identity {
    /// Extracts the identity from a chain that TLS has verified.
    pub(super) fn from_certificates(certificates: Option<&[CertificateDer<'_>]>) -> io::Result<Self> {
        let denied = |reason: String| io::Error::new(io::ErrorKind::PermissionDenied, reason);
        let certificate = certificates.and_then(<[_]>::first);
        let certificate =
            certificate.ok_or_else(|| denied("the peer presented no certificate".to_owned()))?;
        let Subject { user, uid, .. } = Subject::from_certificate(certificate).unwrap_or_default();
        match user.strip_prefix(NODE_NAME_PREFIX) {
            Some(name) if !name.is_empty() => Ok(Self { name: name.to_owned(), uid }),
            _ => Err(denied(format!("the peer is {user:?}, not a node"))),
        }
    }

    /// Whether the name, and the UID if there is one, match `node`.
    pub(super) fn matches(&self, node: &NodeRoute) -> bool {
        self.name == node.name && self.uid.as_ref().is_none_or(|uid| uid.starts_with(&node.uid_prefix))
    }

    /// Whether it is a node of the cluster.
    pub(crate) fn is_known_node(&self, routes: &Routes) -> bool {
        routes.node(&self.name).is_some_and(|node| self.matches(node))
    }

    /// Whether its name now belongs to a different Node.
    pub(super) fn is_replaced_in(&self, routes: &Routes) -> bool {
        routes.node(&self.name).is_some_and(|node| !self.matches(node))
    }
}
