//! Keeps the generated ServiceAccount signing key, `pki/sa.key`, retired once flags have replaced it.
//!
//! The file remains, because it also seals the encryption keys. A server that is added or restored without the flags
//! would trust it again, so the store records the retirement and such a server does not start.

use anyhow::{Context as _, Result, anyhow};
use coracle_apiserver::config::TOKEN_ISSUER;
use coracle_hint::WithHint as _;
use coracle_pki::tokens::{Signer, Verifier};
use coracle_pki::{Pki, SecurityConfig};
use coracle_store::{DeleteRequest, KeyRange, Kv, Op, PutRequest, RangeRequest, TxnRequest};

/// The store has this prefix, followed by the key ID, while a generated key is retired.
const RETIRED_PREFIX: &str = "/coracle/pki/retired-token-keys/";

/// How a server uses the generated key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyUse {
    SignsByDefault,
    /// The flag names the generated key, which reverses its retirement.
    SignsExplicitly,
    Verifies,
    Unused,
}

/// Compares this server's token keys with the store's record, and updates the record.
///
/// # Errors
/// If the server would use a retired key by default, or the store cannot be read.
pub async fn check_retirement(
    kv: &dyn Kv,
    pki: &Pki,
    flags: &SecurityConfig,
    signer: &Signer,
    verifier: &Verifier,
) -> Result<()> {
    let id = pki.token_signer(TOKEN_ISSUER)?.key_id().to_owned();
    let key_use = match &flags.service_account_signing_key_file {
        None => KeyUse::SignsByDefault,
        Some(_) if signer.key_id() == id => KeyUse::SignsExplicitly,
        Some(_) if verifier.has_key(&id) => KeyUse::Verifies,
        Some(_) => KeyUse::Unused,
    };
    let key = format!("{RETIRED_PREFIX}{id}");
    let found = kv.range(RangeRequest::new(KeyRange::Key(key.clone().into()))).await;
    let was_retired = !found.context("failed to check whether pki/sa.key is retired")?.kvs.is_empty();
    let change = match (was_retired, is_retired_after(key_use, was_retired)?) {
        (false, true) => Op::Put(PutRequest::new(key, "retired".to_owned())),
        (true, false) => Op::Delete(DeleteRequest { range: KeyRange::Key(key.into()), prev_kv: false }),
        _ => return Ok(()),
    };
    // A server must be able to start when the store is over its quota.
    if let Err(error) = kv.txn(TxnRequest { success: vec![change], ..TxnRequest::default() }).await {
        tracing::warn!(%error, "failed to record whether pki/sa.key is retired");
    }
    Ok(())
}

/// Whether the generated key is retired once a server has started with `key_use`. Fails if it must not start.
fn is_retired_after(key_use: KeyUse, was_retired: bool) -> Result<bool> {
    match key_use {
        KeyUse::SignsByDefault if was_retired => {
            Err(anyhow!("the ServiceAccount signing key pki/sa.key is retired").hint([
                "pass the cluster's current key to --service-account-signing-key-file",
                "to trust the retired key again, pass that file instead",
            ]))
        }
        KeyUse::SignsByDefault | KeyUse::SignsExplicitly => Ok(false),
        // A server may restart with its previous flags while the others are retiring the key.
        KeyUse::Verifies => Ok(was_retired),
        KeyUse::Unused => Ok(true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_explicit_flag_reverses_a_retirement() {
        for (key_use, expected) in [
            (KeyUse::SignsByDefault, [Some(false), None]),
            (KeyUse::SignsExplicitly, [Some(false), Some(false)]),
            (KeyUse::Verifies, [Some(false), Some(true)]),
            (KeyUse::Unused, [Some(true), Some(true)]),
        ] {
            let results = [false, true].map(|was_retired| is_retired_after(key_use, was_retired).ok());
            assert_eq!(results, expected, "{key_use:?}");
        }
    }
}
