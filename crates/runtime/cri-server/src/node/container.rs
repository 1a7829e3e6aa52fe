//! One container: its configuration, and its state machine, which only goes forward:
//! created, running, exited.

use std::path::PathBuf;
use std::sync::Arc;

use coracle_containers::backend::RunningContainer;
use coracle_cri::runtime::v1 as cri;
use coracle_images::Reference;
use coracle_wasi::account::Account;
use coracle_wasi::account::PodAccount;
use coracle_wasi::exit::Exit;
use coracle_wasi::process::Signals;
use coracle_wasi::usage::Usage;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::launch::{HostPaths, PreparedContainer};
use crate::record::ContainerRecord;

/// A container. Of its configuration only the resource limits ever change.
pub(crate) struct Container {
    pub(crate) id: String,
    pub(crate) sandbox_id: String,
    pub(crate) config: cri::ContainerConfig,
    pub(crate) image_id: String,
    pub(crate) image_ref: String,
    /// A reference to the image by digest.
    pinned_image: String,
    pub(crate) created_at: i64,
    /// On the host; none when the sandbox has no log directory.
    pub(crate) log_path: Option<PathBuf>,
    /// Holds only the limits. The backend has the account that guests are charged to.
    pub(crate) account: Arc<Account>,
    /// As last measured.
    pub(super) usage: Mutex<Usage>,
    /// Empty unless the container runs.
    pub(super) paths: Mutex<HostPaths>,
    /// The main module's metadata, parsed on first use.
    pub(crate) module_info: tokio::sync::OnceCell<Box<serde_json::Value>>,
    pub(crate) resources: Mutex<cri::LinuxContainerResources>,
    pub(crate) signals: Signals,
    /// Built by CreateContainer and consumed by StartContainer; no larger than what a running container
    /// holds. `None` after a runtime restart.
    pub(super) prepared: Mutex<Option<PreparedContainer>>,
    /// Set while the container runs.
    pub(super) running: Mutex<Option<Arc<dyn RunningContainer>>>,
    pub(super) phase: watch::Sender<Phase>,
}

/// A container's lifecycle phase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Phase {
    Created,
    /// StartContainer is in progress; the guest is not running yet.
    Starting,
    Running {
        started_at: i64,
    },
    Exited {
        started_at: i64,
        finished_at: i64,
        exit: Exit,
    },
    /// Being removed without ever having started; it can no longer start.
    Removing,
}

impl Phase {
    fn state(&self) -> cri::ContainerState {
        match self {
            Self::Created | Self::Starting | Self::Removing => cri::ContainerState::ContainerCreated,
            Self::Running { .. } => cri::ContainerState::ContainerRunning,
            Self::Exited { .. } => cri::ContainerState::ContainerExited,
        }
    }

    /// Returns the start and finish times (0 if not reached) and the exit status.
    fn times(self) -> (i64, i64, Option<Exit>) {
        match self {
            Self::Created | Self::Starting | Self::Removing => (0, 0, None),
            Self::Running { started_at } => (started_at, 0, None),
            Self::Exited { started_at, finished_at, exit } => (started_at, finished_at, Some(exit)),
        }
    }
}

impl Container {
    pub(super) fn from_record(
        record: ContainerRecord,
        log_path: Option<PathBuf>,
        pod: Arc<PodAccount>,
    ) -> Self {
        let config = record.config.unwrap_or_default();
        let linux = config.linux.as_ref().and_then(|linux| linux.resources.clone());
        let resources = linux.unwrap_or_default();
        let exit = Exit {
            code: record.exit_code,
            reason: record.reason,
            message: record.message,
            ..Exit::default()
        };
        let phase = match (record.started_at, record.finished_at) {
            (0, 0) => Phase::Created,
            (started_at, 0) => Phase::Running { started_at },
            (started_at, finished_at) => Phase::Exited { started_at, finished_at, exit },
        };
        let account = Arc::new(Account::new(0, pod));
        account.set_limits(&resources);
        Self {
            id: record.id,
            sandbox_id: record.sandbox_id,
            pinned_image: digest_reference(&record.image_ref, &record.image_id),
            image_id: record.image_id,
            image_ref: record.image_ref,
            created_at: record.created_at,
            log_path,
            account,
            resources: Mutex::new(resources),
            signals: Signals::default(),
            prepared: Mutex::new(None),
            running: Mutex::new(None),
            usage: Mutex::default(),
            paths: Mutex::default(),
            module_info: Default::default(),
            phase: watch::Sender::new(phase),
            config,
        }
    }

    pub(super) fn to_record(&self) -> ContainerRecord {
        let (started_at, finished_at, exit) = self.phase().times();
        let exit = exit.unwrap_or_default();
        let mut config = self.config.clone();
        config.linux.get_or_insert_default().resources = Some(self.resources.lock().clone());
        ContainerRecord {
            id: self.id.clone(),
            sandbox_id: self.sandbox_id.clone(),
            config: Some(config),
            image_id: self.image_id.clone(),
            image_ref: self.image_ref.clone(),
            created_at: self.created_at,
            started_at,
            finished_at,
            exit_code: exit.code,
            reason: exit.reason,
            message: exit.message,
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase.borrow().clone()
    }

    /// What runs in the container, while it runs.
    pub(crate) fn running(&self) -> Option<Arc<dyn RunningContainer>> {
        self.running.lock().clone()
    }

    /// The usage as of the last [`Self::measure`], or of the exit.
    pub(crate) fn usage(&self) -> Usage {
        self.usage.lock().clone()
    }

    /// Updates the usage of a running container.
    pub(crate) async fn measure(&self) {
        let Some(running) = self.running() else { return };
        if let Some(usage) = running.usage().await
            && let Some(_still_running) = &*self.running.lock()
        {
            *self.usage.lock() = Usage { measured_at: Some(super::now_ns()), ..usage };
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(*self.phase.borrow(), Phase::Exited { .. } | Phase::Removing)
    }

    pub(crate) fn is_running(&self) -> bool {
        matches!(*self.phase.borrow(), Phase::Running { .. })
    }

    /// Moves from `Created` to `Starting`. Returns `false` in any other phase.
    pub(super) fn try_mark_starting(&self) -> bool {
        self.phase.send_if_modified(|phase| {
            let created = *phase == Phase::Created;
            if created {
                *phase = Phase::Starting;
            }
            created
        })
    }

    /// Prevents any future start. Returns `false` if the container is starting or running.
    pub(super) fn mark_removing(&self) -> bool {
        let mut is_removable = false;
        self.phase.send_if_modified(|phase| {
            let created = *phase == Phase::Created;
            if created {
                *phase = Phase::Removing;
            }
            is_removable = matches!(phase, Phase::Removing | Phase::Exited { .. });
            created
        });
        is_removable
    }

    pub(crate) fn state(&self) -> cri::ContainerState {
        self.phase.borrow().state()
    }

    /// The image as the user specified it, if the kubelet passed that on.
    fn image(&self) -> cri::ImageSpec {
        let spec = self.config.image.clone().unwrap_or_default();
        cri::ImageSpec {
            image: if spec.user_specified_image.is_empty() {
                self.image_ref.clone()
            } else {
                spec.user_specified_image.clone()
            },
            ..spec
        }
    }

    /// The container as reported by ListContainers.
    pub(crate) fn summary(&self) -> cri::Container {
        cri::Container {
            id: self.id.clone(),
            pod_sandbox_id: self.sandbox_id.clone(),
            metadata: self.config.metadata.clone(),
            image: Some(self.image()),
            image_ref: self.image_id.clone(),
            state: self.state().into(),
            created_at: self.created_at,
            labels: self.config.labels.clone(),
            annotations: self.config.annotations.clone(),
            image_id: self.image_id.clone(),
        }
    }

    pub(crate) fn status(&self) -> cri::ContainerStatus {
        // Read the phase once, or a concurrent exit could be reported without its exit code.
        let phase = self.phase();
        let state = phase.state().into();
        let (started_at, finished_at, exit) = phase.times();
        let Exit { code: exit_code, reason, message, is_worker_failure } = exit.unwrap_or_default();

        let mut annotations = self.config.annotations.clone();
        if is_worker_failure {
            annotations.insert(coracle_cri::WORKER_FAILED.to_owned(), "true".to_owned());
        }

        let log_path = self.log_path.as_ref().map(|path| path.display().to_string());
        cri::ContainerStatus {
            id: self.id.clone(),
            metadata: self.config.metadata.clone(),
            state,
            created_at: self.created_at,
            started_at,
            finished_at,
            exit_code,
            image: Some(self.image()),
            image_ref: self.pinned_image.clone(),
            reason,
            message,
            labels: self.config.labels.clone(),
            annotations,
            mounts: self.config.mounts.clone(),
            log_path: log_path.unwrap_or_default(),
            resources: Some(cri::ContainerResources {
                linux: Some(self.resources.lock().clone()),
                windows: None,
            }),
            image_id: self.image_id.clone(),
            user: None,
            stop_signal: cri::Signal::RuntimeDefault.into(),
        }
    }
}

/// Returns `repository@digest` of the index, if `requested` is a multi-platform image. As with containerd, the status
/// reports that digest, which is the one that is signed and that works on every platform.
pub(super) fn index_reference(image: &coracle_images::ImageInfo, requested: &str) -> Option<String> {
    let requested: Reference = requested.parse().ok()?;
    let mut names = image.repo_digests.iter().filter_map(|name| name.parse::<Reference>().ok());
    let index = names.find(|reference| {
        reference.repository() == requested.repository()
            && reference.digest() != Some(image.id)
            && requested.digest().is_none_or(|digest| reference.digest() == Some(digest))
    });
    index.map(|reference| reference.to_string())
}

/// Returns `repository@digest`, or only the digest for an unnamed image.
fn digest_reference(image_ref: &str, image_id: &str) -> String {
    let named = image_ref.parse::<Reference>().ok().zip(image_id.parse().ok());
    named.map_or_else(
        || image_id.to_owned(),
        |(name, id)| name.with_digest(name.digest().unwrap_or(id)).to_string(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_the_index_of_a_multi_platform_image() {
        let [id, index] = [b"a", b"b"].map(|content| coracle_images::Digest::of(content));
        let names = [id, index].map(|digest| format!("a.test/web@{digest}"));
        let image = coracle_images::ImageInfo {
            id,
            repo_tags: Vec::new(),
            repo_digests: names.to_vec(),
            size: 0,
            builtin: false,
            has_manifest: true,
        };
        let found = index_reference(&image, "a.test/web:v1").unwrap();
        assert_eq!(digest_reference(&found, &id.to_string()), names[1]);
        assert_eq!(index_reference(&image, &names[0]), None);
        assert_eq!(index_reference(&image, "a.test/other:v1"), None);
    }

    #[test]
    fn remove_and_start_are_mutually_exclusive() {
        let container = Container::from_record(ContainerRecord::default(), None, Arc::default());
        assert!(container.try_mark_starting());
        assert!(
            !container.try_mark_starting() && !container.mark_removing(),
            "a starting container must be stopped before removal"
        );
        container.phase.send_replace(Phase::Running { started_at: 1 });
        assert!(!container.mark_removing());
        // The start failed or was canceled.
        container.phase.send_replace(Phase::Created);
        assert!(container.mark_removing() && container.mark_removing());
        assert!(!container.try_mark_starting(), "a container that is being removed must not start");
    }
}
