//! Retains the ends of the logs of pods that have the annotation `logs.coracle.dev/retain-as: GROUP`.
//!
//! | path below the log directory | content |
//! |---|---|
//! | `<namespace>_<pod>_<uid>/.retain-as` | the group, so that it is known even if the pod is deleted while the node is off |
//! | `retained/<namespace>_<group>_<container>` | lines of the form `<pod> <time> <text>` |
//!
//! Like other logs, these files are not synced. All functions block.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use coracle_api::names::dns1123_label;
use coracle_util::durable;
use jiff::Timestamp;
use parking_lot::Mutex;

use super::LogOptions;
use super::line::LogLine;
use crate::plan::log_rotation::{COMPRESSED, UNFINISHED};

const MARKER: &str = ".retain-as";
const DIRECTORY: &str = "retained";
/// How much of the end of each log file is retained, in bytes.
const TAIL_BYTES: usize = 128 << 10;
/// A group's file that exceeds this size loses its older half.
const GROUP_BYTES_MAX: usize = 1 << 20;
/// Beyond these sizes, the largest namespace loses its least recently written files.
const NAMESPACE_BYTES_MAX: u64 = 8 << 20;
const NODE_BYTES_MAX: u64 = 64 << 20;
/// The minimum size that a file is charged, which bounds the number of files.
const FILE_BYTES_MIN: u64 = 64 << 10;
/// Maximum number of log files of existing pods that a read includes. Older files are skipped.
const LIVE_FILES_MAX: usize = 16;

/// Held while lines move, so that a reader sees each exactly once.
static MOVING: Mutex<()> = Mutex::new(());

/// The logs of one container of a group's pods. All parts are DNS labels.
pub(crate) struct Group<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
    pub(crate) container: &'a str,
}

impl Group<'_> {
    fn path(&self, root: &Path) -> io::Result<PathBuf> {
        let parts = [self.namespace, self.name, self.container];
        parts.into_iter().try_for_each(check_label)?;
        Ok(root.join(DIRECTORY).join(parts.join("_")))
    }
}

/// Adds a pod to a group.
pub(crate) fn mark(pod_dir: &Path, group: &str) -> io::Result<()> {
    check_label(group)?;
    fs::create_dir_all(pod_dir)?;
    fs::write(pod_dir.join(MARKER), group)
}

/// If the pod is in a group, moves the ends of its log files there. `prefix` selects them by path. A failure is only
/// logged, because a full disk must not prevent the deletion of logs.
pub(super) fn retain(pod_dir: &Path, prefix: &Path) {
    if let Err(error) = try_retain(pod_dir, prefix) {
        tracing::warn!(path = %pod_dir.display(), %error, "failed to retain container logs");
    }
}

/// Returns a group's lines in order of time, optionally those of one pod. Pods that still exist on this node are
/// included, because their API objects may already be deleted.
pub(crate) fn read(
    root: &Path,
    group: &Group<'_>,
    pod: Option<&str>,
    options: &LogOptions,
) -> io::Result<Vec<u8>> {
    let is_wanted = |name: &str| pod.is_none_or(|pod| pod == name);
    let moving = MOVING.lock();
    let mut text = read_end(&group.path(root)?, GROUP_BYTES_MAX)?;
    let mut live = Vec::new();
    for Entry { path, .. } in list(root)? {
        if let Some((namespace, pod)) = pod_of(&path)
            && namespace == group.namespace
            && is_wanted(pod)
            && group_of(&path)? == group.name
        {
            live.extend(log_files(&path.join(group.container))?.map(|file| (file, pod.to_owned())));
        }
    }
    live.sort();
    for (file, pod) in &live[live.len().saturating_sub(LIVE_FILES_MAX)..] {
        text.extend(tail(&file.path, pod)?);
    }
    drop(moving);
    let time_of = |line: &[u8]| {
        let mut words = line.splitn(3, |byte| *byte == b' ').map(std::str::from_utf8);
        let pod = words.next()?.ok()?;
        let time = words.next()?.ok()?.parse::<Timestamp>().ok()?;
        let is_recent = options.since.is_none_or(|since| time >= since);
        (is_wanted(pod) && is_recent && line.ends_with(b"\n")).then_some(time)
    };
    let mut lines: Vec<_> =
        text.split_inclusive(|byte| *byte == b'\n').filter_map(|line| Some((time_of(line)?, line))).collect();
    lines.sort_by_key(|(time, _)| *time);
    let count = options.tail_lines.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX);
    Ok(lines[lines.len().saturating_sub(count)..].iter().flat_map(|(_, line)| line.iter().copied()).collect())
}

fn try_retain(pod_dir: &Path, prefix: &Path) -> io::Result<()> {
    let (Some(root), Some((namespace, pod))) = (pod_dir.parent(), pod_of(pod_dir)) else { return Ok(()) };
    let name = group_of(pod_dir)?;
    if name.is_empty() {
        return Ok(());
    }
    let _moving = MOVING.lock();
    fs::create_dir_all(root.join(DIRECTORY))?;
    for dir in list(pod_dir)?.iter().filter(|entry| file_name(&entry.path) != MARKER) {
        let target = Group { namespace, name: &name, container: file_name(&dir.path) }.path(root)?;
        for file in log_files(&dir.path)? {
            if file.path.as_os_str().as_encoded_bytes().starts_with(prefix.as_os_str().as_encoded_bytes()) {
                append(&target, &tail(&file.path, pod)?)?;
                fs::remove_file(&file.path)?;
            }
        }
    }
    evict(&root.join(DIRECTORY))
}

fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    if lines.trim_ascii().is_empty() {
        return Ok(());
    }
    let mut file = File::options().append(true).create(true).open(path)?;
    if file.metadata()?.len() + lines.len() as u64 <= GROUP_BYTES_MAX as u64 {
        return file.write_all(lines);
    }
    durable::write(path, [read_end(path, GROUP_BYTES_MAX / 2)?.as_slice(), lines].concat())
}

/// Enforces the limits of the namespaces and the node.
fn evict(dir: &Path) -> io::Result<()> {
    let files = list(dir)?;
    let mut namespaces: HashMap<_, Vec<&Entry>> = HashMap::new();
    for file in files.iter().rev() {
        namespaces.entry(file_name(&file.path).split('_').next()).or_default().push(file);
    }
    let size = |files: &Vec<&Entry>| files.iter().map(|file| file.bytes.max(FILE_BYTES_MIN)).sum::<u64>();
    loop {
        let is_full = namespaces.values().map(size).sum::<u64>() > NODE_BYTES_MAX;
        let largest = namespaces.values_mut().max_by_key(|files| size(files));
        let oldest = largest.filter(|files| is_full || size(files) > NAMESPACE_BYTES_MAX).and_then(Vec::pop);
        let Some(oldest) = oldest else { return Ok(()) };
        fs::remove_file(&oldest.path)?;
    }
}

/// Converts the end of a log file. The result starts with a newline, in case the text before it was cut off.
fn tail(path: &Path, pod: &str) -> io::Result<Vec<u8>> {
    let mut lines = Vec::new();
    let mut is_continued = false;
    for entry in read_end(path, TAIL_BYTES)?.split(|byte| *byte == b'\n').filter_map(LogLine::parse) {
        if !std::mem::replace(&mut is_continued, entry.partial) {
            write!(lines, "\n{pod} {} ", entry.time)?;
        }
        lines.extend_from_slice(entry.content);
    }
    // Pod names add to the size. The cut is at the start of a line, so it exceeds the limit by less than one line.
    let excess = &lines[..lines.len().saturating_sub(TAIL_BYTES)];
    let start = excess.iter().rposition(|byte| *byte == b'\n').unwrap_or(0);
    lines.push(b'\n');
    Ok(lines.split_off(start))
}

/// Reads the lines that start within the last `bytes` of a file. A missing file is empty.
fn read_end(path: &Path, bytes: usize) -> io::Result<Vec<u8>> {
    let Some(mut file) = if_exists(File::open(path))? else { return Ok(Vec::new()) };
    let start = file.metadata()?.len().saturating_sub(bytes as u64);
    let mut text = Vec::new();
    file.seek(SeekFrom::Start(start))?;
    file.take(bytes as u64).read_to_end(&mut text)?;
    if start > 0 {
        let first = text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len());
        text.drain(..first);
    }
    Ok(text)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    modified: SystemTime,
    path: PathBuf,
    bytes: u64,
}

/// Lists a directory, oldest first.
fn list(dir: &Path) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in if_exists(fs::read_dir(dir))?.into_iter().flatten() {
        let entry = entry?;
        if let Some(metadata) = if_exists(entry.metadata())? {
            entries.push(Entry { modified: metadata.modified()?, path: entry.path(), bytes: metadata.len() });
        }
    }
    entries.sort();
    Ok(entries)
}

/// A container's uncompressed logs, which include the one that was rotated last.
fn log_files(dir: &Path) -> io::Result<impl Iterator<Item = Entry> + use<>> {
    let is_text =
        |file: &Entry| ![COMPRESSED, UNFINISHED].iter().any(|end| file_name(&file.path).ends_with(end));
    Ok(list(dir)?.into_iter().filter(is_text))
}

/// Returns the pod's namespace and name.
fn pod_of(pod_dir: &Path) -> Option<(&str, &str)> {
    file_name(pod_dir).rsplit_once('_')?.0.split_once('_')
}

/// Returns the pod's group, which is empty if it has none.
fn group_of(pod_dir: &Path) -> io::Result<String> {
    let text = if_exists(fs::read(pod_dir.join(MARKER)))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn check_label(text: &str) -> io::Result<()> {
    match dns1123_label(text).is_empty() {
        true => Ok(()),
        false => {
            Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{text:.80} is not a valid DNS label")))
        }
    }
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: &str = "2026-01-02T03:04:05Z";

    fn start_pod(root: &Path, log: &str) -> PathBuf {
        let dir = root.join("ns_pod_uid");
        mark(&dir, "web").unwrap();
        fs::create_dir_all(dir.join("c")).unwrap();
        fs::write(dir.join("c/0.log"), log).unwrap();
        dir
    }

    // Threat model: Log and traffic privacy
    #[test]
    fn lines_are_served_once_and_only_to_their_group() {
        let root = tempfile::tempdir().unwrap();
        let text = |namespace, name| {
            let group = Group { namespace, name, container: "c" };
            String::from_utf8(read(root.path(), &group, None, &LogOptions::default()).unwrap()).unwrap()
        };
        let dir = start_pod(root.path(), &format!("{TIME} stdout P a\n{TIME} stdout F b\n{TIME} stderr P c"));
        for _ in 0..3 {
            assert_eq!(text("ns", "web"), format!("pod {TIME} ab\npod {TIME} c\n"));
            assert_eq!([text("other", "web"), text("ns", "other")], ["", ""]);
            retain(&dir, &dir);
            assert!(!dir.join("c/0.log").exists());
        }
        mark(&dir, "../web").unwrap_err();
    }

    // Threat model: Retained logs of applications; Log and traffic privacy
    #[test]
    fn groups_namespaces_and_the_node_are_limited() {
        let root = tempfile::tempdir().unwrap();
        let retained = root.path().join(DIRECTORY);
        for _ in 0..12 {
            let dir = start_pod(root.path(), &format!("{TIME} stdout F {:1000}\n", 1).repeat(200));
            retain(&dir, &dir);
        }
        let total = || list(&retained).unwrap().iter().map(|file| file.bytes).sum::<u64>();
        let own = total();
        assert!((512 << 10..=1 << 20).contains(&own), "{own}");
        for namespace in 1..=9 {
            for group in 0..9 {
                File::create(retained.join(format!("{namespace}_{group}_c")))
                    .unwrap()
                    .set_len(1 << 20)
                    .unwrap();
            }
            evict(&retained).unwrap();
            assert!(total() <= NODE_BYTES_MAX.min(own + namespace * NAMESPACE_BYTES_MAX));
        }
        assert!(retained.join("ns_web_c").exists());
    }
}
