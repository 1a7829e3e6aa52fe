//! A cache of compiled code, so that a module is compiled once per engine and not on every start.
//!
//! Native code runs unchecked, so a file is trusted only if its HMAC verifies with the cache's key, which
//! only this user can read. Any other file (torn, foreign, for another engine) is a cache miss and is
//! replaced.
//!
//! A file `<module hex>-<processor>-<engine hex>`:
//!
//! | offset | length | content |
//! |---|---|---|
//! | 0 | 8 | `CRCLAOT1` |
//! | 8 | 32 | HMAC-SHA256 with the key over: module digest, engine hash, code |
//! | 40 | rest | the code |

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use coracle_util::corruption;
use parking_lot::Mutex;
use ring::hmac;

use crate::delta::Content;
use crate::disk::{self, DiskError};
use crate::{Digest, Usage};

const MAGIC: &[u8; 8] = b"CRCLAOT1";
const TAG_BYTES: usize = 32;
const HEADER_BYTES: usize = MAGIC.len() + TAG_BYTES;
const KEY_BYTES: usize = 32;

/// Maximum cache size; beyond it the least recently used files are evicted.
pub const CODE_BYTES_MAX: u64 = 2 << 30;
/// The most that one process writes between two measurements of the cache, which list all files. Other processes that
/// share the cache can exceed its size by this much.
const UNMEASURED_BYTES_MAX: u64 = 32 << 20;

/// A compilation target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompilationTarget {
    /// The CPU architecture and features, as used in file names: `x86_64.avx2.bmi2`.
    pub processor: String,
    /// A hash of the compiler, its settings and the target CPU. Code is only usable with the same hash.
    pub engine: Digest,
}

/// Compiled code by module and engine. Clones share one cache. Without a directory it
/// keeps nothing.
#[derive(Clone, Debug)]
pub struct CodeCache {
    disk: Option<Arc<OnDisk>>,
}

#[derive(Debug)]
struct OnDisk {
    dir: PathBuf,
    key: hmac::Key,
    bytes_max: u64,
    /// How much may be written before the cache is measured again.
    allowance_bytes: Mutex<u64>,
}

impl CodeCache {
    /// Opens or creates the cache in `dir`.
    ///
    /// # Errors
    /// When the directory or the key cannot be read or written.
    pub fn open(dir: Option<&Path>) -> Result<Self, DiskError> {
        let disk = match dir {
            Some(dir) => Some(Arc::new(OnDisk::open(dir, CODE_BYTES_MAX)?)),
            None => None,
        };
        Ok(Self { disk })
    }

    /// The directory that the cache was opened in.
    #[must_use]
    pub fn dir(&self) -> Option<&Path> {
        Some(&self.disk.as_ref()?.dir)
    }

    /// The code compiled from `module` for `target`, if it is there and authentic.
    pub fn get(&self, module: &Digest, target: &CompilationTarget) -> Option<Vec<u8>> {
        let disk = self.disk.as_ref()?;
        let path = disk.path(module, target);
        let mut file = disk::read(&path).ok()??;
        if !disk.is_authentic(&file, module, target) {
            corruption::report(&path, "compiling the module again");
            return None;
        }
        // Touch the file: eviction goes by modification time.
        let _ = fs::File::open(&path).and_then(|f| f.set_modified(SystemTime::now()));
        file.drain(..HEADER_BYTES);
        Some(file)
    }

    /// Opens cached code for a transfer. It is not authenticated, so the receiver must verify the result.
    ///
    /// # Errors
    /// If it is missing or cannot be opened.
    pub fn content(&self, module: &Digest, target: &CompilationTarget) -> std::io::Result<Content> {
        let disk = self.disk.as_ref().ok_or(std::io::ErrorKind::NotFound)?;
        Content::open(*module, &disk.path(module, target), HEADER_BYTES as u64)
    }

    /// Stores compiled code.
    ///
    /// # Errors
    /// If the file cannot be written; the cache is then unchanged.
    pub fn put(&self, module: &Digest, target: &CompilationTarget, code: &[u8]) -> Result<(), DiskError> {
        let Some(disk) = &self.disk else {
            return Ok(());
        };
        disk::check_reserve(&disk.dir, (HEADER_BYTES + code.len()) as u64)?;
        let tag = disk.tag(module, target, code);
        disk::replace(&disk.path(module, target), &[MAGIC, tag.as_ref(), code])?;
        disk.charge((HEADER_BYTES + code.len()) as u64);
        Ok(())
    }

    /// Copies authentic code that `other` lacks, for all engines and the modules that match `predicate`.
    ///
    /// # Errors
    /// If `other` cannot be written.
    pub fn copy_to(&self, other: &Self, predicate: impl Fn(&Digest) -> bool) -> Result<(), DiskError> {
        let (Some(from), Some(to)) = (&self.disk, &other.disk) else { return Ok(()) };
        for (module, target) in from.files().iter().filter_map(|(path, _)| parse_file_name(path)) {
            if predicate(&module)
                && !to.path(&module, &target).exists()
                && let Some(code) = self.get(&module, &target)
            {
                other.put(&module, &target, &code)?;
            }
        }
        Ok(())
    }

    /// The size of the code of `modules`.
    pub(crate) fn usage_of(&self, modules: &HashSet<Digest>) -> Usage {
        let files = self.files_of(modules);
        Usage { bytes: files.iter().map(|(_, meta)| meta.len()).sum(), inodes: files.len() as u64 }
    }

    /// Evicts the least recently used code of `modules` until it has at most `bytes_max`.
    pub(crate) fn evict_among(&self, modules: &HashSet<Digest>, bytes_max: u64) {
        evict(self.files_of(modules), bytes_max);
    }

    fn files_of(&self, modules: &HashSet<Digest>) -> Vec<(PathBuf, fs::Metadata)> {
        let mut files = self.disk.as_ref().map(|disk| disk.files()).unwrap_or_default();
        files.retain(|(path, _)| parse_file_name(path).is_some_and(|(module, _)| modules.contains(&module)));
        files
    }

    /// Drops the code of a module for every engine.
    pub fn remove(&self, module: &Digest) {
        let Some(disk) = &self.disk else {
            return;
        };
        let prefix = format!("{}-", module.to_hex());
        for (path, _) in disk.files() {
            let name = path.file_name().unwrap_or_default();
            if name.to_string_lossy().starts_with(&prefix) {
                let _ = disk::remove(&path);
            }
        }
    }
}

/// Parses the module and target from a cache file's name.
fn parse_file_name(path: &Path) -> Option<(Digest, CompilationTarget)> {
    let (module, rest) = path.file_name()?.to_str()?.split_once('-')?;
    let (processor, engine) = rest.rsplit_once('-')?;
    let digest = |hex: &str| format!("sha256:{hex}").parse().ok();
    Some((digest(module)?, CompilationTarget { processor: processor.to_owned(), engine: digest(engine)? }))
}

impl OnDisk {
    fn open(dir: &Path, bytes_max: u64) -> Result<Self, DiskError> {
        disk::create_dir(dir)?;
        let path = dir.join("key");
        let mut key = disk::read(&path)?;
        if key.as_ref().is_none_or(|key| key.len() != KEY_BYTES) {
            // Replace a corrupt key, which rightly invalidates every cached file.
            if key.is_some() {
                corruption::report(&path, "compiling all modules again");
                disk::remove(&path)?;
            }
            disk::create_once(&path, &rand::random::<[u8; KEY_BYTES]>())?;
            key = disk::read(&path)?;
        }
        Ok(Self {
            dir: dir.to_path_buf(),
            key: hmac::Key::new(hmac::HMAC_SHA256, &key.unwrap_or_default()),
            bytes_max,
            allowance_bytes: Mutex::new(0),
        })
    }

    fn path(&self, module: &Digest, target: &CompilationTarget) -> PathBuf {
        self.dir.join(format!("{}-{}-{}", module.to_hex(), target.processor, target.engine.to_hex()))
    }

    fn tag(&self, module: &Digest, target: &CompilationTarget, code: &[u8]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.key);
        context.update(module.as_bytes());
        context.update(target.engine.as_bytes());
        context.update(code);
        context.sign()
    }

    fn is_authentic(&self, file: &[u8], module: &Digest, target: &CompilationTarget) -> bool {
        if file.len() < HEADER_BYTES || !file.starts_with(MAGIC) {
            return false;
        }
        let (header, code) = file.split_at(HEADER_BYTES);
        // Signing both tags compares them in constant time, without a copy of the code.
        let expected = hmac::sign(&self.key, self.tag(module, target, code).as_ref());
        hmac::verify(&self.key, &header[MAGIC.len()..], expected.as_ref()).is_ok()
    }

    /// Every file of code with its metadata.
    fn files(&self) -> Vec<(PathBuf, fs::Metadata)> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.file_name() != "key")
            .filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
            .collect()
    }

    /// Accounts for a new file, and evicts others if the cache is too large.
    fn charge(&self, bytes: u64) {
        let mut allowance = self.allowance_bytes.lock();
        *allowance = match allowance.checked_sub(bytes) {
            Some(left) => left,
            None => {
                self.bytes_max.saturating_sub(evict(self.files(), self.bytes_max)).min(UNMEASURED_BYTES_MAX)
            }
        };
    }
}

/// Deletes the least recently used of `files` until they have at most `bytes_max`. Returns the remaining size.
fn evict(mut files: Vec<(PathBuf, fs::Metadata)>, bytes_max: u64) -> u64 {
    let mut total: u64 = files.iter().map(|(_, meta)| meta.len()).sum();
    files.sort_by_key(|(_, meta)| meta.modified().unwrap_or(SystemTime::UNIX_EPOCH));
    for (path, meta) in files {
        if total <= bytes_max {
            break;
        }
        total -= meta.len();
        let _ = disk::remove(&path);
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn target(engine: &[u8]) -> CompilationTarget {
        CompilationTarget { processor: "any.feature".to_owned(), engine: Digest::of(engine) }
    }

    #[test]
    fn returns_only_code_signed_with_the_cache_key() {
        let dir = tempfile::tempdir().unwrap();
        let module = Digest::of(b"m");
        let engine = target(b"e");
        let cache = CodeCache::open(Some(dir.path())).unwrap();
        assert_eq!(cache.get(&module, &engine), None);
        cache.put(&module, &engine, b"code").unwrap();
        let reopened = CodeCache::open(Some(dir.path())).unwrap();
        assert_eq!(reopened.get(&module, &engine).as_deref(), Some(&b"code"[..]));
        assert_eq!(cache.get(&engine.engine, &target(b"m")), None);

        let path = cache.disk.as_ref().unwrap().path(&module, &engine);
        let good = fs::read(&path).unwrap();
        for at in [0, 8, 40, good.len() - 1] {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(&path, bad).unwrap();
            assert_eq!(cache.get(&module, &engine), None, "byte {at}");
        }
        fs::write(&path, &good[..20]).unwrap();
        assert_eq!(cache.get(&module, &engine), None);

        // Store one engine's code under another engine's file name.
        fs::rename(&path, cache.disk.as_ref().unwrap().path(&module, &target(b"m"))).unwrap();
        assert_eq!(cache.get(&module, &target(b"m")), None);
    }

    #[test]
    fn key_is_private_and_a_new_key_invalidates_cached_code() {
        let dir = tempfile::tempdir().unwrap();
        let module = Digest::of(b"m");
        let engine = target(b"e");
        let cache = CodeCache::open(Some(dir.path())).unwrap();
        cache.put(&module, &engine, b"code").unwrap();
        let key = dir.path().join("key");
        let mode = fs::metadata(&key).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        fs::write(&key, b"short").unwrap();
        let cache = CodeCache::open(Some(dir.path())).unwrap();
        assert_eq!(cache.get(&module, &engine), None);
    }

    #[test]
    fn evicts_oldest_code_when_full() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Some(Arc::new(OnDisk::open(dir.path(), 200).unwrap()));
        let cache = CodeCache { disk };
        let engine = target(b"e");
        let modules = [b"a", b"b", b"c"].map(|m| Digest::of(m));
        for (age, module) in modules.iter().enumerate() {
            cache.put(module, &engine, &[0; 50]).unwrap();
            let path = cache.disk.as_ref().unwrap().path(module, &engine);
            let when = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1 + age as u64);
            if path.exists() {
                fs::File::open(path).unwrap().set_modified(when).unwrap();
            }
        }
        let kept: Vec<bool> = modules.iter().map(|m| cache.get(m, &engine).is_some()).collect();
        assert_eq!(kept, [false, true, true]);
        cache.remove(&modules[1]);
        assert_eq!(cache.get(&modules[1], &engine), None);
    }
}
