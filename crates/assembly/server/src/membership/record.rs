//! A server's persistent identity: `server.json` in its data directory, mode 0600.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use coracle_hint::WithHint as _;
use coracle_key_rotation::key_files::RESTORE_HINT;
use coracle_util::datadir::MEMBER_FILE;
use coracle_util::{durable, sealed};
use serde::{Deserialize, Serialize};

use super::api::{JoinRequest, JoinResponse};

/// This server's identity, and what it needs to rejoin without its store. Created before the store is first opened.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberRecord {
    /// The store member ID.
    pub(crate) member_id: u64,
    /// The server name.
    pub(crate) name: String,
    /// `host:port` where its peers reach it.
    pub(crate) peer_address: String,
    /// Whether it joined an existing cluster instead of bootstrapping one.
    pub(crate) joined: bool,
    /// Whether it has joined but is not a voter yet, so that its store may still be empty.
    pub(crate) catching_up: bool,
    /// The API addresses of the other servers; empty if this is the only member.
    pub(crate) other_servers: Vec<SocketAddr>,
    /// Whether the last start was a cluster reset.
    pub(crate) was_reset: bool,
}

impl MemberRecord {
    /// The member ID of a store that was created without a record.
    pub(crate) const FIRST_MEMBER: u64 = 1;

    /// Creates a record with a random member ID and no peer address.
    pub(crate) fn new(name: &str) -> Self {
        let member_id = rand::random_range(1..=i64::MAX as u64);
        Self { member_id, name: name.to_owned(), ..Self::default() }
    }

    /// Creates the record of a server whose join request was accepted.
    ///
    /// # Errors
    /// If the response has no valid member ID.
    pub(crate) fn joined(request: JoinRequest, response: &JoinResponse) -> Result<Self> {
        let member_id =
            u64::from_str_radix(&response.member_id, 16).context("invalid member ID in join response")?;
        let JoinRequest { name, peer_address, .. } = request;
        Ok(Self { member_id, name, peer_address, joined: true, catching_up: true, ..Self::default() })
    }

    /// Creates the record for bootstrapping a cluster, or for an existing store that had no peers.
    pub(crate) fn bootstrap(store: &Path, name: &str, peer_address: String) -> Self {
        let mut record = Self { peer_address, ..Self::new(name) };
        if store.exists() {
            record.member_id = Self::FIRST_MEMBER;
        }
        record
    }

    /// Reads the record of a data directory; `None` when it has none.
    ///
    /// # Errors
    /// If the file cannot be read or is corrupt.
    pub fn load(dir: &Path) -> Result<Option<Self>> {
        let path = path(dir);
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(e).with_context(|| path.display().to_string()),
        };
        let parse = || anyhow::Ok(serde_json::from_slice(sealed::verify(&text)?)?);
        let record: Self =
            parse().with_context(|| format!("{} is corrupt", path.display())).hint(RESTORE_HINT)?;
        if record.member_id == 0 {
            bail!("{} is corrupt: member ID must not be 0", path.display());
        }
        Ok(Some(record))
    }

    /// Writes the record.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn save(&self, dir: &Path) -> Result<()> {
        let path = path(dir);
        let text = sealed::seal(&serde_json::to_vec_pretty(self)?);
        durable::write(&path, &text).with_context(|| format!("failed to write {}", path.display()))
    }

    /// The port of the peer address; 0 when it has none.
    pub(crate) fn peer_port(&self) -> u16 {
        self.peer_address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or_default()
    }
}

fn path(dir: &Path) -> PathBuf {
    dir.join(MEMBER_FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(MemberRecord::load(dir.path()).unwrap(), None);
        let record = MemberRecord::bootstrap(&dir.path().join("store"), "m", "127.0.0.1:2380".into());
        assert_ne!(record.member_id, 0);
        record.save(dir.path()).unwrap();
        assert_eq!(MemberRecord::load(dir.path()).unwrap().unwrap(), record);
        assert_eq!(record.peer_port(), 2380);
    }

    #[test]
    fn existing_store_retains_first_member_id() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(
            MemberRecord::bootstrap(dir.path(), "m", String::new()).member_id,
            MemberRecord::FIRST_MEMBER
        );
    }

    #[test]
    fn corrupt_record_error_names_file() {
        let dir = tempfile::tempdir().unwrap();
        let without_id = sealed::seal(&serde_json::to_vec(&MemberRecord::default()).unwrap());
        for text in ["", "{}", std::str::from_utf8(&without_id).unwrap()] {
            std::fs::write(dir.path().join(MEMBER_FILE), text).unwrap();
            assert!(
                format!("{:#}", MemberRecord::load(dir.path()).unwrap_err()).contains(MEMBER_FILE),
                "{text}"
            );
        }
    }
}
