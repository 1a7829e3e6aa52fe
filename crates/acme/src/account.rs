//! An account at an authority, and the signed requests that it makes (RFC 8555, sections 6 and 7.3).

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Request, Response};
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::Error;
use crate::transport::{Transport, successful};

/// How often a request is repeated whose nonce is refused, which an authority may do at any time.
const NONCE_RETRIES_MAX: usize = 10;
/// Of each coordinate of a P-256 key.
const COORDINATE_BYTES: usize = 32;

/// A registered account.
pub struct Account {
    transport: Transport,
    pub(crate) directory: Directory,
    key: EcdsaKeyPair,
    /// The account's URL; `None` while it registers.
    url: Option<String>,
    nonce: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Directory {
    new_nonce: String,
    new_account: String,
    pub(crate) new_order: String,
}

impl Account {
    /// A key for a new account, PEM.
    ///
    /// # Errors
    /// When the machine has no random numbers.
    pub fn generate_key() -> Result<String, Error> {
        Ok(rcgen::KeyPair::generate()?.serialize_pem())
    }

    /// Finds the account of a key, or registers one, which accepts the authority's terms of service.
    ///
    /// # Errors
    /// When the key is none, or the authority is away or refuses.
    pub async fn open(
        transport: Transport,
        directory: &str,
        key_pem: &str,
        email: Option<&str>,
    ) -> Result<Self, Error> {
        let der = rcgen::KeyPair::from_pem(key_pem).map_err(|_| Error::Key)?.serialize_der();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &der, &SystemRandom::new());
        let key = key.map_err(|_| Error::Key)?;
        let directory = decode(&successful(transport.send(Request::get(directory), Vec::new()).await?)?)?;
        let mut account = Self { transport, directory, key, url: None, nonce: None };
        let contact: Vec<_> = email.iter().map(|email| format!("mailto:{email}")).collect();
        let request = json!({ "termsOfServiceAgreed": true, "contact": contact });
        let answer = account.post(&account.directory.new_account.clone(), Some(&request)).await?;
        account.url = Some(header(&answer, "location")?);
        Ok(account)
    }

    /// Sends a signed request; without a payload it reads (POST-as-GET).
    pub(crate) async fn post(
        &mut self,
        url: &str,
        payload: Option<&Value>,
    ) -> Result<Response<Bytes>, Error> {
        let mut retries = 0;
        loop {
            let nonce = match self.nonce.take() {
                Some(nonce) => nonce,
                None => self.new_nonce().await?,
            };
            let request = Request::post(url).header(CONTENT_TYPE, "application/jose+json");
            let answer = self.transport.send(request, self.sign(url, &nonce, payload)?).await?;
            self.nonce = header(&answer, "replay-nonce").ok();
            match successful(answer) {
                Err(Error::Refused { kind, .. }) if kind == "badNonce" && retries < NONCE_RETRIES_MAX => {
                    retries += 1
                }
                answer => return answer,
            }
        }
    }

    /// What proves to the authority that the holder of this key answers a challenge (section 8.1).
    pub(crate) fn key_authorization(&self, token: &str) -> String {
        format!("{token}.{}", base64url(digest(&SHA256, self.jwk().to_string().as_bytes())))
    }

    async fn new_nonce(&self) -> Result<String, Error> {
        let answer = self.transport.send(Request::head(&self.directory.new_nonce), Vec::new()).await?;
        header(&successful(answer)?, "replay-nonce")
    }

    /// A JWS in the flattened JSON serialization (RFC 7515, section 7.2.2).
    fn sign(&self, url: &str, nonce: &str, payload: Option<&Value>) -> Result<Vec<u8>, Error> {
        let mut protected = json!({ "alg": "ES256", "nonce": nonce, "url": url });
        match &self.url {
            Some(account) => protected["kid"] = account.as_str().into(),
            None => protected["jwk"] = self.jwk(),
        }
        let protected = base64url(protected.to_string());
        let payload = base64url(payload.map(Value::to_string).unwrap_or_default());
        let signature = self.key.sign(&SystemRandom::new(), format!("{protected}.{payload}").as_bytes());
        let signature = base64url(signature.map_err(|_| Error::Key)?);
        Ok(json!({ "protected": protected, "payload": payload, "signature": signature })
            .to_string()
            .into_bytes())
    }

    /// The public key, with its members in the order that its thumbprint needs (RFC 7638).
    fn jwk(&self) -> Value {
        // An uncompressed point: one byte that says so, then both coordinates.
        let (x, y) = self.key.public_key().as_ref()[1..].split_at(COORDINATE_BYTES);
        json!({ "crv": "P-256", "kty": "EC", "x": base64url(x), "y": base64url(y) })
    }
}

pub(crate) fn base64url(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

pub(crate) fn decode<T: DeserializeOwned>(answer: &Response<Bytes>) -> Result<T, Error> {
    serde_json::from_slice(answer.body()).map_err(|error| Error::Protocol(error.to_string()))
}

pub(crate) fn header(answer: &Response<Bytes>, name: &str) -> Result<String, Error> {
    let value = answer.headers().get(name).and_then(|value| value.to_str().ok());
    value.map(str::to_owned).ok_or_else(|| Error::Protocol(format!("it has no header {name}")))
}
