//! Shares unchanged files with the root of an earlier image, so that a release writes only what has changed.
//!
//! Contents are compared byte by byte, so a corrupt file is never shared. A file that cannot be read is written again.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Seek as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use super::entries::{MODE_BITS, Member};
use super::{CHUNK_BYTES, Content, OWNER_FILE_BITS, UnpackError, Unpacker, WASM_MAGIC, read_full};
use crate::DiskError;

impl Unpacker {
    /// Links to files below `root` where possible. An unpacker must have written it, so that its symbolic links stay
    /// inside, and it must exist until [`Self::write`] returns.
    pub(crate) fn reuse_files_of(&mut self, root: &Path) {
        self.previous = Some(root.to_owned());
    }

    /// Returns the index of a regular file's content.
    pub(super) fn reuse_or_stage(
        &mut self,
        member: &Member,
        content: &mut dyn Read,
    ) -> Result<usize, UnpackError> {
        let Some((path, mut file)) = self.open_previous(member) else {
            return self.stage_content(content, member.mode);
        };
        let chunk_bytes = member.size.min(CHUNK_BYTES as u64) as usize;
        let mut new = vec![0; chunk_bytes];
        let mut old = vec![0; chunk_bytes];
        let mut equal_bytes = 0;
        while equal_bytes < member.size {
            let length = read_full(content, &mut new).map_err(UnpackError::from_read_error)?;
            let new = &new[..length];
            let old = &mut old[..length];
            // Staging computes a module's digest.
            let is_module = equal_bytes == 0 && new.starts_with(WASM_MAGIC);
            if length == 0 || is_module || file.read_exact(old).is_err() || *new != *old {
                file.rewind().map_err(DiskError::new("read", &path))?;
                return self
                    .stage_content(&mut file.take(equal_bytes).chain(new).chain(content), member.mode);
            }
            equal_bytes += length as u64;
        }
        self.contents.push(Content { path, module: None });
        Ok(self.contents.len() - 1)
    }

    /// Opens the earlier file with the same name, size and mode.
    fn open_previous(&self, member: &Member) -> Option<(PathBuf, File)> {
        let name = Path::new(OsStr::from_bytes(&member.name));
        let is_inside =
            name.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
        let path = self.previous.as_ref().filter(|_| is_inside)?.join(name);
        let found = path.symlink_metadata().ok()?;
        let expected = (member.size, member.mode | OWNER_FILE_BITS);
        if !found.is_file() || (found.len(), found.mode() & MODE_BITS) != expected {
            return None;
        }
        File::open(&path).ok().map(|file| (path, file))
    }
}
