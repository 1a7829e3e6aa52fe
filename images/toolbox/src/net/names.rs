//! Name lookup tools. `dig` and `nslookup` query a DNS server directly, and `getent` uses the WASI resolver.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use simple_dns::rdata::RData;
use simple_dns::{Packet, PacketFlag, RCODE, ResourceRecord, TYPE};

use super::resolver::{PORT, Resolver};
use super::{dotted, lookup, seconds};
use crate::CommandResult;
use crate::io::Io;

/// Supported record types (RFC 1035, 2782, 3596).
const TYPES: [(&str, TYPE); 9] = [
    ("A", TYPE::A),
    ("AAAA", TYPE::AAAA),
    ("CNAME", TYPE::CNAME),
    ("MX", TYPE::MX),
    ("NS", TYPE::NS),
    ("PTR", TYPE::PTR),
    ("SOA", TYPE::SOA),
    ("SRV", TYPE::SRV),
    ("TXT", TYPE::TXT),
];
/// The sections of `dig` output, by option name.
const SECTIONS: [&str; 7] = ["cmd", "comments", "question", "answer", "authority", "additional", "stats"];
/// The exit code of `dig` when no server responds.
const NO_REPLY: u8 = 9;

/// Parsed `dig` options.
struct Dig {
    resolver: Resolver,
    name: Option<String>,
    kind: TYPE,
    is_short: bool,
    sections: Vec<&'static str>,
}

/// `dig [@SERVER] [-p PORT] [-t TYPE] NAME|-x ADDRESS [TYPE] [+OPTION…]`
///
/// Supports `+time=SECONDS`, `+tries=NUMBER` and the flags `+tcp`, `+search`, `+short`, `+all` and
/// [`SECTIONS`]. A `no` prefix negates a flag.
pub fn dig(args: &[String], io: &mut Io) -> CommandResult {
    let dig = Dig::new(args)?;
    let name = dig.name.as_deref().ok_or("missing name to look up")?;
    let message = match dig.resolver.search(name, dig.kind) {
        Ok(message) => message,
        Err(reason) => {
            return io.println(&format!(";; no servers could be reached: {reason}")).map(|()| NO_REPLY);
        }
    };
    let packet = Packet::parse(&message).map_err(|error| error.to_string())?;
    let lines = match dig.is_short {
        true => packet.answers.iter().map(|record| data(&record.rdata)).collect(),
        false => dig.report(&packet, message.len()),
    };
    lines.iter().try_for_each(|line| io.println(line)).map(|()| 0)
}

impl Dig {
    fn new(args: &[String]) -> Result<Self, String> {
        let resolver = Resolver { searches: false, ..Resolver::from_resolv_conf() };
        let mut dig =
            Self { resolver, name: None, kind: TYPE::A, is_short: false, sections: SECTIONS.to_vec() };
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let mut value = || args.next().ok_or_else(|| format!("{arg} requires a value"));
            match (arg.split_at_checked(1).unwrap_or_default(), record_type(arg)) {
                (("@", server), _) => dig.resolver.server = server.to_owned(),
                (("+", option), _) => dig.set(option)?,
                (("-", "p"), _) => dig.resolver.port = value()?.parse().map_err(|_| "invalid port")?,
                (("-", "t"), _) => dig.kind = record_type(value()?)?,
                (("-", "x"), _) => {
                    let address = value()?.parse().map_err(|_| "-x requires an address")?;
                    (dig.name, dig.kind) = (Some(reverse_name(address)), TYPE::PTR);
                }
                (("-", _), _) => return Err(format!("invalid option {arg}")),
                (_, Ok(kind)) => dig.kind = kind,
                _ if arg.eq_ignore_ascii_case("IN") => {}
                _ if dig.name.is_some() => {
                    let name = dig.name.unwrap_or_default();
                    return Err(format!("neither {name} nor {arg} is a supported record type"));
                }
                _ => dig.name = Some(arg.clone()),
            }
        }
        Ok(dig)
    }

    fn set(&mut self, option: &str) -> Result<(), String> {
        let (name, is_on) = option.strip_prefix("no").map_or((option, true), |name| (name, false));
        let section = SECTIONS.iter().find(|section| **section == name);
        match (name.split_once('=').unwrap_or((name, "")), section) {
            (("tcp" | "vc", ""), _) => self.resolver.is_tcp = is_on,
            (("search", ""), _) => self.resolver.searches = is_on,
            (("short", ""), _) => self.is_short = is_on,
            (("all", ""), _) => self.sections = SECTIONS.into_iter().filter(|_| is_on).collect(),
            (("time" | "timeout", limit), _) => self.resolver.timeout_s = seconds(limit)?.max(1),
            (("tries", count), _) => self.resolver.tries = seconds(count)?.max(1),
            (_, Some(section)) if is_on => self.sections.push(section),
            (_, Some(section)) => self.sections.retain(|shown| shown != section),
            _ => return Err(format!("invalid option +{option}")),
        }
        Ok(())
    }

    fn report(&self, packet: &Packet<'_>, size: usize) -> Vec<String> {
        let shows = |section: &str| self.sections.contains(&section);
        let name = self.name.as_deref().unwrap_or_default();
        let mut lines = Vec::from_iter(shows("cmd").then(|| format!("; <<>> dig <<>> {name}")));
        lines.extend(if shows("comments") { header(packet) } else { Vec::new() });
        let questions = packet.questions.iter();
        let questions =
            questions.map(|question| format!(";{}.\t\tIN\t{}", question.qname, type_name(self.kind)));
        let records = |records: &[ResourceRecord<'_>]| records.iter().map(zone_file_line).collect::<Vec<_>>();
        for (section, rows) in [
            ("question", questions.collect()),
            ("answer", records(&packet.answers)),
            ("authority", records(&packet.name_servers)),
            ("additional", records(&packet.additional_records)),
        ] {
            if shows(section) && !rows.is_empty() {
                lines.extend(shows("comments").then(|| format!("\n;; {} SECTION:", section.to_uppercase())));
                lines.extend(rows);
            }
        }
        let Resolver { server, port, .. } = &self.resolver;
        lines.extend(
            shows("stats").then(|| format!("\n;; SERVER: {server}#{port}\n;; MSG SIZE  rcvd: {size}")),
        );
        lines
    }
}

fn header(packet: &Packet<'_>) -> Vec<String> {
    let flags = [
        (" qr", PacketFlag::RESPONSE),
        (" aa", PacketFlag::AUTHORITATIVE_ANSWER),
        (" tc", PacketFlag::TRUNCATION),
        (" rd", PacketFlag::RECURSION_DESIRED),
        (" ra", PacketFlag::RECURSION_AVAILABLE),
    ];
    let flags: String =
        flags.into_iter().filter(|(_, flag)| packet.has_flags(*flag)).map(|(name, _)| name).collect();
    vec![
        format!(";; ->>HEADER<<- opcode: QUERY, status: {}, id: {}", status(packet.rcode()), packet.id()),
        format!(
            ";; flags:{flags}; QUERY: {}, ANSWER: {}, AUTHORITY: {}, ADDITIONAL: {}",
            packet.questions.len(),
            packet.answers.len(),
            packet.name_servers.len(),
            packet.additional_records.len()
        ),
    ]
}

/// `nslookup [-type=TYPE] NAME|ADDRESS [SERVER]`
pub fn nslookup(args: &[String], io: &mut Io) -> CommandResult {
    let (options, words): (Vec<_>, Vec<_>) = args.iter().partition(|arg| arg.starts_with('-'));
    let mut resolver = Resolver::from_resolv_conf();
    let mut kind = TYPE::A;
    for option in options {
        match option.split_once('=') {
            Some(("-type" | "-query" | "-querytype" | "-q", name)) => kind = record_type(name)?,
            Some(("-timeout", limit)) => resolver.timeout_s = seconds(limit)?.max(1),
            _ => return Err(format!("invalid option {option}")),
        }
    }
    let (name, server) = match words.as_slice() {
        [name] => (*name, None),
        [name, server] => (*name, Some(*server)),
        _ => return Err("usage: nslookup [-type=TYPE] NAME [SERVER]".to_owned()),
    };
    resolver.server = server.cloned().unwrap_or(resolver.server);
    let (query_name, kind) =
        name.parse().map_or((name.clone(), kind), |address| (reverse_name(address), TYPE::PTR));
    let message = resolver
        .search(&query_name, kind)
        .map_err(|reason| format!("no servers could be reached: {reason}"))?;
    let packet = Packet::parse(&message).map_err(|error| error.to_string())?;
    io.println(&format!("Server:\t\t{0}\nAddress:\t{0}:{PORT}\n", resolver.server))?;
    if packet.answers.is_empty() {
        let reason = if packet.rcode() == RCODE::NoError { "No answer" } else { status(packet.rcode()) };
        return io.println(&format!("** server can't find {name}: {reason}")).map(|()| 1);
    }
    for ResourceRecord { name, rdata, .. } in &packet.answers {
        io.println(&match rdata {
            RData::A(_) | RData::AAAA(_) => format!("Name:\t{name}\nAddress: {}", data(rdata)),
            RData::CNAME(_) => format!("{name}\tcanonical name = {}", data(rdata)),
            RData::PTR(_) => format!("{name}\tname = {}", data(rdata)),
            RData::SRV(_) => format!("{name}\tservice = {}", data(rdata)),
            _ => format!("{name}\t{} = {}", type_name(rdata.type_code()), data(rdata)),
        })?;
    }
    Ok(0)
}

/// `getent hosts|ahosts|ahostsv4 NAME…`, `getent passwd|group [NAME…]`
pub fn getent(args: &[String], io: &mut Io) -> CommandResult {
    let [kind, keys @ ..] = args else { return Err("usage: getent hosts|passwd|group [NAME…]".to_owned()) };
    let mut code = 0;
    match kind.as_str() {
        "hosts" | "ahosts" | "ahostsv4" => {
            for name in keys {
                match lookup(name) {
                    Ok(found) => {
                        found
                            .into_iter()
                            .try_for_each(|one| io.println(&format!("{:<15} {name}", dotted(one))))?;
                    }
                    Err(_) => code = 2,
                }
            }
        }
        "passwd" | "group" => {
            let text = std::fs::read_to_string(format!("/etc/{kind}")).unwrap_or_default();
            let is_selected = |line: &&str| {
                let mut fields = line.split(':');
                let names = [fields.next(), fields.nth(1)];
                keys.is_empty() || keys.iter().any(|key| names.contains(&Some(key)))
            };
            let lines: Vec<&str> = text.lines().filter(is_selected).collect();
            code = if lines.is_empty() { 2 } else { 0 };
            lines.into_iter().try_for_each(|line| io.println(line))?;
        }
        other => return Err(format!("{other}: unknown database")),
    }
    Ok(code)
}

fn record_type(name: &str) -> Result<TYPE, String> {
    let found = TYPES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|(_, kind)| *kind).ok_or_else(|| format!("unsupported record type '{name}'"))
}

fn type_name(kind: TYPE) -> String {
    let found = TYPES.iter().find(|(_, known)| *known == kind);
    found.map_or_else(|| format!("TYPE{}", u16::from(kind)), |(name, _)| (*name).to_owned())
}

fn status(code: RCODE) -> &'static str {
    match code {
        RCODE::NoError => "NOERROR",
        RCODE::FormatError => "FORMERR",
        RCODE::ServerFailure => "SERVFAIL",
        RCODE::NameError => "NXDOMAIN",
        RCODE::NotImplemented => "NOTIMP",
        RCODE::Refused => "REFUSED",
        _ => "RESERVED",
    }
}

/// Returns the reverse lookup (PTR) name for an address.
fn reverse_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{}.in-addr.arpa.", Ipv4Addr::from(address.to_bits().swap_bytes())),
        IpAddr::V6(address) => {
            let digits = format!("{:032x}", address.to_bits());
            digits.chars().rev().flat_map(|digit| [digit, '.']).chain("ip6.arpa.".chars()).collect()
        }
    }
}

/// Formats a record in zone file syntax (RFC 1035, section 5.1).
fn zone_file_line(record: &ResourceRecord<'_>) -> String {
    let ResourceRecord { name, ttl, rdata, .. } = record;
    format!("{name}. {ttl}\tIN\t{}\t{}", type_name(rdata.type_code()), data(rdata))
}

fn data(data: &RData<'_>) -> String {
    match data {
        RData::A(record) => Ipv4Addr::from(record.address).to_string(),
        RData::AAAA(record) => Ipv6Addr::from(record.address).to_string(),
        RData::CNAME(record) => format!("{}.", record.0),
        RData::NS(record) => format!("{}.", record.0),
        RData::PTR(record) => format!("{}.", record.0),
        RData::MX(record) => format!("{} {}.", record.preference, record.exchange),
        RData::SRV(record) => {
            format!("{} {} {} {}.", record.priority, record.weight, record.port, record.target)
        }
        RData::SOA(soa) => {
            let times = format!("{} {} {} {}", soa.refresh, soa.retry, soa.expire, soa.minimum);
            format!("{}. {}. {} {times}", soa.mname, soa.rname, soa.serial)
        }
        RData::TXT(record) => {
            let texts = record.iter_raw().map(|(key, value)| {
                let text = value.map_or_else(|| key.to_vec(), |value| [key, b"=", value].concat());
                format!("\"{}\"", text.escape_ascii())
            });
            texts.collect::<Vec<_>>().join(" ")
        }
        _ => "; not shown".to_owned(),
    }
}
