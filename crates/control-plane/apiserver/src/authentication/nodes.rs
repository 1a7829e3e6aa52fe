//! Client certificates bound to a Node. Their subject carries the Node's UID, and they become invalid when
//! that Node is deleted. This is how a stolen device is revoked.

use std::sync::Arc;

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_authorization::node_access::node_of;
use coracle_pki::Subject;
use http::request::Parts;
use rustls::pki_types::CertificateDer;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::request::Peer;
use crate::resources::Lister;
use crate::storage::Object;

/// The `extra` attribute with which admission learns the UID of the bound Node, in requests that write Nodes.
pub(crate) const BOUND_NODE_UID: &str = "coracle.dev/bound-node-uid";

/// The user of a certificate that TLS has verified.
pub(crate) fn certificate_user(certificate: &CertificateDer<'_>) -> Option<UserInfo> {
    let Subject { user, groups, uid } = Subject::from_certificate(certificate)?;
    Some(UserInfo { uid: uid.unwrap_or_default(), ..UserInfo::new(user, groups) })
}

/// The Node that the certificate of a connection is bound to.
#[derive(Debug, Clone)]
pub(crate) struct BoundNode(Arc<UserInfo>);

impl BoundNode {
    /// The bound Node of a request's connection, regardless of impersonation.
    pub(crate) fn of(parts: &Parts) -> Option<Self> {
        Self::of_peer(parts.extensions.get()?)
    }

    /// The bound Node of a connection, if any.
    pub(crate) fn of_peer(peer: &Peer) -> Option<Self> {
        let user = peer.certificate.as_ref()?;
        (!user.uid.is_empty() && node_of(&user.name, &user.groups).is_some()).then(|| Self(Arc::clone(user)))
    }

    /// The Node's name.
    pub(crate) fn name(&self) -> &str {
        node_of(&self.0.name, &self.0.groups).unwrap_or_default()
    }

    /// The Node's UID.
    pub(crate) fn uid(&self) -> &str {
        &self.0.uid
    }

    /// Whether `node` has the bound UID and is not being deleted.
    pub(crate) fn matches(&self, node: &Object) -> bool {
        #[derive(Deserialize)]
        struct Node {
            metadata: Metadata,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Metadata {
            uid: String,
            deletion_timestamp: Option<IgnoredAny>,
        }
        serde_json::from_slice(node.json()).is_ok_and(|Node { metadata }| {
            metadata.uid == self.0.uid && metadata.deletion_timestamp.is_none()
        })
    }

    /// Checks that the Node exists.
    ///
    /// # Errors
    /// 401 if it does not, or the store's error if the read fails.
    pub(crate) async fn check(&self, lister: &Lister) -> Result<(), Status> {
        let Some(cached) = lister.get_cached_or_latest("", "nodes", "", self.name()).await? else {
            return Err(Status::unauthorized());
        };
        if self.matches(&cached) {
            return Ok(());
        }
        // The cache may still hold an earlier Node of the same name.
        match Box::pin(lister.get_latest("", "nodes", "", self.name())).await {
            Ok(newest) if self.matches(&newest) => Ok(()),
            Err(status) if status.code != 404 => Err(status),
            _ => Err(Status::unauthorized()),
        }
    }
}
