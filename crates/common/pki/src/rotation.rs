//! Rotation of the cluster, peer and front-proxy CAs, with an overlap period.
//!
//! Each new CA is cross-signed by the one it replaces (RFC 4210, section 4.4). During the overlap, certificates carry
//! that cross-certificate, so a party that trusts only the old CA accepts them. Servers and agents can therefore
//! switch in any order.
//!
//! | Stage | `ca.crt` | Signing key |
//! |---|---|---|
//! | Overlap | New CA, cross-certificate, old CA | New |
//! | Finished | New CA | New |

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use serde::{Deserialize, Serialize};

use crate::ca::{Authority, CA_NAME, FRONT_PROXY_CA_NAME, PEER_CA_NAME};
use crate::{Error, Keys, Pki, tls};

/// The number of earlier CAs that are remembered. A device that missed more rotations needs a new token. webpki
/// accepts at most six intermediate certificates.
const PREDECESSORS_MAX: usize = 4;

/// The latest CA rotation of a cluster. Servers share it through the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rotation {
    /// Counts starts and finishes, so it is odd during an overlap.
    stage: u32,
    /// The common name of the new cluster CA.
    issuer: String,
    /// The new cluster, peer and front-proxy CAs.
    successors: [Successor; 3],
    /// Earlier rotations of the cluster CA, newest first.
    earlier: Vec<Successor>,
    /// The new private keys, encrypted with a key derived from the old cluster CA's. Empty after the overlap.
    sealed_keys: String,
}

/// A CA and its relation to the one that it replaces, all as PEM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Successor {
    new: String,
    cross: String,
    old: String,
}

impl Rotation {
    /// Generates new CAs to replace those of `pki`. `previous` must be finished and applied to `pki`.
    ///
    /// # Errors
    /// If a certificate cannot be generated.
    pub fn start(pki: &Pki, previous: Option<&Self>) -> Result<Self, Error> {
        // Distinct names let clients build a chain without trying every CA.
        let suffix = format!("{:08x}", rand::random::<u32>());
        let replace = |old: &Authority, name: &str| {
            let (new, cross) = old.create_successor(&format!("{name}-{suffix}"))?;
            let successor = Successor { new: new.pem, cross, old: old.pem.clone() };
            Ok::<_, Error>((successor, new.key_pem))
        };
        let ca = replace(&pki.ca, CA_NAME)?;
        let peer = replace(&pki.peer_ca, PEER_CA_NAME)?;
        let proxy = replace(&pki.front_proxy_ca, FRONT_PROXY_CA_NAME)?;
        Ok(Self {
            stage: previous.map_or(0, |previous| previous.stage) + 1,
            issuer: format!("{CA_NAME}-{suffix}"),
            successors: [ca.0, peer.0, proxy.0],
            earlier: previous
                .into_iter()
                .flat_map(Self::history)
                .take(PREDECESSORS_MAX - 1)
                .cloned()
                .collect(),
            sealed_keys: seal(pki, [ca.1, peer.1, proxy.1].join("\0"))?,
        })
    }

    /// Ends the overlap, so that the old CAs are no longer trusted.
    #[must_use]
    pub fn finish(self) -> Self {
        Self { stage: self.stage.next_multiple_of(2), sealed_keys: String::new(), ..self }
    }

    /// A number that increases whenever servers must load new CAs.
    #[must_use]
    pub fn stage(&self) -> u32 {
        self.stage
    }

    /// Whether the old CAs are still trusted.
    #[must_use]
    pub fn is_overlapping(&self) -> bool {
        self.stage % 2 == 1
    }

    /// The common name of the new cluster CA.
    #[must_use]
    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    /// The cluster CAs to trust, as PEM, newest first.
    #[must_use]
    pub fn ca_bundle(&self) -> String {
        let [Successor { new, old, .. }, ..] = &self.successors;
        if self.is_overlapping() { format!("{new}{old}") } else { new.clone() }
    }

    /// The cross-certificates with which a client that trusts only a retired CA verifies a server, as PEM.
    #[must_use]
    pub fn retired_chain(&self) -> String {
        self.retired().map(|successor| successor.cross.as_str()).collect()
    }

    /// The cluster CAs that are no longer trusted, as PEM.
    #[must_use]
    pub fn retired_cas(&self) -> String {
        self.retired().map(|successor| successor.old.as_str()).collect()
    }

    /// Removes the CAs that this rotation has retired from a PEM bundle.
    #[must_use]
    pub fn without_retired(&self, bundle: &str) -> String {
        let retired = self.successors.iter().filter(|_| !self.is_overlapping());
        let retired: Vec<_> = retired.flat_map(|successor| fingerprints(&successor.old)).collect();
        tls::split_bundle(bundle)
            .filter(|ca| !tls::fingerprint(ca).is_ok_and(|fingerprint| retired.contains(&fingerprint)))
            .collect()
    }

    /// Returns the keys that a server with `pki` must switch to, or `None` if it has them. They omit the
    /// encryption keys, which do not change.
    ///
    /// # Errors
    /// [`Error::MissedRotation`] if the server has neither the new CA nor, during the overlap, the old one.
    pub fn apply(&self, pki: &Pki) -> Result<Option<Keys>, Error> {
        let keys = pki.export_keys();
        let current = [&keys.ca, &keys.peer_ca, &keys.front_proxy_ca];
        let files =
            self.successors.each_ref().map(|Successor { new, cross, old }| match self.is_overlapping() {
                true => format!("{new}{cross}{old}"),
                false => new.clone(),
            });
        if current.iter().zip(&files).all(|((cert, _), file)| fingerprints(cert) == fingerprints(file)) {
            return Ok(None);
        }
        let has_new_keys = tls::fingerprint(&keys.ca.0)? == tls::fingerprint(&self.successors[0].new)?;
        let [ca_key, peer_key, proxy_key] = match has_new_keys {
            true => current.map(|(_, key)| key.clone()),
            false => unseal(pki, &self.sealed_keys)
                .ok_or_else(|| Error::MissedRotation("copy the pki directory from another server".into()))?,
        };
        let [ca, peer_ca, front_proxy_ca] = files;
        Ok(Some(Keys {
            ca: (ca, ca_key),
            peer_ca: (peer_ca, peer_key),
            front_proxy_ca: (front_proxy_ca, proxy_key),
            encryption: None,
            ..keys
        }))
    }

    fn history(&self) -> impl Iterator<Item = &Successor> {
        self.successors[..1].iter().chain(&self.earlier)
    }

    fn retired(&self) -> impl Iterator<Item = &Successor> {
        self.history().skip(self.is_overlapping().into())
    }
}

/// Identifies the CAs in a PEM bundle by their keys, since their certificates may have been renewed.
fn fingerprints(bundle: &str) -> Vec<[u8; 32]> {
    tls::split_bundle(bundle).filter_map(|ca| tls::fingerprint(ca).ok()).collect()
}

/// Encrypts `text` so that read access to the store, such as an external etcd, does not reveal it.
fn seal(pki: &Pki, text: String) -> Result<String, Error> {
    let nonce = rand::random::<[u8; NONCE_LEN]>();
    let mut bytes = text.into_bytes();
    let sealed = sealing_key(pki).and_then(|key| {
        key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes).ok()
    });
    sealed.ok_or(Error::Pem { what: "CA key" })?;
    Ok(hex::encode([&nonce[..], &bytes].concat()))
}

fn unseal(pki: &Pki, sealed: &str) -> Option<[String; 3]> {
    let mut bytes = hex::decode(sealed).ok()?;
    let (nonce, bytes) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
    let text =
        sealing_key(pki)?.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), bytes).ok()?;
    std::str::from_utf8(text).ok()?.split('\0').map(str::to_owned).collect::<Vec<_>>().try_into().ok()
}

fn sealing_key(pki: &Pki) -> Option<LessSafeKey> {
    let secret = Salt::new(HKDF_SHA256, &[]).extract(pki.ca.issuer.key().serialized_der());
    let key = secret.expand(&[b"coracle CA rotation"], &CHACHA20_POLY1305).ok()?;
    Some(LessSafeKey::new(UnboundKey::from(key)))
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, UnixTime};
    use rustls::server::WebPkiClientVerifier;

    use super::*;
    use crate::CertRequest;

    fn applied(rotation: &Rotation, pki: &Pki) -> Pki {
        let pki = Pki::from_keys(&rotation.apply(pki).unwrap().unwrap()).unwrap();
        assert!(rotation.apply(&pki).unwrap().is_none());
        pki
    }

    fn issue(pki: &Pki) -> String {
        pki.issue(&CertRequest::client("c", None)).unwrap().cert_pem
    }

    fn accepts(ca_pem: &str, chain_pem: &str) -> bool {
        let chain: Vec<_> =
            CertificateDer::pem_slice_iter(chain_pem.as_bytes()).map(Result::unwrap).collect();
        let roots = tls::roots(ca_pem).unwrap().into();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, tls::provider()).build().unwrap();
        verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).is_ok()
    }

    #[test]
    fn adjacent_stages_trust_each_other_and_finishing_drops_the_old_ca() {
        let before = Pki::load_or_create(None).unwrap();
        let rotation = Rotation::start(&before, None).unwrap();
        let during = applied(&rotation, &before);
        assert_eq!(during.ca_pem(), rotation.ca_bundle());
        assert_eq!(tls::issuer_name(&issue(&during)).unwrap(), rotation.issuer());
        let after = applied(&rotation.finish(), &during);
        for (a, b) in [(&before, &during), (&during, &after)] {
            for (verifier, signer) in [(a, b), (b, a)] {
                assert!(accepts(verifier.ca_pem(), &issue(signer)));
                let peer = signer.issue_peer(&CertRequest::client("c", None)).unwrap();
                assert!(accepts(verifier.peer_ca_pem(), &peer.cert_pem));
                assert!(!accepts(verifier.ca_pem(), &peer.cert_pem));
            }
        }
        assert!(!accepts(after.ca_pem(), &issue(&before)));
    }

    #[test]
    fn only_a_server_with_the_old_key_gets_the_new_one() {
        let pki = Pki::load_or_create(None).unwrap();
        let other = Pki::load_or_create(None).unwrap();
        let rotation = Rotation::start(&pki, None).unwrap();
        assert!(!serde_json::to_string(&rotation).unwrap().contains("PRIVATE"));
        assert!(matches!(rotation.apply(&other), Err(Error::MissedRotation(_))));
        assert!(matches!(rotation.finish().apply(&pki), Err(Error::MissedRotation(_))));
    }

    #[test]
    fn retired_chain_spans_a_bounded_number_of_rotations() {
        let mut pki = Pki::load_or_create(None).unwrap();
        let mut previous = None;
        let first = pki.ca_pem().to_owned();
        for count in 1..=PREDECESSORS_MAX + 1 {
            let rotation = Rotation::start(&pki, previous.as_ref()).unwrap();
            let during = applied(&rotation, &pki);
            let expected = count <= PREDECESSORS_MAX;
            assert_eq!(accepts(&first, &(issue(&during) + &rotation.retired_chain())), expected);
            assert_eq!(rotation.without_retired(during.ca_pem()), during.ca_pem());
            let rotation = rotation.finish();
            pki = applied(&rotation, &during);
            assert_eq!(accepts(&first, &(issue(&pki) + &rotation.retired_chain())), expected);
            assert_eq!(rotation.retired_cas().contains(&first), expected);
            assert_eq!(rotation.without_retired(during.ca_pem()).trim(), pki.ca_pem().trim());
            previous = Some(rotation);
        }
    }
}
