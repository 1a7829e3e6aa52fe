//! ServiceAccount tokens: JSON Web Tokens (RFC 7519) with the claims of Kubernetes' bound tokens
//! (KEP-1205), and the tokens of other issuers.
//!
//! This module verifies the token itself. The caller must check that its ServiceAccount and pod still exist.

use std::collections::HashMap;
use std::sync::Arc;

use jsonwebtoken::jwk::{AlgorithmParameters, Jwk, JwkSet, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Header, Validation};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::Error;
use crate::jwt::{self, PrivateKey, PublicKey};

/// Maximum token length. Longer tokens are rejected without parsing.
pub const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// Allowed clock skew when checking `exp` and `nbf`.
const LEEWAY_S: i64 = 10;
/// The most tokens whose signature a verifier remembers.
const SIGNED_MAX: usize = 256;

/// The issuer of legacy, Secret-based tokens.
pub const LEGACY_ISSUER: &str = "kubernetes/serviceaccount";

/// An object that a token is bound to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundObject {
    /// Its name.
    pub name: String,
    /// Its uid.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
}

/// The `kubernetes.io` claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubernetesClaims {
    /// Namespace of the ServiceAccount.
    pub namespace: String,
    /// The ServiceAccount.
    pub serviceaccount: BoundObject,
    /// The pod that the token is bound to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<BoundObject>,
    /// The node that the pod runs on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<BoundObject>,
    /// The Secret that the token is bound to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<BoundObject>,
}

/// All claims of a token. Times are Unix seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// Issuer.
    pub iss: String,
    /// `system:serviceaccount:<namespace>:<name>`.
    pub sub: String,
    /// Audiences.
    pub aud: Vec<String>,
    /// Expiry time.
    pub exp: i64,
    /// Issued at.
    pub iat: i64,
    /// Start of validity.
    pub nbf: i64,
    /// Unique id of the token.
    pub jti: String,
    /// The objects that the token is bound to.
    #[serde(rename = "kubernetes.io")]
    pub kubernetes: KubernetesClaims,
}

/// The claims of a legacy token, which is stored in a Secret of type `kubernetes.io/service-account-token`
/// and valid as long as the Secret contains it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LegacyClaims {
    /// [`LEGACY_ISSUER`].
    pub iss: String,
    /// `system:serviceaccount:<namespace>:<name>`.
    pub sub: String,
    /// Namespace of the ServiceAccount and the Secret.
    #[serde(rename = "kubernetes.io/serviceaccount/namespace")]
    pub namespace: String,
    /// Name of the Secret.
    #[serde(rename = "kubernetes.io/serviceaccount/secret.name")]
    pub secret: String,
    /// Name of the ServiceAccount.
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.name")]
    pub account: String,
    /// Its uid.
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.uid")]
    pub account_uid: String,
}

impl LegacyClaims {
    /// Builds the claims for a ServiceAccount and a Secret in the same namespace.
    #[must_use]
    pub fn new(namespace: &str, secret: &str, account: &str, account_uid: &str) -> Self {
        Self {
            iss: LEGACY_ISSUER.to_owned(),
            sub: subject(namespace, account),
            namespace: namespace.to_owned(),
            secret: secret.to_owned(),
            account: account.to_owned(),
            account_uid: account_uid.to_owned(),
        }
    }
}

fn subject(namespace: &str, account: &str) -> String {
    format!("system:serviceaccount:{namespace}:{account}")
}

/// The parameters of a token to issue.
#[derive(Debug, Clone)]
pub struct TokenSpec {
    /// The ServiceAccount and the bound objects.
    pub kubernetes: KubernetesClaims,
    /// The audiences.
    pub audiences: Vec<String>,
    /// How long it is valid, in seconds.
    pub ttl_s: i64,
    /// Unique id (a UUID).
    pub id: String,
}

/// Signs tokens. Cheap to clone.
#[derive(Clone)]
pub struct Signer {
    key: Arc<PrivateKey>,
    issuer: String,
}

impl std::fmt::Debug for Signer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Signer").field("issuer", &self.issuer).finish_non_exhaustive()
    }
}

impl Signer {
    /// Creates a signer from a PEM key: P-256 (ES256) or RSA (RS256).
    ///
    /// # Errors
    /// When the text holds no such key.
    pub fn new(key_pem: &str, issuer: &str) -> Result<Self, Error> {
        Ok(Self { key: Arc::new(PrivateKey::from_pem(key_pem)?), issuer: issuer.to_owned() })
    }

    /// The issuer that it puts into tokens; also the API server's default audience.
    #[must_use]
    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    /// The ID of its key (the `kid` header).
    #[must_use]
    pub fn key_id(&self) -> &str {
        &self.key.public.id
    }

    /// Signs a token that is valid from `now_s` (Unix seconds) on.
    ///
    /// # Errors
    /// When the cryptography library rejects the key.
    pub fn issue(&self, spec: TokenSpec, now_s: i64) -> Result<(String, Claims), Error> {
        let TokenSpec { kubernetes, audiences, ttl_s, id } = spec;
        let claims = Claims {
            iss: self.issuer.clone(),
            sub: subject(&kubernetes.namespace, &kubernetes.serviceaccount.name),
            aud: audiences,
            exp: now_s.saturating_add(ttl_s),
            iat: now_s,
            nbf: now_s,
            jti: id,
            kubernetes,
        };
        let token = self.sign(&claims)?;
        Ok((token, claims))
    }

    /// Signs a token to be kept in a Secret.
    ///
    /// # Errors
    /// When the cryptography library rejects the key.
    pub fn issue_legacy(&self, claims: &LegacyClaims) -> Result<String, Error> {
        self.sign(claims)
    }

    fn sign(&self, claims: &impl Serialize) -> Result<String, Error> {
        let mut header = Header::new(self.key.public.algorithm);
        header.kid = Some(self.key.public.id.clone());
        header.typ = None;
        self.key.sign(&header, claims)
    }
}

/// Verifies ServiceAccount tokens. Cheap to clone.
#[derive(Clone)]
pub struct Verifier {
    keys: Arc<[PublicKey]>,
    issuer: String,
    /// The claims of recent tokens with a valid signature, by their SHA-256. Checking one costs as much as a request.
    signed: Arc<Mutex<HashMap<[u8; 32], Claims>>>,
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Verifier").field("issuer", &self.issuer).finish_non_exhaustive()
    }
}

impl Verifier {
    /// Trusts tokens signed by any of these PEM keys, private or public: the current one, and earlier ones
    /// whose tokens are still valid.
    ///
    /// # Errors
    /// When a text holds no key that can sign tokens.
    pub fn new<'a>(keys_pem: impl IntoIterator<Item = &'a str>, issuer: &str) -> Result<Self, Error> {
        let keys = keys_pem.into_iter().map(PublicKey::all_from_pem).collect::<Result<Vec<_>, _>>()?;
        Ok(Self { keys: keys.concat().into(), issuer: issuer.to_owned(), signed: Arc::default() })
    }

    /// Whether the key with this [ID](Signer::key_id) is trusted.
    #[must_use]
    pub fn has_key(&self, id: &str) -> bool {
        self.keys.iter().any(|key| key.id == id)
    }

    /// The keys as a JSON Web Key Set (RFC 7517).
    #[must_use]
    pub fn key_set(&self) -> Value {
        json!({ "keys": self.keys.iter().map(|key| &key.jwk).collect::<Vec<_>>() })
    }

    /// The distinct algorithms of the keys.
    #[must_use]
    pub fn algorithms(&self) -> Vec<String> {
        let mut names: Vec<String> = self.keys.iter().map(|key| format!("{:?}", key.algorithm)).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Checks signature, issuer and times at `now_s` (Unix seconds), and that the token is
    /// for one of `audiences`.
    ///
    /// # Errors
    /// [`Error::Token`] with a reason that is safe to show to the caller.
    pub fn verify(&self, token: &str, audiences: &[&str], now_s: i64) -> Result<Claims, Error> {
        let claims = self.signed_claims(token)?;
        check_times(claims.exp, claims.nbf, now_s)?;
        if !claims.aud.iter().any(|a| audiences.contains(&a.as_str())) {
            return Err(Error::Token("token audiences do not include this server".into()));
        }
        Ok(claims)
    }

    /// Verifies a legacy token. The caller must check that its Secret still contains it.
    ///
    /// # Errors
    /// [`Error::Token`] with a reason that is safe to show to the caller.
    pub fn verify_legacy(&self, token: &str) -> Result<LegacyClaims, Error> {
        let claims: LegacyClaims = self.decode(token, LEGACY_ISSUER)?;
        let named = [&claims.namespace, &claims.secret, &claims.account, &claims.account_uid];
        if named.iter().any(|claim| claim.is_empty())
            || claims.sub != subject(&claims.namespace, &claims.account)
        {
            return Err(Error::Token("the subject does not match the service account claims".into()));
        }
        Ok(claims)
    }

    fn signed_claims(&self, token: &str) -> Result<Claims, Error> {
        let digest = Sha256::digest(token).into();
        if let Some(claims) = self.signed.lock().get::<[u8; 32]>(&digest) {
            return Ok(claims.clone());
        }
        let claims: Claims = self.decode(token, &self.issuer)?;
        let mut signed = self.signed.lock();
        if signed.len() >= SIGNED_MAX {
            signed.clear();
        }
        signed.insert(digest, claims.clone());
        Ok(claims)
    }

    /// Verifies a token's signature and issuer, and returns its claims.
    fn decode<T: DeserializeOwned + Clone>(&self, token: &str, issuer: &str) -> Result<T, Error> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Error::Token(format!("token is longer than {TOKEN_BYTES_MAX} bytes")));
        }
        let invalid = |e: jsonwebtoken::errors::Error| Error::Token(e.to_string());
        let named = jsonwebtoken::decode_header(token).map_err(invalid)?.kid;
        let key = self.keys.iter().find(|key| named.as_ref().is_none_or(|id| *id == key.id));
        let key = key.ok_or_else(|| Error::Token("token is signed by an unknown key".into()))?;
        // Take the algorithm from the key, never from the token.
        let mut validation = Validation::new(key.algorithm);
        validation.set_issuer(&[issuer]);
        // Deserializing `T` enforces the other required claims.
        validation.set_required_spec_claims(&["iss"]);
        validation.validate_aud = false;
        validation.validate_exp = false;
        validation.validate_nbf = false;
        Ok(jsonwebtoken::decode::<T>(token, &key.key, &validation).map_err(invalid)?.claims)
    }
}

/// Checks that a token is valid at `now_s`, allowing for [`LEEWAY_S`].
fn check_times(expires: i64, not_before: i64, now_s: i64) -> Result<(), Error> {
    if now_s > expires.saturating_add(LEEWAY_S) {
        return Err(Error::Token("token has expired".into()));
    }
    if now_s.saturating_add(LEEWAY_S) < not_before {
        return Err(Error::Token("token is not valid yet".into()));
    }
    Ok(())
}

/// The published JWKS of an external (OIDC) token issuer.
#[derive(Debug)]
pub struct OidcKeys(JwkSet);

impl OidcKeys {
    /// Parses a JSON Web Key Set.
    ///
    /// # Errors
    /// If `json` is not a valid key set.
    pub fn parse(json: &Value) -> Result<Self, Error> {
        jwt::install_crypto_provider();
        JwkSet::deserialize(json)
            .map(Self)
            .map_err(|e| Error::Token(format!("invalid JSON Web Key Set: {e}")))
    }

    /// Verifies an ID token (OpenID Connect Core): signed by `issuer`, valid at `now_s` (Unix seconds), and
    /// for one of `audiences`. Returns its claims, or `None` if its key is not in this set, which may be
    /// stale.
    ///
    /// # Errors
    /// If the token fails verification.
    pub fn verify(
        &self,
        token: &str,
        issuer: &str,
        audiences: &[String],
        now_s: i64,
    ) -> Result<Option<Value>, Error> {
        let invalid = |e: jsonwebtoken::errors::Error| Error::Token(e.to_string());
        let header = jsonwebtoken::decode_header(token).map_err(invalid)?;
        let is_signing_key =
            |key: &&Jwk| !matches!(key.common.public_key_use, Some(PublicKeyUse::Encryption));
        let mut keys = self.0.keys.iter().filter(is_signing_key);
        let key = keys.find(|key| header.kid.is_none() || key.common.key_id == header.kid);
        let Some(key) = key else { return Ok(None) };
        let fits = matches!(
            (&key.algorithm, header.alg),
            (
                AlgorithmParameters::RSA(_),
                Algorithm::RS256
                    | Algorithm::RS384
                    | Algorithm::RS512
                    | Algorithm::PS256
                    | Algorithm::PS384
                    | Algorithm::PS512
            ) | (AlgorithmParameters::EllipticCurve(_), Algorithm::ES256 | Algorithm::ES384)
                | (AlgorithmParameters::OctetKeyPair(_), Algorithm::EdDSA)
        );
        if !fits {
            return Err(Error::Token(format!("the key does not support algorithm {:?}", header.alg)));
        }
        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[issuer]);
        validation.set_audience(audiences);
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        validation.validate_exp = false;
        let key = DecodingKey::from_jwk(key).map_err(invalid)?;
        let claims = jsonwebtoken::decode::<Value>(token, &key, &validation).map_err(invalid)?.claims;
        let time = |name: &str| claims.get(name).and_then(Value::as_f64).map(|seconds| seconds as i64);
        check_times(time("exp").unwrap_or_default(), time("nbf").unwrap_or_default(), now_s)?;
        Ok(Some(claims))
    }
}

/// The token's `iss` claim, without any verification.
#[must_use]
pub fn unverified_issuer(token: &str) -> Option<String> {
    if token.len() > TOKEN_BYTES_MAX {
        return None;
    }
    let claims: Value = jsonwebtoken::dangerous::insecure_decode_claims(token).ok()?;
    claims.get("iss")?.as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;
    use crate::Pki;

    const NOW: i64 = 1_800_000_000;

    fn spec() -> TokenSpec {
        TokenSpec {
            kubernetes: KubernetesClaims {
                namespace: "default".into(),
                serviceaccount: BoundObject { name: "builder".into(), uid: "u1".into() },
                pod: Some(BoundObject { name: "p".into(), uid: "u2".into() }),
                node: None,
                secret: None,
            },
            audiences: vec!["api".into()],
            ttl_s: 600,
            id: "id-1".into(),
        }
    }

    fn pair() -> (Signer, Verifier) {
        let pki = Pki::load_or_create(None).unwrap();
        (pki.token_signer("https://k").unwrap(), pki.token_verifier("https://k").unwrap())
    }

    #[test]
    fn accepts_valid_token() {
        let (signer, verifier) = pair();
        let (token, claims) = signer.issue(spec(), NOW).unwrap();
        assert_eq!(verifier.verify(&token, &["api"], NOW + 599).unwrap(), claims);
        assert_eq!(claims.sub, "system:serviceaccount:default:builder");
    }

    #[test]
    fn remembers_only_the_signatures_of_a_few_tokens() {
        let (signer, verifier) = pair();
        for id in 0..=SIGNED_MAX {
            let (token, _) = signer.issue(TokenSpec { id: id.to_string(), ..spec() }, NOW).unwrap();
            assert_eq!(verifier.verify(&token, &["api"], NOW).unwrap().jti, id.to_string());
            assert!(verifier.verify(&token, &["api"], NOW + 3600).is_err());
            assert!(verifier.verify(&token, &["other"], NOW).is_err());
        }
        assert_eq!(verifier.signed.lock().len(), 1);
    }

    #[test]
    fn rejects_invalid_tokens() {
        let (signer, verifier) = pair();
        let (other, _) = pair();
        let (token, _) = signer.issue(spec(), NOW).unwrap();
        let (foreign, _) = other.issue(spec(), NOW).unwrap();
        let (header, rest) = token.split_once('.').unwrap();
        let (payload, _) = rest.split_once('.').unwrap();
        let none = format!("{}.{payload}.", URL_SAFE_NO_PAD.encode(br#"{"alg":"none"}"#));
        let hmac = format!("{}.{payload}.AAAA", URL_SAFE_NO_PAD.encode(br#"{"alg":"HS256"}"#));
        let unsigned = format!("{header}.{payload}.");
        let long = "x".repeat(TOKEN_BYTES_MAX + 1);
        let cases: &[(&str, &str, &[&str], i64)] = &[
            ("expired", &token, &["api"], NOW + 611),
            ("not yet valid", &token, &["api"], NOW - 60),
            ("other audience", &token, &["web"], NOW),
            ("other key", &foreign, &["api"], NOW),
            ("alg none", &none, &["api"], NOW),
            ("alg hmac", &hmac, &["api"], NOW),
            ("no signature", &unsigned, &["api"], NOW),
            ("garbage", "a.b.c", &["api"], NOW),
            ("too long", &long, &["api"], NOW),
        ];
        for (name, token, audiences, now) in cases {
            assert!(verifier.verify(token, audiences, *now).is_err(), "{name}");
        }
    }

    #[test]
    fn legacy_and_bound_tokens_are_not_interchangeable() {
        let (signer, verifier) = pair();
        let claims = LegacyClaims::new("team", "deployer-token", "deployer", "u1");
        let token = signer.issue_legacy(&claims).unwrap();
        assert_eq!(unverified_issuer(&token).as_deref(), Some(LEGACY_ISSUER));
        assert_eq!(verifier.verify_legacy(&token).unwrap(), claims);
        assert!(verifier.verify(&token, &["api", LEGACY_ISSUER], NOW).is_err());
        assert!(pair().1.verify_legacy(&token).is_err(), "token from another cluster");
        let (bound, _) = signer.issue(spec(), NOW).unwrap();
        assert!(verifier.verify_legacy(&bound).is_err());
        for wrong in [
            LegacyClaims { account: "admin".into(), ..claims.clone() },
            LegacyClaims { account_uid: String::new(), ..claims },
        ] {
            assert!(verifier.verify_legacy(&signer.issue_legacy(&wrong).unwrap()).is_err(), "{wrong:?}");
        }
    }

    /// A key for tests only.
    const RSA: &str = include_str!("../testdata/rsa.pem");

    #[test]
    fn signs_with_provided_key_and_verifies_with_old_keys() {
        let (old, _) = pair();
        let new = Signer::new(RSA, "https://k").unwrap();
        let verifier = Verifier::new([RSA], "https://k").unwrap();
        let (token, claims) = new.issue(spec(), NOW).unwrap();
        assert_eq!(verifier.verify(&token, &["api"], NOW).unwrap(), claims);
        assert_eq!(verifier.algorithms(), ["RS256"]);
        assert!(verifier.has_key(new.key_id()) && !verifier.has_key(old.key_id()));
        let (before, _) = old.issue(spec(), NOW).unwrap();
        assert!(verifier.verify(&before, &["api"], NOW).is_err());
        assert!(Signer::new("-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----", "i").is_err());
    }

    #[test]
    fn accepts_certificate_as_verification_key() {
        let (certificate, key) = crate::Pki::load_or_create(None).unwrap().export_keys().ca;
        let (token, claims) = Signer::new(&key, "https://k").unwrap().issue(spec(), NOW).unwrap();
        let verifier = Verifier::new([certificate.as_str()], "https://k").unwrap();
        assert_eq!(verifier.verify(&token, &["api"], NOW).unwrap(), claims);
    }

    #[test]
    fn verifies_external_tokens_against_jwks() {
        let issuer = Signer::new(RSA, "https://id").unwrap();
        let keys = Verifier::new([RSA], "https://id").unwrap().key_set();
        let keys = OidcKeys::parse(&keys).unwrap();
        let (token, _) = issuer.issue(spec(), NOW).unwrap();
        assert_eq!(unverified_issuer(&token).as_deref(), Some("https://id"));
        let verify = |issuer: &str, audience: &str, now_s: i64| {
            keys.verify(&token, issuer, &[audience.to_owned()], now_s)
        };
        assert_eq!(verify("https://id", "api", NOW).unwrap().unwrap()["jti"], "id-1");
        for (issuer, audience, now_s) in
            [("https://other", "api", NOW), ("https://id", "web", NOW), ("https://id", "api", NOW + 700)]
        {
            assert!(verify(issuer, audience, now_s).is_err(), "{issuer} {audience}");
        }
        let (unknown, _) = pair().0.issue(spec(), NOW).unwrap();
        assert!(keys.verify(&unknown, "https://k", &["api".to_owned()], NOW).unwrap().is_none());
    }
}
