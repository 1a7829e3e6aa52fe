//! The target for JSON Web Tokens.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use coracle_pki::tokens::{OidcKeys, Verifier, unverified_issuer};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};

const ISSUER: &str = "issuer";
const AUDIENCE: &str = "api";
const NOW_S: i64 = 1000;

struct Keys {
    signing: EcdsaKeyPair,
    service_accounts: Verifier,
    oidc: OidcKeys,
}

static KEYS: LazyLock<Keys> = LazyLock::new(|| {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let signing = EcdsaKeyPair::from_pkcs8(algorithm, key.serialized_der(), &SystemRandom::new()).unwrap();
    let service_accounts = Verifier::new([key.serialize_pem().as_str()], ISSUER).unwrap();
    let oidc = OidcKeys::parse(&service_accounts.key_set()).unwrap();
    Keys { signing, service_accounts, oidc }
});

/// Verifies a token as that of a ServiceAccount and of an OIDC issuer. The lines of the input are the header, the
/// claims, and optionally another issuer's key set. Only a token with a valid signature may be accepted.
pub fn jwt(data: &[u8]) -> bool {
    assert!(!is_accepted(&String::from_utf8_lossy(data)), "a forged token was accepted");

    let mut lines = data.split(|byte| *byte == b'\n');
    let [header, claims] = [(); 2].map(|()| URL_SAFE_NO_PAD.encode(lines.next().unwrap_or_default()));
    let message = format!("{header}.{claims}");
    assert!(!is_accepted(&format!("{message}.")), "an unsigned token was accepted");

    let signature = KEYS.signing.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
    let token = format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature));
    if let Ok(set) = serde_json::from_slice(lines.next().unwrap_or_default())
        && let Ok(keys) = OidcKeys::parse(&set)
    {
        let _ = keys.verify(&token, ISSUER, &[AUDIENCE.to_owned()], NOW_S);
    }
    is_accepted(&token)
}

fn is_accepted(token: &str) -> bool {
    let issuer = unverified_issuer(token);
    let bound = KEYS.service_accounts.verify(token, &[AUDIENCE], NOW_S);
    if let Ok(claims) = &bound {
        assert_eq!(claims.iss, ISSUER);
        assert!(issuer.is_none_or(|issuer| issuer == ISSUER), "the two parsers read different issuers");
    }
    let legacy = KEYS.service_accounts.verify_legacy(token);
    let oidc = KEYS.oidc.verify(token, ISSUER, &[AUDIENCE.to_owned()], NOW_S);
    bound.is_ok() || legacy.is_ok() || matches!(oidc, Ok(Some(_)))
}
