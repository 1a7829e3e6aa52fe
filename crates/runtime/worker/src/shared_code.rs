//! Compiled code in a sealed memory file. Workers share its pages, and none can change them.
//!
//! The node pays for the file once. In addition, it counts in full for each worker that uses it: against the worker's
//! share of the node's memory, and against its pods' limits when the node decides what to kill.

use std::fs::File;
use std::io;
use std::sync::Arc;

use coracle_engine::ProgramError;
use coracle_engine::code::{CodeLoader, in_thread};
use coracle_images::Digest;
use coracle_util::budget::{Budget, Reservation, Resource};
use wasmtime::{Engine, Precompiled};

use crate::process::WorkerProcess;
use crate::protocol::CodeInfo;

/// A worker's code may take this many times the memory that is left for other code. Further modules fail to load.
const SHARE_WEIGHT: u64 = 4;
/// The code that a worker may use in addition to its pods' memory limits, in bytes. With more, it is the first to be
/// killed when the node is out of memory.
const UNCHARGED_BYTES: u64 = 64 << 20;

pub(crate) struct SharedCode {
    pub(crate) file: File,
    pub(crate) info: CodeInfo,
    memory: Reservation,
}

impl SharedCode {
    /// Loads the code of `module`, and charges it to the node's `budget`.
    pub(crate) async fn load(
        loader: CodeLoader,
        module: Digest,
        budget: Budget,
    ) -> Result<Self, ProgramError> {
        let (code, is_cached) = loader.load(module).await?;
        let memory = budget.reserve(Resource::Memory, code.len() as u64)?;
        let is_component = matches!(Engine::detect_precompiled(&code), Some(Precompiled::Component));
        let file =
            in_thread(move || seal(&code).map_err(|error| ProgramError::Interrupted(error.to_string())));
        Ok(Self { file: file.await?, info: CodeInfo { is_component, is_cached }, memory })
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.memory.amount()
    }

    /// Counts this code, which is that of `module`, for a worker. Fails if that exceeds the worker's share.
    pub(crate) fn charge_to(self: &Arc<Self>, process: &WorkerProcess, module: Digest) -> Result<(), String> {
        let node = self.memory.budget();
        let free =
            node.limit(Resource::Memory).unwrap_or(u64::MAX).saturating_sub(node.used(Resource::Memory));

        let mut held = process.code.lock();
        let bytes = held.values().map(|code| code.bytes()).sum::<u64>() + self.bytes();
        if !held.contains_key(&module) && bytes > free.saturating_mul(SHARE_WEIGHT) {
            return Err(format!(
                "failed to load module: the compiled code of namespace {} exceeds its share of the node's memory",
                process.namespace
            ));
        }
        held.insert(module, Arc::clone(self));
        Ok(())
    }
}

/// The size of the code that a worker holds, in bytes.
pub(crate) fn held_bytes(process: &WorkerProcess) -> u64 {
    process.code.lock().values().map(|code| code.bytes()).sum()
}

/// Whether a worker that uses `used_bytes` has more code than its pods' limits leave room for. Killing another
/// namespace's pod would then make that pod pay for the code.
pub(crate) fn exceeds_pod_limits(process: &WorkerProcess, used_bytes: u64) -> bool {
    let pods = process.pods();
    let limits = pods.iter().filter_map(|pod| pod.parts.account.budget().limit(Resource::Memory));
    is_overdrawn(held_bytes(process), used_bytes, limits.fold(0, u64::saturating_add))
}

fn is_overdrawn(code_bytes: u64, used_bytes: u64, limit_bytes: u64) -> bool {
    code_bytes.saturating_sub(UNCHARGED_BYTES) > limit_bytes.saturating_sub(used_bytes)
}

#[cfg(target_os = "linux")]
fn seal(code: &[u8]) -> io::Result<File> {
    use std::io::Write as _;

    use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

    let mut file = File::from(memfd_create("coracle-code", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    file.write_all(code)?;
    fcntl_add_seals(&file, SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL)?;
    Ok(file)
}

#[cfg(not(target_os = "linux"))]
fn seal(_: &[u8]) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    // Threat model: Hostile compilation
    #[tokio::test]
    async fn one_worker_cannot_take_all_memory_for_code() {
        let node = Budget::default();
        node.set_limit(Resource::Memory, Some(100));
        let worker = |namespace| WorkerProcess::new(namespace, coracle_util::ipc::Channel::pair().unwrap().0);
        let load = |process: &WorkerProcess, module: &[u8], bytes| {
            let memory = node.reserve(Resource::Memory, bytes).unwrap();
            let info = CodeInfo { is_component: false, is_cached: false };
            let code = Arc::new(SharedCode { file: seal(module).unwrap(), info, memory });
            code.charge_to(process, Digest::of(module)).is_ok()
        };
        let attacker = worker("a");
        assert!(load(&attacker, b"first", 80));
        assert!(!load(&attacker, b"second", 10));
        assert!(load(&worker("b"), b"second", 10));
    }

    // Threat model: Compiled code and memory images; Hostile compilation
    #[test]
    fn code_counts_against_what_the_limits_leave() {
        for (code_mib, used_mib, limit_mib, expected) in [
            (64, 500, 0, false),
            (65, 0, 0, true),
            (140, 10, 32, true),
            (140, 10, 128, false),
            (140, 100, 128, true),
        ] {
            assert_eq!(is_overdrawn(code_mib << 20, used_mib << 20, limit_mib << 20), expected, "{code_mib}");
        }
    }

    // Threat model: Worker file access
    #[test]
    fn sealed_code_cannot_change() {
        let file = seal(b"code").unwrap();
        assert!(file.write_at(b"x", 0).is_err() && file.set_len(0).is_err() && file.set_len(8).is_err());
    }
}
