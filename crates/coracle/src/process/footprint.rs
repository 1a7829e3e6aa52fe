//! Releases memory that only startup needed. Most code runs once and relocation tables are read once, yet
//! their pages stay resident. The allocator returns free memory only on a later large allocation, which an
//! idle process never makes.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::time::Duration;

use rustix::mm::{Advice, madvise};

/// `MADV_DONTNEED`. POSIX's hint of that name does nothing on Linux.
#[cfg(target_os = "linux")]
const DISCARD: Advice = Advice::LinuxDontNeed;
#[cfg(not(target_os = "linux"))]
const DISCARD: Advice = Advice::DontNeed;

/// Successive delays before releasing memory. There are two because a node's first work follows its startup.
const RELEASE_DELAYS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(8)];

/// How often the agent-only build repeats this, since each rare task faults in its code and neighboring
/// pages.
const DEVICE_PERIOD: Duration = Duration::from_secs(30);

/// Purges the heap and drops the binary's code and constant pages after startup. They stay in the page cache
/// and are faulted back in on use, sixteen pages at a time, without disk reads.
/// With `is_device` it keeps doing so, and never returns.
pub async fn release_startup_memory(is_device: bool) {
    let (mut mappings, mut delays) = (None, RELEASE_DELAYS.into_iter());
    while let Some(delay) = delays.next().or(is_device.then_some(DEVICE_PERIOD)) {
        tokio::time::sleep(delay).await;
        super::heap::purge();
        // Without `/proc`, the pages stay resident.
        let mappings = mappings.get_or_insert_with(|| binary_mappings().unwrap_or_default());
        if let Err(error) = mappings.iter().try_for_each(discard_pages) {
            tracing::debug!(%error, "failed to release startup memory");
        }
    }
}

/// Returns all mappings accepted by [`clean_mapping`].
fn binary_mappings() -> io::Result<Vec<(usize, usize)>> {
    let program = fs::read_link("/proc/self/exe")?;
    // Stream the lines: with the instance pool, the file is about a megabyte.
    let lines = BufReader::new(File::open("/proc/self/maps")?).lines();
    lines
        .filter_map(|line| line.map(|line| clean_mapping(&line, &program.to_string_lossy())).transpose())
        .collect()
}

/// Discards the pages of one of [`binary_mappings`], which stay mapped for the life of the process.
#[expect(unsafe_code, reason = "madvise takes raw addresses")]
fn discard_pages(&(start, length): &(usize, usize)) -> io::Result<()> {
    // SAFETY: a read-only private file mapping holds the file's contents, which are faulted back in
    // unchanged.
    Ok(unsafe { madvise(std::ptr::with_exposed_provenance_mut(start), length, DISCARD) }?)
}

/// Parses a proc_pid_maps(5) line into the address and length of the binary's code or constants. Returns
/// `None` for other mappings, including those the loader wrote before making them read-only.
fn clean_mapping(line: &str, program: &str) -> Option<(usize, usize)> {
    let (addresses, rest) = line.split_once(' ')?;
    let is_code = rest.starts_with("r-xp ");
    // Constants follow the headers, at the beginning of the file.
    let has_headers = rest.starts_with("r--p 00000000 ");
    if !(is_code || has_headers) || !rest.ends_with(program) {
        return None;
    }
    let (start, end) = addresses.split_once('-')?;
    let (start, end) = (usize::from_str_radix(start, 16).ok()?, usize::from_str_radix(end, 16).ok()?);
    Some((start, end.checked_sub(start)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discards_only_clean_mappings() {
        let of = |line: &str| clean_mapping(line, "/bin/coracle");
        assert_eq!(of("1000-3000 r-xp 00001000 fe:00 12 /bin/coracle"), Some((0x1000, 0x2000)));
        assert_eq!(of("1000-3000 r--p 00000000 fe:00 12 /bin/coracle"), Some((0x1000, 0x2000)));
        assert_eq!(of("1000-3000 r--p 00001000 fe:00 12 /bin/coracle"), None);
        assert_eq!(of("1000-3000 r-xp 00001000 fe:00 12 /lib/libc.so"), None);
        assert_eq!(of("1000-3000 rw-p 00000000 00:00 0 "), None);
        binary_mappings().unwrap().iter().try_for_each(discard_pages).unwrap();
    }
}
