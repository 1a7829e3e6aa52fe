//! Cluster DNS: queries and answers as messages, for guests that have a resolver of their own.
//!
//! [`respond`] is a function of a message and of the cluster's [`Names`], without I/O. What it cannot answer is a
//! [`Question`] for the name servers of the node, which [`Upstream`] asks. `fabric::name_server` is the driver: it
//! knows the pods.
//!
//! Answers are those of CoreDNS as Kubernetes configures it: the plugin `kubernetes` with `pods insecure` and
//! `ttl 30`, then `forward`. There are two differences. A name that exists never gets NXDOMAIN, whatever type is
//! asked for (RFC 8020). And an alias whose target nobody could look up is a failure, which resolvers try again.

mod message;
mod records;
mod upstream;

#[cfg(test)]
mod tests;

use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RecordType};

use crate::names::{Answer, Names, Resolution};
use message::{Query, Rejection};
pub(crate) use message::{Transport, UpstreamQuery};
pub(crate) use upstream::{Upstream, framed};

/// What becomes of a message that came to the name server.
#[derive(Debug)]
pub(crate) enum Reply {
    /// This is the answer.
    Message(Vec<u8>),
    /// Other name servers have to be asked first.
    Forward(UpstreamQuery),
    /// It is itself an answer, or no message at all. Two servers that answered those would never end.
    Ignore,
}

/// Answers a message by what the cluster knows.
pub(crate) fn respond(names: &Names, message: &[u8], transport: Transport) -> Reply {
    let Query { name, record_type, mut response } = match Query::parse(message, transport) {
        Ok(query) => query,
        Err(Rejection::Ignored) => return Reply::Ignore,
        Err(Rejection::Answered(answer)) => return Reply::Message(answer),
    };
    if matches!(record_type, RecordType::AXFR | RecordType::IXFR) {
        return Reply::Message(response.fail(ResponseCode::Refused));
    }
    if record_type == RecordType::PTR
        && let Some(address) = parse_reverse_name(&name)
    {
        response.add_ptr(&name, &names.reverse(address));
        if response.has_answers() {
            return Reply::Message(response.encode());
        }
    }
    let text = name.to_lowercase().to_ascii();
    let Resolution { aliases, answer } = names.resolve(text.strip_suffix('.').unwrap_or(&text));
    let wants_address = matches!(record_type, RecordType::A | RecordType::AAAA);
    match answer {
        Answer::External if aliases.is_empty() => {
            return Reply::Forward(UpstreamQuery::forwarded(message, response, transport));
        }
        Answer::NxDomain if aliases.is_empty() => response.set_code(ResponseCode::NXDomain),
        Answer::Hosts(hosts) if aliases.is_empty() => response.add_hosts(&name, record_type, &hosts, names),
        _ if record_type == RecordType::CNAME => drop(response.add_cname_chain(&name, &aliases[..1])),
        Answer::External if wants_address => {
            if let Some(target) = response.add_cname_chain(&name, &aliases) {
                return Reply::Forward(UpstreamQuery::follow_alias(&target, record_type, response));
            }
        }
        // Aliases without an address at their end would be of no use.
        Answer::Hosts(hosts) if records::has_address(record_type, &hosts) => {
            if let Some(target) = response.add_cname_chain(&name, &aliases) {
                response.add_addresses(&target, record_type, &hosts);
            }
        }
        Answer::Hosts(_) | Answer::NxDomain | Answer::External => {}
    }
    if !response.has_answers() {
        response.add_negative_soa(&name, names);
    }
    Reply::Message(response.encode())
}

/// The address that a name below `in-addr.arpa` or `ip6.arpa` stands for.
fn parse_reverse_name(name: &Name) -> Option<IpAddr> {
    let range = name.parse_arpa_name().ok()?;
    (range.prefix_len() == range.max_prefix_len()).then(|| range.addr())
}
