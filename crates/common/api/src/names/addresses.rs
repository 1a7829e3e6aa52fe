//! Validation of IP addresses and CIDRs.
//!
//! kube-apiserver used to accept ambiguous values: leading zeros, which some parsers read as octal, and
//! IPv4-mapped IPv6 addresses. Legacy fields now reject these, and newer fields require the canonical form.
//! An object may keep an existing invalid value, which its kind's validation has to allow.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const IP_RULE: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
const CIDR_RULE: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

/// Validates an IP address in a legacy field.
pub fn ip(text: &str) -> Vec<String> {
    let message = match (text.parse::<IpAddr>(), parse_ip(text)) {
        (Ok(ip), _) if is_mapped(ip) => "must not be an IPv4-mapped IPv6 address",
        (Ok(_), _) => return Vec::new(),
        (Err(_), Some(_)) => "must not have leading 0s",
        (Err(_), None) => IP_RULE,
    };
    vec![message.to_owned()]
}

/// Validates an IP address in a field that requires the canonical form.
pub fn canonical_ip(text: &str) -> Vec<String> {
    canonical(text, ip(text), parse_ip(text))
}

/// Validates a CIDR in a legacy field.
pub fn cidr(text: &str) -> Vec<String> {
    let Some(range) = Cidr::parse(text) else { return vec![CIDR_RULE.to_owned()] };
    let message = match () {
        () if !is_plain(text) => "must not have leading 0s in IP or prefix length",
        () if is_mapped(range.address) => "must not have an IPv4-mapped IPv6 address",
        () if range.network() != range => "must not have bits set beyond the prefix length",
        () => return Vec::new(),
    };
    vec![message.to_owned()]
}

/// Validates a CIDR in a field that requires the canonical form.
pub fn canonical_cidr(text: &str) -> Vec<String> {
    canonical(text, cidr(text), Cidr::parse(text))
}

fn canonical(text: &str, errors: Vec<String>, value: Option<impl fmt::Display>) -> Vec<String> {
    match value.map(|value| value.to_string()) {
        Some(standard) if errors.is_empty() && standard != text => {
            vec![format!("must be in canonical form ({standard:?})")]
        }
        _ => errors,
    }
}

/// Validates an address that a Service may send traffic to: not unspecified, loopback or link-local.
pub fn non_special_ip(text: &str) -> Vec<String> {
    let Some(address) = parse_ip(text) else {
        return vec!["must be a valid IP address".to_owned()];
    };
    let address = address.to_canonical();
    let mut out = Vec::new();
    if address.is_unspecified() {
        out.push(format!("may not be unspecified ({text})"));
    }
    if address.is_loopback() {
        out.push("may not be in the loopback range (127.0.0.0/8, ::1/128)".to_owned());
    }
    let (link_local, multicast) = match address {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (v6.is_unicast_link_local(), v6.segments()[0] & 0xff0f == 0xff02),
    };
    if link_local {
        out.push("may not be in the link-local range (169.254.0.0/16, fe80::/10)".to_owned());
    }
    if multicast {
        out.push("may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)".to_owned());
    }
    out
}

/// The warning for a non-standard IP address in the legacy field at `path`.
pub fn ip_warning(text: &str, path: impl fmt::Display) -> Option<String> {
    let ip = parse_ip(text)?;
    let standard = ip.to_canonical().to_string();
    if text.parse::<IpAddr>().is_err() || is_mapped(ip) {
        return Some(format!("{path}: non-standard IP address {text:?} is invalid: use {standard:?}"));
    }
    (ip.is_ipv6() && standard != text).then(|| {
        format!("{path}: IPv6 address {text:?} should be in RFC 5952 canonical format ({standard:?})")
    })
}

/// The warnings for a non-standard or ambiguous CIDR in the legacy field at `path`.
pub fn cidr_warnings(text: &str, path: impl fmt::Display) -> Vec<String> {
    let Some(range) = Cidr::parse(text) else { return Vec::new() };
    let network = range.network();
    let mut out = Vec::new();
    if network != range {
        let one = range.host();
        out.push(format!(
            "{path}: CIDR value {text:?} is ambiguous in this context (should be \"{network}\" or \"{one}\"?)"
        ));
    }
    if !is_plain(text) || is_mapped(range.address) {
        let standard = network.unmapped();
        out.push(format!("{path}: non-standard CIDR value {text:?} is invalid: use \"{standard}\""));
    }
    if out.is_empty() && range.address.is_ipv6() && range.to_string() != text {
        out.push(format!(
            "{path}: IPv6 CIDR value {text:?} should be in RFC 5952 canonical format (\"{range}\")"
        ));
    }
    out
}

/// Parses an IP address, ignoring leading zeros as kube-apiserver does.
pub fn parse_ip(text: &str) -> Option<IpAddr> {
    text.parse().ok().or_else(|| strip_leading_zeros(text).parse().ok())
}

/// An IP address with a prefix length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cidr {
    /// The address, which may have host bits set.
    pub address: IpAddr,
    /// The prefix length.
    pub bits: u32,
}

impl Cidr {
    /// Parses a CIDR, ignoring leading zeros as kube-apiserver does.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, bits) = text.split_once('/')?;
        let address = parse_ip(address)?;
        let is_number = !bits.is_empty() && bits.bytes().all(|b| b.is_ascii_digit());
        let bits = bits.parse().ok().filter(|bits| is_number && *bits <= width(address))?;
        Some(Self { address, bits })
    }

    /// The same CIDR with its host bits cleared.
    pub fn network(self) -> Self {
        let address = match self.address {
            IpAddr::V4(ip) => {
                let mask = u32::MAX.checked_shl(32 - self.bits).unwrap_or(0);
                IpAddr::V4(Ipv4Addr::from(u32::from(ip) & mask))
            }
            IpAddr::V6(ip) => {
                let mask = u128::MAX.checked_shl(128 - self.bits).unwrap_or(0);
                IpAddr::V6(Ipv6Addr::from(u128::from(ip) & mask))
            }
        };
        Self { address, bits: self.bits }
    }

    /// The CIDR that contains only this address.
    fn host(self) -> Self {
        Self { bits: width(self.address), ..self }
    }

    /// Whether `other` is a strict subnet of this CIDR.
    pub fn strictly_contains(self, other: Self) -> bool {
        self.address.is_ipv4() == other.address.is_ipv4()
            && self.bits < other.bits
            && Self { address: other.address, bits: self.bits }.network() == self.network()
    }

    fn unmapped(self) -> Self {
        let address = self.address.to_canonical();
        let bits = if is_mapped(self.address) { self.bits.saturating_sub(96) } else { self.bits };
        Self { address, bits }
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.bits)
    }
}

/// The address length in bits.
fn width(address: IpAddr) -> u32 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn is_mapped(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(ip) if ip.to_ipv4_mapped().is_some())
}

/// Whether a CIDR has no leading zeros.
fn is_plain(cidr: &str) -> bool {
    cidr.split_once('/').is_some_and(|(address, bits)| {
        address.parse::<IpAddr>().is_ok() && (bits == "0" || !bits.starts_with('0'))
    })
}

/// Strips the leading zeros from each component of an address.
fn strip_leading_zeros(address: &str) -> String {
    let plain = |part: &str| {
        let rest = part.trim_start_matches('0');
        let is_zero = rest.len() < part.len() && !rest.starts_with(|c: char| c.is_ascii_hexdigit());
        format!("{}{rest}", if is_zero { "0" } else { "" })
    };
    address.split_inclusive(['.', ':']).map(plain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_ambiguous_addresses() {
        for text in ["10.9.8.7", "::1", "2001:DB8::1", "2001:db8:0:0::1"] {
            assert!(ip(text).is_empty(), "{text}");
        }
        let rows = [
            ("x", "must be a valid IP"),
            ("172.20.7.41.9", "must be a valid IP"),
            ("010.1.1.1", "leading 0s"),
            ("::00001", "leading 0s"),
            ("::ffff:172.20.7.41", "IPv4-mapped"),
        ];
        for (text, message) in rows {
            assert!(matches!(&ip(text)[..], [one] if one.contains(message)), "{text}");
        }
        assert!(canonical_ip("2001:db8::1").is_empty());
        assert_eq!(canonical_ip("2001:DB8::1"), ["must be in canonical form (\"2001:db8::1\")"]);
    }

    #[test]
    fn cidrs_must_use_network_address() {
        for text in ["10.0.0.0/8", "0.0.0.0/0", "::/0", "FD5E:A7::/40", "10.0.0.1/32"] {
            assert!(cidr(text).is_empty(), "{text}");
        }
        let rows = [
            ("10.0.0.0", "must be a valid CIDR"),
            ("10.0.0.0/33", "must be a valid CIDR"),
            ("10.0.0.0/+8", "must be a valid CIDR"),
            ("10.0.0.0/08", "leading 0s"),
            ("010.0.0.0/8", "leading 0s"),
            ("::ffff:172.20.7.41/128", "IPv4-mapped"),
            ("10.0.0.1/8", "bits set beyond"),
        ];
        for (text, message) in rows {
            assert!(matches!(&cidr(text)[..], [one] if one.contains(message)), "{text}");
        }
        assert_eq!(canonical_cidr("FD5E:A7::/40"), ["must be in canonical form (\"fd5e:a7::/40\")"]);
    }

    #[test]
    fn warns_about_noncanonical_forms() {
        let rows = [
            ("10.0.0.1", None),
            ("x", None),
            (
                "172.20.007.41",
                Some("p: non-standard IP address \"172.20.007.41\" is invalid: use \"172.20.7.41\""),
            ),
            (
                "FD00::1",
                Some("p: IPv6 address \"FD00::1\" should be in RFC 5952 canonical format (\"fd00::1\")"),
            ),
        ];
        for (text, expected) in rows {
            assert_eq!(ip_warning(text, "p").as_deref(), expected, "{text}");
        }
        let rows = [
            ("172.20.64.0/18", vec![]),
            (
                "172.20.99.3/18",
                vec![
                    "p: CIDR value \"172.20.99.3/18\" is ambiguous in this context (should be \"172.20.64.0/18\" or \"172.20.99.3/32\"?)",
                ],
            ),
            (
                "172.020.64.0/18",
                vec!["p: non-standard CIDR value \"172.020.64.0/18\" is invalid: use \"172.20.64.0/18\""],
            ),
            (
                "fd5e:0:0:0::/56",
                vec![
                    "p: IPv6 CIDR value \"fd5e:0:0:0::/56\" should be in RFC 5952 canonical format (\"fd5e::/56\")",
                ],
            ),
        ];
        for (text, expected) in rows {
            assert_eq!(cidr_warnings(text, "p"), expected, "{text}");
        }
    }

    #[test]
    fn cidr_contains_its_subnets() {
        let holds = |a: &str, b: &str| Cidr::parse(a).unwrap().strictly_contains(Cidr::parse(b).unwrap());
        assert!(holds("192.0.2.0/24", "192.0.2.64/26") && holds("0.0.0.0/0", "10.0.0.0/8"));
        assert!(holds("2001:db8::/32", "2001:db8:1::/48"));
        for (a, b) in
            [("192.0.2.0/24", "192.0.2.0/24"), ("192.0.2.0/24", "192.0.3.0/26"), ("::/0", "10.0.0.0/8")]
        {
            assert!(!holds(a, b), "{a} {b}");
        }
    }
}
