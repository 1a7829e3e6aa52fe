//! A second copy of a node's credentials, from which corrupt or missing files are restored. No server can
//! replace a lost key, so without it the device would need a new token, and so a site visit.
//!
//! The files stay authoritative: the copy follows them whenever they are at least as sound as it is.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_hint::WithHint as _;
use coracle_pki::{Credential, integrity, tls};
use coracle_util::{corruption, durable, sealed};
use serde::{Deserialize, Serialize};

pub(crate) const COPY_FILE: &str = "credentials.bak";
/// The file that marks a join as complete.
const SERVER_FILE: &str = "server";
const FILES: [&str; 6] = ["ca.crt", "client.key", "client.crt", "serving.key", "serving.crt", SERVER_FILE];

/// The content of [`FILES`] by name. A missing file is absent.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    files: BTreeMap<String, String>,
}

/// How sound a set of credentials is, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Soundness {
    /// The named file is missing or corrupt.
    Unusable(&'static str),
    /// The files parse, but the CA did not sign the certificates. Other distributions use several CAs.
    Unverified,
    Verified,
}

/// Returns the credentials in `dir`, or their copy if they are corrupt; `None` if the node has not joined. Also
/// repairs whichever is worse. A failed repair is only logged, so that the agent starts on a read-only disk.
///
/// # Errors
/// If a file cannot be read, or both the credentials and their copy are corrupt.
pub(crate) fn load(dir: &Path) -> Result<Option<Snapshot>> {
    let current = Snapshot::read(dir)?;
    let copy = Snapshot::read_copy(dir)?;
    let (sound, repaired) = match (copy, current.soundness()) {
        (Some(copy), _) if copy == current => (current, Ok(())),
        (Some(copy), soundness) if soundness < copy.soundness() || current.differs_only_in_server(&copy) => {
            let restored = copy.restore(dir, &current);
            (copy, restored)
        }
        (_, Soundness::Unusable(_)) if !current.files.contains_key(SERVER_FILE) => return Ok(None),
        (_, Soundness::Unusable(file)) => {
            bail!(anyhow!("{} is missing or corrupt", dir.join(file).display()).hint(format!(
                "delete the Node and {}, then start the agent with a new token",
                dir.display()
            )))
        }
        _ => (current, update_copy(dir)),
    };

    if let Err(error) = repaired {
        tracing::warn!(error = format!("{error:#}"), "failed to keep two copies of the node's credentials");
    }
    Ok(Some(sound))
}

/// Updates the copy after the credentials have changed, unless they are incomplete.
///
/// # Errors
/// If a file cannot be read, or the copy cannot be written.
pub(crate) fn update_copy(dir: &Path) -> Result<()> {
    let current = Snapshot::read(dir)?;
    let path = dir.join(COPY_FILE);
    if matches!(current.soundness(), Soundness::Unusable(_)) {
        return Ok(());
    }
    durable::write(&path, sealed::seal(&serde_json::to_vec(&current)?))
        .with_context(|| format!("failed to write {}", path.display()))
}

impl Snapshot {
    fn read(dir: &Path) -> Result<Self> {
        let mut files = BTreeMap::new();
        for name in FILES {
            // Text that is not UTF-8 is as corrupt as none.
            let text = read(&dir.join(name))?.map(|bytes| String::from_utf8(bytes).unwrap_or_default());
            files.extend(text.map(|text| (name.to_owned(), text)));
        }
        Ok(Self { files })
    }

    /// `None` if the copy is missing or corrupt.
    fn read_copy(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(COPY_FILE);
        let Some(bytes) = read(&path)? else { return Ok(None) };
        let copy = sealed::verify(&bytes).ok().and_then(|json| serde_json::from_slice(json).ok());
        if copy.is_none() {
            corruption::report(&path, "copying the credentials again");
        }
        Ok(copy)
    }

    /// The content of one file; empty if it is missing.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.files.get(name).map_or("", String::as_str)
    }

    fn soundness(&self) -> Soundness {
        let pairs = [("client.crt", "client.key"), ("serving.crt", "serving.key")];
        for (cert, key) in pairs {
            let credential =
                Credential { cert_pem: self.text(cert).to_owned(), key_pem: self.text(key).to_owned() };
            if !integrity::is_intact_key(&credential.key_pem) {
                return Soundness::Unusable(key);
            }
            if tls::to_certified_key(&credential).is_err() {
                return Soundness::Unusable(cert);
            }
        }
        if !integrity::is_intact_ca(self.text("ca.crt")) {
            return Soundness::Unusable("ca.crt");
        }
        if coracle_client::ApiServers::new(&[self.text(SERVER_FILE).trim()]).is_err() {
            return Soundness::Unusable(SERVER_FILE);
        }
        let is_signed =
            pairs.iter().all(|(cert, _)| integrity::is_signed_by(self.text(cert), self.text("ca.crt")));
        if is_signed { Soundness::Verified } else { Soundness::Unverified }
    }

    /// A corrupt URL may still be valid, but it never changes without the certificates.
    fn differs_only_in_server(&self, other: &Self) -> bool {
        FILES.iter().all(|name| (self.text(name) == other.text(name)) != (*name == SERVER_FILE))
    }

    fn restore(&self, dir: &Path, current: &Self) -> Result<()> {
        for name in FILES.into_iter().filter(|name| self.text(name) != current.text(name)) {
            let path = dir.join(name);
            corruption::report(&path, "restoring it from its copy");
            durable::write(&path, self.text(name))
                .with_context(|| format!("failed to restore {}", path.display()))?;
        }
        Ok(())
    }
}

fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    match corruption::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("failed to read {}", path.display())),
    }
}
