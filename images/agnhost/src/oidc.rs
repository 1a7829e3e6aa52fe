//! `test-service-account-issuer-discovery`: verifies a service account token using only OpenID Connect
//! discovery.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use base64ct::{Base64UrlUnpadded, Encoding as _};
use p256::Sec1Point;
use p256::ecdsa::signature::Verifier as _;
use p256::ecdsa::{Signature, VerifyingKey};
use serde_json::Value;

use crate::CommandResult;
use crate::clients::{fetch, service_account_token};
use crate::flags::Flags;
use crate::log::log;
use crate::net::lookup;

/// `test-service-account-issuer-discovery --token-path FILE --audience AUDIENCE`
pub async fn main(args: &[String]) -> CommandResult {
    let flags = Flags::parse(args, &["token-path", "audience"], &[])?;
    let path = flags.text("token-path").ok_or("--token-path is required")?;
    let token = fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
    log!("OK: Got token");
    let token = token.trim();
    let [header, claims, signature] = token.split('.').collect::<Vec<_>>()[..] else {
        return Err(format!("invalid token in {path}: expected a signed JWT"));
    };
    let header = json(header)?;
    let unverified_claims = json(claims)?;
    let issuer = unverified_claims["iss"].as_str().ok_or("invalid token: missing iss claim")?;
    log!("OK: got issuer {issuer}");
    let discovery = document(&format!("{issuer}/.well-known/openid-configuration")).await?;
    if discovery["issuer"] != issuer {
        return Err(format!("issuer mismatch: the discovery document specifies {}", discovery["issuer"]));
    }
    let keys = discovery["jwks_uri"].as_str().ok_or("invalid discovery document: missing jwks_uri")?;
    let keys = document(keys).await?;
    log!("OK: Constructed OIDC provider for issuer {issuer}");
    let signed = token.rsplit_once('.').map_or("", |(signed, _)| signed);
    verify(&header, &keys, signed, signature)?;
    log!("OK: Validated signature on JWT");
    check(&unverified_claims, flags.text("audience").unwrap_or_default())?;
    log!("OK: Got valid claims from token!");
    log!("{unverified_claims}");
    Ok(0)
}

fn bytes(text: &str) -> Result<Vec<u8>, String> {
    Base64UrlUnpadded::decode_vec(text).map_err(|error| format!("failed to decode token: {error}"))
}

fn json(part: &str) -> Result<Value, String> {
    serde_json::from_slice(&bytes(part)?).map_err(|error| format!("failed to decode token: {error}"))
}

/// Returns whether `url` points to the cluster's API server, the only server that may receive the pod's
/// token.
async fn is_cluster(url: &str) -> bool {
    let authority = url.strip_prefix("https://").and_then(|rest| rest.split('/').next()).unwrap_or_default();
    let host = authority.split(':').next().unwrap_or_default();
    let own = std::env::var("KUBERNETES_SERVICE_HOST").ok().and_then(|address| address.parse().ok());
    own.is_some() && lookup(host).await.ok() == own
}

async fn document(url: &str) -> Result<Value, String> {
    let bearer = if is_cluster(url).await { Some(service_account_token()?) } else { None };
    let text = fetch(url, bearer.as_deref()).await.map_err(|reason| format!("{url}: {reason}"))?;
    serde_json::from_str(&text).map_err(|error| format!("{url}: {error}"))
}

/// Verifies a JWT signature with the key identified by the header's `kid`.
fn verify(header: &Value, keys: &Value, signed: &str, signature: &str) -> Result<(), String> {
    if header["alg"] != "ES256" {
        return Err(format!("unsupported signature algorithm {}: expected ES256", header["alg"]));
    }
    let keys = keys["keys"].as_array().into_iter().flatten();
    let key = keys
        .clone()
        .find(|key| key["kid"] == header["kid"])
        .ok_or("token signing key not found in the issuer's key set")?;
    let coordinate = |name: &str| {
        let bytes = bytes(key[name].as_str().unwrap_or_default())?;
        <[u8; 32]>::try_from(bytes).map_err(|_| format!("invalid {name} coordinate in the issuer's key"))
    };
    let point = Sec1Point::from_affine_coordinates(&coordinate("x")?.into(), &coordinate("y")?.into(), false);
    let failed = |error: p256::ecdsa::Error| format!("failed to verify signature: {error}");
    let key = VerifyingKey::from_sec1_point(&point).map_err(failed)?;
    let signature = Signature::from_slice(&bytes(signature)?).map_err(failed)?;
    key.verify(signed.as_bytes(), &signature).map_err(failed)
}

fn check(claims: &Value, audience: &str) -> Result<(), String> {
    let audiences = &claims["aud"];
    if *audiences != audience
        && !audiences.as_array().is_some_and(|all| all.iter().any(|one| one == audience))
    {
        return Err(format!("expected audience {audience:?} got {audiences}"));
    }
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    if claims["exp"].as_u64().is_none_or(|end_s| end_s <= now_s) {
        return Err("the token has expired".to_owned());
    }
    Ok(())
}
