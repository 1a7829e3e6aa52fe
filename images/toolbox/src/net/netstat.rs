//! `netstat`: shows the pod's listening sockets from `/proc/net`. Connections are not listed there.

use std::fs;
use std::net::IpAddr;

use crate::CommandResult;
use crate::files::{failed, options};
use crate::io::Io;

/// `netstat -l|-a [-t] [-u] [-n]`. Addresses and ports are always numeric.
pub fn netstat(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, operands) = options(args, "altun")?;
    if !flags.contains(['a', 'l']) || !operands.is_empty() {
        return Err("usage: netstat -l|-a [-t] [-u] [-n]; only listening sockets can be shown".to_owned());
    }
    io.println("Active Internet connections (only servers)")?;
    io.println("Proto Recv-Q Send-Q Local Address           Foreign Address         State")?;
    for (letter, protocol, state) in [('t', "tcp", "LISTEN"), ('u', "udp", "")] {
        if flags.contains(['t', 'u']) && !flags.contains(letter) {
            continue;
        }
        for (suffix, remote) in [("", "0.0.0.0:*"), ("6", ":::*")] {
            let path = format!("/proc/net/{protocol}{suffix}");
            for line in fs::read_to_string(&path).map_err(failed(&path))?.lines().skip(1) {
                let local = local_address(line).ok_or_else(|| format!("{path}: invalid line: {line}"))?;
                io.println(
                    format!("{protocol}        0      0 {local:<23} {remote:<23} {state}").trim_end(),
                )?;
            }
        }
    }
    Ok(0)
}

/// Decodes the second column of a socket table: hexadecimal little-endian words, and a port.
fn local_address(line: &str) -> Option<String> {
    let (words, port) = line.split_whitespace().nth(1)?.split_once(':')?;
    let mut octets = Vec::new();
    for start in (0..words.len()).step_by(8) {
        octets.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_le_bytes());
    }
    let address = match <[u8; 4]>::try_from(&octets[..]) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&octets[..]).ok()?),
    };
    Some(format!("{address}:{}", u16::from_str_radix(port, 16).ok()?))
}
