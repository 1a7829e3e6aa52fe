//! Image signature policy: verifies cosign signatures with configured public keys, contacting only the
//! image's registry.
//!
//! The policy file is that of podman, CRI-O and skopeo (containers-policy.json(5)):
//!
//! ```json
//! {
//!   "default": [{"type": "reject"}],
//!   "transports": {"docker": {
//!     "docker.io": [{"type": "insecureAcceptAnything"}],
//!     "registry.example/team": [{
//!       "type": "sigstoreSigned", "keyPath": "cosign.pub",
//!       "signedIdentity": {"type": "matchRepository"}
//!     }]
//!   }}
//! }
//! ```
//!
//! The most specific scope applies: `host/path:tag`, `host/path`, each parent path, `*.example`, `""`, then
//! `default`. All its requirements must hold. Supported types are `insecureAcceptAnything`, `reject` and
//! `sigstoreSigned` with keys; others (GPG, Fulcio, Rekor) are a parse error. The file is read on every pull.
//! For `docker.io/library/x`, the requirements of the short scope `docker.io/x` must hold as well.

mod key;
mod policy;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use crate::oci::{Document, annotation, digest_of};
use crate::pull::{Inner, PullError};
use crate::registry::{RegistryError, Session};
use crate::{Digest, Reference};
use key::PublicKey;
use policy::{Identity, Policy, Requirement};

/// The layer annotation that holds a signature.
const SIGNATURE: &str = "dev.cosignproject.cosign/signature";
/// The required `type` of a signature's payload.
const TYPE: &str = "cosign container image signature";
/// Signatures of one image that are looked at; more are ignored.
const SIGNATURES_MAX: usize = 32;

/// The signature policy does not admit an image.
#[derive(Debug, thiserror::Error)]
pub enum SignatureError {
    /// The policy is unusable, so no image is admitted.
    #[error("failed to load image policy {file}: {problem}")]
    Policy {
        /// Its file.
        file: String,
        /// The reason the policy is unusable.
        problem: String,
    },
    /// A `reject` requirement applies to the image.
    #[error("the image policy rejects {0}")]
    Rejected(String),
    /// There is no signature by one of the keys.
    #[error("{name} lacks a signature required by the image policy: {reason}")]
    Unsigned {
        /// The image.
        name: String,
        /// The reason verification failed.
        reason: String,
    },
}

/// Checks the image with manifest `digest` against the policy.
pub(crate) async fn check(
    inner: &Inner,
    session: &Session,
    name: &Reference,
    digest: Digest,
) -> Result<(), PullError> {
    let Some(path) = inner.config.policies.iter().find(|path| path.exists()) else { return Ok(()) };
    let unusable = |problem: String| SignatureError::Policy { file: path.display().to_string(), problem };
    let text = coracle_util::text::read(path).map_err(|error| unusable(error.to_string()))?;
    let policy = Policy::parse(text.as_bytes()).map_err(unusable)?;
    let mut signatures = None;
    for requirement in policy.requirements(name) {
        match requirement {
            Requirement::InsecureAcceptAnything => {}
            Requirement::Reject => return Err(SignatureError::Rejected(name.to_string()).into()),
            Requirement::SigstoreSigned(required) => {
                let dir = path.parent().unwrap_or(path);
                let keys = required.keys(dir).map_err(unusable)?;
                if signatures.is_none() {
                    signatures = Some(fetch(session, digest).await?);
                }
                let found = signatures.as_deref().unwrap_or_default();
                verify(found, &keys, required.signed_identity.as_ref(), name, digest)
                    .map_err(|reason| SignatureError::Unsigned { name: name.to_string(), reason })?;
            }
        }
    }
    Ok(())
}

/// A payload and its signature.
struct SignedPayload {
    payload: Vec<u8>,
    signature: Vec<u8>,
}

/// Fetches an image's cosign signatures.
async fn fetch(session: &Session, digest: Digest) -> Result<Vec<SignedPayload>, RegistryError> {
    let tag = format!("sha256-{}.sig", digest.to_hex());
    let body = match session.manifest(&tag).await {
        Ok((body, _)) => body,
        Err(RegistryError::NotFound { .. }) => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let Ok(Document::Image(manifest)) = Document::parse(&body) else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for layer in manifest.layers().iter().take(SIGNATURES_MAX) {
        let signature = annotation(layer, SIGNATURE).and_then(|text| STANDARD.decode(text).ok());
        if let (Some(signature), Ok(digest)) = (signature, digest_of(layer)) {
            let payload = session.small_blob(&digest).await?.to_vec();
            found.push(SignedPayload { payload, signature });
        }
    }
    Ok(found)
}

/// The "simple signing" format that cosign signs.
#[derive(Deserialize)]
struct Payload {
    critical: Critical,
}

#[derive(Deserialize)]
struct Critical {
    identity: SignedIdentity,
    image: SignedImage,
    #[serde(rename = "type")]
    kind: String,
}

#[derive(Deserialize)]
struct SignedIdentity {
    #[serde(rename = "docker-reference")]
    reference: String,
}

#[derive(Deserialize)]
struct SignedImage {
    #[serde(rename = "docker-manifest-digest")]
    digest: String,
}

/// Checks that some signature is by one of `keys`, for this digest and name.
fn verify(
    found: &[SignedPayload],
    keys: &[PublicKey],
    identity: Option<&Identity>,
    name: &Reference,
    digest: Digest,
) -> Result<(), String> {
    let mut reason = "no cosign signature found".to_owned();
    for SignedPayload { payload, signature } in found {
        if !keys.iter().any(|key| key.verifies(payload, signature)) {
            reason = "no signature matches a trusted key".to_owned();
            continue;
        }
        let Ok(Payload { critical }) = serde_json::from_slice::<Payload>(payload) else {
            reason = "invalid signature payload".to_owned();
            continue;
        };
        if critical.kind != TYPE || critical.image.digest != digest.to_string() {
            reason = format!("the signature is for {}", critical.image.digest);
            continue;
        }
        match identity
            .unwrap_or(&Identity::MatchRepoDigestOrExact)
            .accepts(name, &critical.identity.reference)
        {
            true => return Ok(()),
            false => reason = format!("the signature is for the name {:?}", critical.identity.reference),
        }
    }
    Err(reason)
}

#[cfg(test)]
mod tests;
