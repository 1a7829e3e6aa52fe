//! Reads process trees and listening sockets from `/proc`. Processes can exit at any time, so whatever cannot be
//! read is skipped, and callers poll.

use std::collections::{BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

use rustix::process::Pid;

/// The state `TCP_LISTEN` in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// A listening TCP socket of this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ListeningSocket {
    pub(super) address: SocketAddr,
    pub(super) inode: u64,
}

/// Lists the listening TCP sockets of all processes, IPv4 first.
pub(super) fn listening_sockets() -> BTreeSet<ListeningSocket> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().filter_map(|path| File::open(path).ok());
    // The kernel lists listeners first, so the connections need not be read.
    let listeners =
        |table| BufReader::new(table).lines().skip(1).map_while(|line| parse_listener(&line.ok()?));
    tables.flat_map(listeners).collect()
}

/// Returns the inodes of the sockets that the descendants of `ancestor` hold.
pub(super) fn sockets_below(ancestor: Pid) -> HashSet<u64> {
    let parents = parents();
    let mut inodes = HashSet::new();
    let mut unvisited = vec![ancestor];
    let mut visited = HashSet::new();
    while let Some(pid) = unvisited.pop() {
        unvisited.extend(
            parents
                .iter()
                .filter(|process| process.1 == pid && visited.insert(process.0))
                .map(|process| process.0),
        );
        let descriptors = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero())).into_iter().flatten();
        inodes.extend(descriptors.filter_map(|entry| {
            let target = fs::read_link(entry.ok()?.path()).ok()?;
            target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse::<u64>().ok()
        }));
    }
    inodes
}

/// Lists the children of a process.
#[cfg(target_os = "linux")]
pub(super) fn children(parent: Pid) -> impl Iterator<Item = Pid> {
    parents().into_iter().filter(move |process| process.1 == parent).map(|process| process.0)
}

/// Lists all processes, each with its parent.
fn parents() -> Vec<(Pid, Pid)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let with_parent = entries.filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        Some((pid, parse_parent(&String::from_utf8_lossy(&fs::read(entry.path().join("stat")).ok()?))?))
    });
    with_parent.collect()
}

/// Parses `/proc/PID/stat`: the PID, a name in parentheses that may contain anything, the state, and the parent.
fn parse_parent(stat: &str) -> Option<Pid> {
    let parent: u32 = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()?;
    Pid::from_raw(parent.try_into().ok()?)
}

/// Parses a line of `/proc/net/tcp` or `tcp6`, in which an address is a sequence of native-endian 32-bit words.
fn parse_listener(line: &str) -> Option<ListeningSocket> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, _, LISTEN, _, _, _, _, _, inode, ..] = fields[..] else { return None };
    let (ip, port) = local.split_once(':')?;
    let mut octets = hex::decode(ip).ok()?;
    if cfg!(target_endian = "little") {
        octets.chunks_mut(4).for_each(<[u8]>::reverse);
    }
    let ip = match <[u8; 4]>::try_from(&octets[..]) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&octets[..]).ok()?),
    };
    let address = SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?);
    Some(ListeningSocket { address, inode: inode.parse().ok()? })
}

#[cfg(all(test, target_os = "linux", target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn parses_listeners_of_both_families() {
        for (local, state, expected) in [
            ("0100007F:1F90", "0A", Some("127.0.0.1:8080")),
            ("00000000000000000000000001000000:0050", "0A", Some("[::1]:80")),
            ("0000000000000000FFFF00000200007F:0050", "0A", Some("127.0.0.2:80")),
            ("0100007F:1F90", "01", None),
        ] {
            let line =
                format!(" 0: {local} 00000000:0000 {state} 00000000:00000000 00:00000000 0 1000 0 42 1 0");
            let expected =
                expected.map(|address| ListeningSocket { address: address.parse().unwrap(), inode: 42 });
            assert_eq!(parse_listener(&line), expected);
        }
    }

    #[test]
    fn a_process_name_cannot_forge_the_parent() {
        assert_eq!(parse_parent("9 (a) S 1 (b) S 7 9 9 0"), Pid::from_raw(7));
    }
}
