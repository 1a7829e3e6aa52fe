//! Who is at the other end of a tunnel. A certificate outlives its Node, and the name may be given to another device:
//! the uid in its subject tells the two apart.

use std::io;

use coracle_pki::Subject;
use rustls::pki_types::CertificateDer;

use crate::routes::{NodeRoute, Routes};

/// What the common name of a node's certificate begins with.
const NODE_NAME_PREFIX: &str = "system:node:";

/// The node that a verified certificate speaks for.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) name: String,
    /// That of the Node which the certificate is bound to. Only those of nodes that joined by token are.
    pub(crate) uid: Option<String>,
}

impl Identity {
    /// That of a chain which TLS has verified.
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

    /// Whether it is this very node.
    pub(super) fn matches(&self, node: &NodeRoute) -> bool {
        self.name == node.name && self.uid.as_ref().is_none_or(|uid| uid.starts_with(&node.uid_prefix))
    }

    /// Whether it is a node of the cluster.
    pub(crate) fn is_in(&self, routes: &Routes) -> bool {
        routes.node(&self.name).is_some_and(|node| self.matches(node))
    }

    /// Whether another node has its name.
    pub(super) fn is_replaced_in(&self, routes: &Routes) -> bool {
        routes.node(&self.name).is_some_and(|node| !self.matches(node))
    }
}
