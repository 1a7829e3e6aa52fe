//! The functions of IP addresses and CIDRs. They reject leading zeros, zones, and IPv4 addresses in IPv6 form.

use std::net::IpAddr;

use coracle_api::names::Cidr;

use super::NO_OVERLOAD;
use crate::cel::value::{Opaque, Outcome, Value};

const CIDR_ERROR: &str = "network address parse error during conversion from string";

pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    Ok(match (name, arguments) {
        ("isIP", [Value::String(text)]) => parse_ip(text).is_ok().into(),
        ("isCIDR", [Value::String(text)]) => parse_cidr(text).is_ok().into(),
        ("ip", [Value::String(text)]) => Opaque::Ip(parse_ip(text)?).into(),
        ("cidr", [Value::String(text)]) => Opaque::Cidr(parse_cidr(text)?).into(),
        ("ip.isCanonical", [Value::String(text)]) => (parse_ip(text)?.to_string() == **text).into(),
        (_, [Value::Opaque(receiver), rest @ ..]) => match (&**receiver, rest) {
            (Opaque::Ip(address), []) => ip_method(name, *address)?,
            (Opaque::Cidr(cidr), _) => cidr_method(name, *cidr, rest)?,
            _ => return NO_OVERLOAD,
        },
        _ => return NO_OVERLOAD,
    })
}

fn ip_method(name: &str, address: IpAddr) -> Outcome {
    let (is_link_local, is_link_local_multicast, is_broadcast) = match address {
        IpAddr::V4(ip) => (ip.is_link_local(), matches!(ip.octets(), [224, 0, 0, _]), ip.is_broadcast()),
        IpAddr::V6(ip) => (ip.is_unicast_link_local(), ip.segments()[0] & 0xff0f == 0xff02, false),
    };
    let is_special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
    Ok(match name {
        "family" => Value::Int(if address.is_ipv4() { 4 } else { 6 }),
        "isUnspecified" => address.is_unspecified().into(),
        "isLoopback" => address.is_loopback().into(),
        "isLinkLocalUnicast" => is_link_local.into(),
        "isLinkLocalMulticast" => is_link_local_multicast.into(),
        "isGlobalUnicast" => (!is_special && !is_link_local && !is_broadcast).into(),
        _ => return NO_OVERLOAD,
    })
}

fn cidr_method(name: &str, cidr: Cidr, arguments: &[Value]) -> Outcome {
    let has = |address: IpAddr| {
        address.is_ipv4() == cidr.address.is_ipv4() && Cidr { address, ..cidr }.network() == cidr.network()
    };
    let covers = |other: Cidr| cidr.bits <= other.bits && has(other.address);
    Ok(match (name, arguments, arguments.first().and_then(Value::as_opaque)) {
        ("ip", [], _) => Opaque::Ip(cidr.address).into(),
        ("masked", [], _) => Opaque::Cidr(cidr.network()).into(),
        ("prefixLength", [], _) => Value::Int(cidr.bits.into()),
        ("containsIP", [Value::String(text)], _) => has(parse_ip(text)?).into(),
        ("containsIP", [_], Some(Opaque::Ip(address))) => has(*address).into(),
        ("containsCIDR", [Value::String(text)], _) => covers(parse_cidr(text)?).into(),
        ("containsCIDR", [_], Some(Opaque::Cidr(other))) => covers(*other).into(),
        _ => return NO_OVERLOAD,
    })
}

fn parse_ip(text: &str) -> Result<IpAddr, String> {
    let address = parse_address(text)
        .map_err(|cause| format!("IP Address {text:?} parse error during conversion from string: {cause}"))?;
    reject_mapped(address, text)
}

fn parse_cidr(text: &str) -> Result<Cidr, String> {
    let invalid = |cause: String| format!("{CIDR_ERROR}: {CIDR_ERROR}: netip.ParsePrefix({text:?}): {cause}");
    let (address, length) = text.rsplit_once('/').ok_or_else(|| invalid("no '/'".to_owned()))?;
    let address = parse_address(address).map_err(invalid)?;
    let bits = length.parse::<u32>().ok().filter(|bits| bits.to_string() == length);
    let bits = bits.ok_or_else(|| invalid(format!("bad bits after slash: {length:?}")))?;
    if bits > if address.is_ipv4() { 32 } else { 128 } {
        return Err(invalid("prefix length out of range".to_owned()));
    }
    let address = reject_mapped(address, text).map_err(|cause| format!("{CIDR_ERROR}: {cause}"))?;
    Ok(Cidr { address, bits })
}

fn parse_address(text: &str) -> Result<IpAddr, String> {
    text.parse().map_err(|_| format!("ParseAddr({text:?}): {}", syntax_error(text)))
}

/// Explains the most common mistakes in an invalid address.
fn syntax_error(text: &str) -> String {
    let unexpected = text.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
    let mut octets = text.strip_suffix(unexpected).unwrap_or_default().split('.');
    match text.matches(['.', ':']).next() {
        Some(".") if octets.any(|octet| octet.len() > 1 && octet.starts_with('0')) => {
            "IPv4 field has octet with leading zero".to_owned()
        }
        Some(".") if !unexpected.is_empty() => format!("unexpected character (at {unexpected:?})"),
        Some(":") if !text.starts_with(|letter: char| letter.is_ascii_hexdigit() || letter == ':') => {
            format!("each colon-separated field must have at least one digit (at {text:?})")
        }
        _ => "unable to parse IP".to_owned(),
    }
}

fn reject_mapped(address: IpAddr, text: &str) -> Result<IpAddr, String> {
    if address.to_canonical() == address {
        Ok(address)
    } else {
        Err(format!("IPv4-mapped IPv6 address {text:?} is not allowed"))
    }
}
