//! The client side and wire format of renewing an expired node certificate.
//!
//! TLS rejects an expired certificate, so the node sends it in the request body, with a CSR signed by the same key.

use serde::{Deserialize, Serialize};

/// The path of the renewal endpoint.
pub const PATH: &str = "/coracle/v1/node-certificates";

/// The request body: the expired certificate and the CSR, both PEM.
#[derive(Serialize, Deserialize)]
pub struct RenewalRequest {
    /// The expired certificate.
    pub certificate: String,
    /// The certificate signing request.
    pub request: String,
}

/// Sends a renewal request and returns the new certificate as PEM.
pub(crate) async fn request_certificate(
    client: &kube::Client,
    cert_pem: &str,
    request: String,
) -> Result<String, kube::Error> {
    #[derive(Deserialize)]
    struct RenewalResponse {
        certificate: String,
    }
    let body = serde_json::to_vec(&RenewalRequest { certificate: cert_pem.to_owned(), request });
    let request = http::Request::post(PATH).header(http::header::CONTENT_TYPE, "application/json");
    let request = request.body(body.map_err(kube::Error::SerdeError)?).map_err(kube::Error::HttpError)?;
    Ok(client.request::<RenewalResponse>(request).await?.certificate)
}
