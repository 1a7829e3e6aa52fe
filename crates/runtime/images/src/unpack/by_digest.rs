//! Builds a file tree from contents that are identified by digest, as in a Spin application. The limits and path
//! checks are those of tar layers. Names in archives are ignored.

use std::collections::HashMap;
use std::io::Read;

use coracle_confinement::job::Parent;
use tar::EntryType;

use super::tree::TreeEntry;
use super::{Limits, Meter, UnpackError, Unpacker, decompress, for_each_member, printable};
use crate::{Digest, Hasher};

/// The mode of every file.
const FILE_MODE: u32 = 0o644;

/// Collects file contents by digest, and then creates files from them at the requested paths.
pub(crate) struct DigestUnpacker<'a> {
    unpacker: Unpacker<'a>,
    /// The index and size in bytes of each content.
    contents: HashMap<Digest, (usize, u64)>,
    /// The total size of the placed files. One content can be placed many times.
    placed_bytes: u64,
}

impl<'a> DigestUnpacker<'a> {
    pub(crate) fn new(parent: &'a Parent, limits: Limits) -> Self {
        Self { unpacker: Unpacker::new(parent, limits), contents: HashMap::new(), placed_bytes: 0 }
    }

    /// Whether this content was added.
    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.contents.contains_key(digest)
    }

    /// Adds the content of one file.
    pub(crate) fn add(&mut self, source: impl Read) -> Result<Digest, UnpackError> {
        let mut meter = self.meter(source);
        let digest = self.stage(&mut meter)?;
        self.unpacker.bytes = meter.read;
        Ok(digest)
    }

    /// Adds the contents of the regular files in a tar archive, which may be compressed.
    pub(crate) fn add_archive(&mut self, source: impl Read) -> Result<(), UnpackError> {
        let mut meter = self.meter(decompress(source).map_err(UnpackError::from_read_error)?);
        for_each_member::<UnpackError>(&mut meter, |member, content| {
            self.unpacker.count_member()?;
            if matches!(member.kind, EntryType::Regular | EntryType::Continuous) {
                self.stage(content)?;
            }
            Ok(())
        })?;
        self.unpacker.bytes = meter.read;
        Ok(())
    }

    /// Adds the files of an ordinary layer at their own paths.
    pub(crate) fn apply_layer(&mut self, source: impl Read) -> Result<(), UnpackError> {
        self.unpacker.apply_layer(source).map(drop)
    }

    /// Creates the file `path` with a content that was added.
    pub(crate) fn place(&mut self, path: &str, digest: &Digest) -> Result<(), UnpackError> {
        let invalid = |problem: String| UnpackError::Name { name: printable(path), problem };
        let &(index, bytes) =
            self.contents.get(digest).ok_or_else(|| invalid(format!("no layer contains {digest}")))?;
        self.placed_bytes += bytes;
        let max = self.unpacker.limits.bytes;
        if self.placed_bytes > max {
            return Err(UnpackError::TooLarge { max, unit: "bytes" });
        }
        let placed = self.unpacker.tree.put(path.as_bytes(), TreeEntry::File(index));
        placed.map_err(|problem| invalid(problem.to_string()))
    }

    /// Sends the tree. Modules among the files are only data.
    pub(crate) fn send_tree(&self) -> Result<(), UnpackError> {
        self.unpacker.send_tree()
    }

    fn meter<R>(&self, source: R) -> Meter<R> {
        Meter {
            source,
            hasher: Hasher::default(),
            read: self.unpacker.bytes,
            max: self.unpacker.limits.bytes,
        }
    }

    /// Stages a content whose size the caller limits.
    fn stage(&mut self, source: &mut dyn Read) -> Result<Digest, UnpackError> {
        let mut meter = Meter::new(source, u64::MAX);
        let index = self.unpacker.stage_content(&mut meter, b"", FILE_MODE)?;
        let (digest, bytes) = meter.finish();
        self.contents.insert(digest, (index, bytes));
        Ok(digest)
    }
}

#[cfg(test)]
mod tests {
    use coracle_confinement::job::{Failure, Job};

    use super::*;
    use crate::unpack::Step;

    #[derive(serde::Serialize, serde::Deserialize)]
    struct ExceedLimits;

    impl Job for ExceedLimits {
        const NAME: &'static str = "test";

        fn run(self, parent: &Parent) -> Result<(), Failure> {
            let mut files = DigestUnpacker::new(parent, Limits { bytes: 10, members: 10 });
            let digest = files.add(&b"123456"[..])?;
            files.place("a", &digest)?;
            assert!(matches!(files.place("b", &digest), Err(UnpackError::TooLarge { .. })));
            assert!(matches!(files.add(&b"abcdef"[..]), Err(UnpackError::TooLarge { .. })));
            parent.end_content()?;
            Ok(parent.send(&Step::Done(Vec::new()))?)
        }
    }

    #[test]
    fn limits_added_and_placed_bytes() {
        let dir = tempfile::tempdir().unwrap();
        crate::unpack::testing::run(&ExceedLimits, &[], &dir.path().join("root")).unwrap();
    }
}
