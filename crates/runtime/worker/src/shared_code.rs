//! Compiled code in a sealed memory file. Workers share its pages, and none can change them.

use std::fs::File;
use std::io;

use coracle_engine::ProgramError;
use coracle_engine::code::{CodeLoader, in_thread};
use coracle_images::Digest;
use coracle_util::budget::{Budget, Reservation, Resource};
use wasmtime::{Engine, Precompiled};

use crate::protocol::CodeInfo;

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

    #[test]
    fn sealed_code_cannot_change() {
        let file = super::seal(b"code").unwrap();
        assert!(file.write_at(b"x", 0).is_err() && file.set_len(0).is_err() && file.set_len(8).is_err());
    }
}
