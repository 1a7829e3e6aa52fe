//! The phases of the node's DaemonSet updates, which decide whether the old or the new pod runs.
//!
//! They are stored outside the pods' directories, because a failure must be remembered after the failed pod's files
//! are removed. If the file is lost, unreported updates start again from the beginning.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use coracle_util::{durable, sealed};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::disk;
use crate::plan::update::Phase;

/// The updates by the UID of their replacement.
pub(crate) struct Updates {
    /// `None` on a fake node.
    path: Option<PathBuf>,
    stored: Mutex<Stored>,
    writing: tokio::sync::Mutex<()>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Stored {
    updates: BTreeMap<String, Update>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Update {
    predecessor: String,
    phase: Phase,
}

impl Updates {
    pub(super) fn load(config: &Config) -> Self {
        let path = config.is_real_node().then(|| config.checkpoint_dir().join("updates.json"));
        let stored = path.as_deref().and_then(|path| {
            disk::load_json::<Stored>(path, "unreported application updates start again").unwrap_or_else(|error| {
                tracing::warn!(path = %path.display(), %error, "failed to load the state of application updates");
                None
            })
        });
        Self { path, stored: Mutex::new(stored.unwrap_or_default()), writing: tokio::sync::Mutex::default() }
    }

    /// The phase of a replacement.
    pub(crate) fn phase(&self, uid: &str) -> Option<Phase> {
        self.stored.lock().updates.get(uid).map(|update| update.phase.clone())
    }

    /// The UIDs and phases of the pods that claim to replace a pod.
    pub(crate) fn replacements(&self, uid: &str) -> Vec<(String, Phase)> {
        let stored = self.stored.lock();
        let found = stored.updates.iter().filter(|(_, update)| update.predecessor == uid);
        found.map(|(uid, update)| (uid.clone(), update.phase.clone())).collect()
    }

    /// Durably sets the phase of a replacement, and drops the updates of pods that no longer exist.
    ///
    /// # Errors
    /// If the file cannot be written. The phase then changes anyway, so that a full disk does not prevent a rollback,
    /// unless that would stop the predecessor.
    pub(crate) async fn set(
        &self,
        (uid, predecessor): (&str, &str),
        phase: Phase,
        exists: impl Fn(&str) -> bool,
    ) -> io::Result<()> {
        let _writing = self.writing.lock().await;
        let is_switch = phase.is_switch();
        let mut next = self.stored.lock().clone();
        // Other phases are also set at startup, before all pods are known.
        if is_switch {
            next.updates.retain(|uid, update| {
                exists(uid) || (update.predecessor != predecessor && exists(&update.predecessor))
            });
        }
        next.updates.insert(uid.to_owned(), Update { predecessor: predecessor.to_owned(), phase });
        let mut written = Ok(());
        if let Some(path) = self.path.clone() {
            let content = sealed::seal(&serde_json::to_vec(&next)?);
            written = tokio::task::spawn_blocking(move || durable::write(&path, content)).await?;
        }
        if written.is_ok() || !is_switch {
            *self.stored.lock() = next;
        }
        written
    }
}
