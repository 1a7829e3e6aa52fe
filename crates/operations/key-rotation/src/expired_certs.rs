//! Renewal of expired node certificates. TLS rejects an expired certificate, so the node connects without one
//! and sends it in the body, with a CSR signed by the same key.
//!
//! A server signs the CSR if the cluster issued the certificate and the Node it is bound to still exists. The
//! new certificate is for the same key, so replaying a request gains nothing.
//!
//! The same applies to a certificate from a CA that a rotation has retired. Because that CA's key may have leaked, the
//! node's key must also be the one that its Node records. `GET` tells such a node which CAs to trust.
//!
//! A node whose Node was lost in a restore uses the same request to ask for readmission.

use std::sync::{Arc, OnceLock, Weak};

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::Extension;
use coracle_authorization::node_access::node_of;
use coracle_bootstrap::expired_certs::{PATH, RenewalRequest};
use coracle_client::Api;
use coracle_objects::cluster_defaults::CERTIFICATE_LIFETIME_S;
use coracle_objects::well_known::CLIENT_KEY_SHA256;
use coracle_pki::nodes::validate_renewal;
use coracle_pki::{Pki, Usage, tls};
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

use crate::ca_rotation::CaRotationApi;
use crate::readmission;
use crate::restores::Restores;

/// The server's endpoint for renewing expired node certificates.
pub struct ExpiredCertApi {
    pki: Arc<Pki>,
    /// The CAs that rotations have retired, as PEM.
    retired_cas: String,
    rotation: Arc<CaRotationApi>,
    restores: Arc<Restores>,
    /// Weak, since the API server that it calls holds this.
    client: OnceLock<Weak<kube::Client>>,
}

impl ExpiredCertApi {
    /// Creates the API. `retired_cas` holds the CAs that rotations have replaced, as PEM.
    pub fn new(
        pki: Arc<Pki>,
        retired_cas: String,
        rotation: Arc<CaRotationApi>,
        restores: Arc<Restores>,
    ) -> Self {
        Self { pki, retired_cas, rotation, restores, client: OnceLock::new() }
    }

    /// Reads Nodes through this client, for as long as the caller keeps it.
    pub fn set_client(&self, client: &Arc<kube::Client>) {
        self.client.get_or_init(|| Arc::downgrade(client));
    }

    async fn renew(&self, renewal: RenewalRequest) -> Result<String, Status> {
        let unauthorized = |message: String| Status::failure(401, "Unauthorized", message);
        let validate = |ca_pem| validate_renewal(ca_pem, &renewal.certificate, &renewal.request);
        let (subject, is_retired) = match validate(self.pki.ca_pem()) {
            Ok(subject) => (subject, false),
            Err(error) => (validate(&self.retired_cas).map_err(|_| unauthorized(error.to_string()))?, true),
        };
        let Some((name, uid)) = node_of(&subject.user, &subject.groups).zip(subject.uid.as_deref()) else {
            return Err(unauthorized(
                "the certificate is not bound to a Node: join with a new token".to_owned(),
            ));
        };
        let client = self.client.get().and_then(Weak::upgrade);
        let client = client.ok_or_else(|| Status::internal("this server is starting or stopping"))?;
        let node = Api::<Node>::all((*client).clone()).get_opt(name).await.map_err(Status::internal)?;
        let node = node.map(|node| node.metadata).filter(|meta| meta.deletion_timestamp.is_none());
        let Some(node) = node.filter(|meta| meta.uid.as_deref() == Some(uid)) else {
            let restores =
                self.restores.list().await.map_err(|error| Status::internal(format!("{error:#}")))?;
            if !is_retired && readmission::is_eligible(&restores, &renewal.certificate) {
                return readmission::certificate((*client).clone(), name, uid, &renewal).await;
            }
            return Err(unauthorized(format!("Node {name} was deleted: join with a new token")));
        };
        let key = tls::key_sha256(&renewal.certificate).map_err(Status::internal)?;
        if is_retired && node.annotations.unwrap_or_default().get(CLIENT_KEY_SHA256) != Some(&key) {
            let message = "the certificate's CA was retired: delete the Node and join with a new token";
            return Err(unauthorized(message.to_owned()));
        }
        let signed =
            self.pki.sign_with_uid(&renewal.request, Usage::Client, CERTIFICATE_LIFETIME_S, Some(uid));
        let signed = signed.map_err(|error| unauthorized(error.to_string()))?;
        tracing::info!(node = name, "renewed expired node certificate");
        Ok(signed)
    }
}

impl Extension for ExpiredCertApi {
    fn path(&self) -> &str {
        PATH
    }

    fn handle(
        &self,
        method: Method,
        _: UserInfo,
        body: Value,
    ) -> BoxFuture<'_, Result<(StatusCode, Value), Status>> {
        Box::pin(async move {
            if method == Method::GET {
                let trust = self
                    .rotation
                    .node_trust()
                    .await
                    .map_err(|error| Status::internal(format!("{error:#}")))?;
                return Ok((StatusCode::OK, json!(trust)));
            }
            if method != Method::POST {
                return Err(Status::method_unknown());
            }
            let renewal =
                serde_json::from_value(body).map_err(|error| Status::bad_request(error.to_string()))?;
            Ok((StatusCode::CREATED, json!({ "certificate": self.renew(renewal).await? })))
        })
    }
}
