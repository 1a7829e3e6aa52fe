//! Checks a server's `pki` directory before it is loaded.
//!
//! Loading generates whatever is missing. For an existing cluster, that would lock out every node or make
//! every Secret unreadable, so a missing or corrupt file stops the server instead.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_apiserver::config::Encryption;
use coracle_hint::WithHint as _;
use coracle_pki::integrity::{is_intact_ca, is_intact_key};
use coracle_store::Kv;
use coracle_util::durable;

/// The remedy for a server file that cannot be rebuilt.
pub const RESTORE_HINT: &str = "run `coracle backup restore`, or if other servers are running, \
    remove this one with `coracle admin store member remove` and join it again with an empty data directory";

const COPY_HINT: &str = "copy the file from another server of this cluster";

const CAS: [&str; 3] = ["ca", "peer-ca", "front-proxy-ca"];

/// Prepares the keys in the data directory `dir` for loading. `has_record`: it has a member record.
///
/// # Errors
/// If the cluster exists and one of its key files is missing, unreadable or corrupt.
pub fn prepare(dir: &Path, has_record: bool) -> Result<()> {
    let pki = dir.join("pki");
    // Both are created only after the keys.
    if !has_record && !dir.join("store").exists() {
        return CAS.iter().try_for_each(|name| set_aside_lone_key(&pki, name));
    }
    check_all(dir)
}

/// Checks the key files of an existing cluster in the data directory `dir`.
///
/// # Errors
/// If one is missing, unreadable or corrupt.
pub fn check_all(dir: &Path) -> Result<()> {
    let pki = dir.join("pki");
    for name in CAS {
        check(&pki.join(format!("{name}.crt")), is_intact_ca)?;
        check(&pki.join(format!("{name}.key")), is_intact_key)?;
    }
    check(&pki.join("sa.key"), is_intact_key)?;
    check(&pki.join("encryption.yaml"), |text| Encryption::parse(text).is_ok())
}

/// Checks the generated encryption keys against the stored Secrets and Runs. A flipped bit leaves a valid file, with
/// which the server would encrypt new Secrets that no other server could read.
///
/// # Errors
/// If the keys decrypt none of them, or the store fails.
pub async fn check_encryption(dir: &Path, encryption: &Encryption, kv: &dyn Kv) -> Result<()> {
    ensure!(
        !encryption
            .decrypts_nothing(kv)
            .await
            .context("failed to read Secrets and Runs from the datastore")?,
        anyhow!(
            "{} is corrupt: its keys do not decrypt the stored Secrets and Runs",
            dir.join("pki/encryption.yaml").display()
        )
        .hint([
            COPY_HINT,
            RESTORE_HINT,
            "to start anyway, pass the file to --encryption-provider-config"
        ])
    );
    Ok(())
}

fn check(path: &Path, is_intact: fn(&str) -> bool) -> Result<()> {
    let problem = match std::fs::read(path) {
        Ok(bytes) if std::str::from_utf8(&bytes).is_ok_and(is_intact) => return Ok(()),
        Ok(_) => "corrupt",
        Err(error) if error.kind() == ErrorKind::NotFound => "missing",
        Err(error) => return Err(error).with_context(|| format!("failed to read {}", path.display())),
    };
    Err(anyhow!("{} is {problem}", path.display()).hint([COPY_HINT, RESTORE_HINT]))
}

/// A power loss during the first start can leave a CA's key without its certificate. Nothing uses it yet.
fn set_aside_lone_key(pki: &Path, name: &str) -> Result<()> {
    let key = pki.join(format!("{name}.key"));
    if key.exists() && !key.with_extension("crt").exists() {
        tracing::warn!(path = %key.display(), "renaming CA key that has no certificate, and generating a new CA");
        durable::rename(&key, &key.with_extension("key.unused"))
            .with_context(|| format!("failed to rename {}", key.display()))?;
    }
    Ok(())
}
