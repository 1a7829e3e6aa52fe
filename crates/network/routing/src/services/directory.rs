//! The text of the node directory, which servers send to agents. Each line is
//! `NAME POD_CIDR[,POD_CIDR] [TUNNEL_ADDRESS] [UID_PREFIX] [device]`, separated by single spaces; extra fields are
//! ignored.

use std::net::SocketAddr;

use super::NodeRouting;

/// The last field in the line of a device.
const DEVICE: &str = "device";

/// A node's line, without a line break.
#[must_use]
pub fn format_line(node: &NodeRouting) -> String {
    let cidrs: Vec<String> = node.pod_cidrs.iter().map(ToString::to_string).collect();
    // Validate the address: the node writes it itself, and it goes to all other nodes.
    let address = node.tunnel_address.parse().map(|address: SocketAddr| address.to_string());
    let line =
        format!("{} {} {} {}", node.name, cidrs.join(","), address.unwrap_or_default(), node.uid_prefix);
    if node.is_device { format!("{line} {DEVICE}") } else { line }
}

/// The name by which other devices request a device that they know only by a pod address. `None` for a node that all
/// agents receive: one that is not a device, or whose range cannot be derived from an address.
#[must_use]
pub fn alias(node: &NodeRouting) -> Option<String> {
    match node.pod_cidrs.as_slice() {
        [range] if node.is_device && range.prefix_len() == 24 => Some(range.trunc().to_string()),
        _ => None,
    }
}

/// Reads a line; `None` if it has no valid pod CIDRs.
#[must_use]
pub fn parse_line(line: &str) -> Option<NodeRouting> {
    let mut words = line.split(' ');
    let name = words.next()?.to_owned();
    let pod_cidrs = words.next()?.split(',').map(|cidr| cidr.parse().ok()).collect::<Option<_>>()?;
    let mut word = || words.next().unwrap_or_default().to_owned();
    Some(NodeRouting {
        name,
        pod_cidrs,
        tunnel_address: word(),
        uid_prefix: word(),
        is_device: word() == DEVICE,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_devices_with_a_small_range_have_an_alias() {
        for (line, expected) in [
            ("a 10.128.1.0/24  0f device", Some("10.128.1.0/24")),
            ("a 10.128.1.0/24  0f", None),
            ("a 10.128.0.0/19  0f device", None),
        ] {
            assert_eq!(alias(&parse_line(line).unwrap()).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn line_format_is_stable() {
        for text in ["a 10.128.0.0/18  0f3c9a1e", "b 10.128.64.0/18,fd00::/64 [2001:db8::1]:4000 7b524d6e"] {
            assert_eq!(format_line(&parse_line(text).unwrap()), text);
        }
        let device = parse_line("a 10.128.0.0/24  0f device").unwrap();
        assert!(device.is_device && format_line(&device).ends_with(" 0f device"));
        let newer = parse_line("a 10.128.0.0/18 192.0.2.1:1 0f later").unwrap();
        assert_eq!((&*newer.tunnel_address, &*newer.uid_prefix), ("192.0.2.1:1", "0f"));
        assert_eq!(parse_line("older 10.128.0.0/18 192.0.2.1:1").unwrap().uid_prefix, "");
        assert_eq!([parse_line("a"), parse_line("a nowhere")], [None, None]);
    }
}
