//! Memory that only a process's start needed: most code runs once, the tables that the loader relocates it by
//! are read once, and all of it stays mapped for ever. The allocator gives back what is free only when it is next asked
//! for much, which an idle process never does.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::time::Duration;

use rustix::mm::{Advice, madvise};

/// `MADV_DONTNEED`. POSIX's advice of that name does nothing on Linux.
#[cfg(target_os = "linux")]
const DISCARD: Advice = Advice::LinuxDontNeed;
#[cfg(not(target_os = "linux"))]
const DISCARD: Advice = Advice::DontNeed;

/// How long after each other a process is twice taken to have settled down: the first work of a node follows
/// its start.
const RELEASE_DELAYS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(8)];

/// How often the small program for devices does so again: each rare chore maps its code, and that of its neighbours.
const DEVICE_PERIOD: Duration = Duration::from_secs(30);

/// Takes the program's code and constants out of the process when its start is over. It stays in the system's cache;
/// what is used again is mapped again, sixteen pages at a time and without reading a disk.
pub(crate) async fn release_startup_memory() {
    let (mut mappings, mut delays) = (None, RELEASE_DELAYS.into_iter());
    while let Some(delay) = delays.next().or(cfg!(feature = "agent-only").then_some(DEVICE_PERIOD)) {
        tokio::time::sleep(delay).await;
        crate::heap::purge();
        // Where the system does not list them, they stay.
        let mappings = mappings.get_or_insert_with(|| program_mappings().unwrap_or_default());
        if let Err(error) = mappings.iter().try_for_each(discard_pages) {
            tracing::debug!(%error, "what the start needed stays mapped");
        }
    }
}

/// Those of [`unwritten`].
fn program_mappings() -> io::Result<Vec<(usize, usize)>> {
    let program = fs::read_link("/proc/self/exe")?;
    // Line by line: with the pool of instances the list has a megabyte.
    let lines = BufReader::new(File::open("/proc/self/maps")?).lines();
    lines
        .filter_map(|line| line.map(|line| clean_mapping(&line, &program.to_string_lossy())).transpose())
        .collect()
}

/// Takes one of [`program_mappings`], which last as long as the process.
#[expect(unsafe_code, reason = "the system is told of addresses")]
fn discard_pages(&(start, length): &(usize, usize)) -> io::Result<()> {
    // SAFETY: a private mapping of a file that cannot be written to has the file's contents, and gets them again.
    Ok(unsafe { madvise(std::ptr::with_exposed_provenance_mut(start), length, DISCARD) }?)
}

/// Address and length of a mapping of the program's code or constants (proc_pid_maps(5)); `None` for others,
/// such as those that the loader has written to before it closed them.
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
    fn only_what_nobody_has_written_to_goes() {
        let of = |line: &str| clean_mapping(line, "/bin/coracle");
        assert_eq!(of("1000-3000 r-xp 00001000 fe:00 12 /bin/coracle"), Some((0x1000, 0x2000)));
        assert_eq!(of("1000-3000 r--p 00000000 fe:00 12 /bin/coracle"), Some((0x1000, 0x2000)));
        assert_eq!(of("1000-3000 r--p 00001000 fe:00 12 /bin/coracle"), None);
        assert_eq!(of("1000-3000 r-xp 00001000 fe:00 12 /lib/libc.so"), None);
        assert_eq!(of("1000-3000 rw-p 00000000 00:00 0 "), None);
        program_mappings().unwrap().iter().try_for_each(discard_pages).unwrap();
    }
}
