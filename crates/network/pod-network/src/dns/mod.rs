//! Cluster DNS in wire format, for guests that bring their own resolver.
//!
//! [`respond`] is a pure function of a message and the cluster's [`Names`]. What it cannot answer becomes an
//! [`UpstreamQuery`], which [`Upstream`] sends to the node's name servers. `fabric::name_server` drives both
//! on behalf of pods.
//!
//! Responses match CoreDNS as Kubernetes configures it: the `kubernetes` plugin with `pods insecure` and
//! `ttl 30`, then `forward`. There are two differences. An existing name never gets NXDOMAIN, whatever the
//! query type (RFC 8020). And a CNAME whose upstream lookup fails gets SERVFAIL, which resolvers retry.

mod message;
mod records;
mod upstream;

#[cfg(test)]
mod tests;

use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RecordType};

use crate::error::Error;
use crate::names::{Answer, Names, Resolution};
use message::{Query, Rejection};
pub(crate) use message::{Transport, UpstreamQuery};
pub(crate) use upstream::{
    DNS_PORT, SERVER_TIMEOUT, Upstream, exchange_on_stream, is_response_to, is_truncated, with_length_prefix,
};

/// How the name server handles an incoming message.
#[derive(Debug)]
pub(crate) enum Reply {
    /// Send this response.
    Message(Vec<u8>),
    /// Query the upstream name servers first.
    Forward(UpstreamQuery),
    /// Drop it: it is a response, or not DNS at all. Replying could make two servers loop forever.
    Ignore,
}

/// The name in a valid query, in lower case and without its trailing dot.
pub(crate) fn queried_name(message: &[u8]) -> Option<String> {
    let query = Query::parse(message, Transport::Udp).ok()?;
    Some(query.name.to_lowercase().to_ascii().trim_end_matches('.').to_owned())
}

/// Answers a query from the cluster's names.
pub(crate) fn respond(names: &Names, message: &[u8], transport: Transport) -> Reply {
    let Query { name, record_type, mut response } = match Query::parse(message, transport) {
        Ok(query) => query,
        Err(Rejection::Ignored) => return Reply::Ignore,
        Err(Rejection::Answered(answer)) => return Reply::Message(answer),
    };
    if matches!(record_type, RecordType::AXFR | RecordType::IXFR) {
        return Reply::Message(response.encode_error(ResponseCode::Refused));
    }
    if record_type == RecordType::PTR
        && let Some(address) = parse_reverse_name(&name)
    {
        response.add_ptr(&name, &names.reverse_lookup(address));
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
        // A CNAME chain is only useful if it ends in an address.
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

/// Answers a query with the result of looking up its name, which has no records other than addresses. `None` if the
/// message is to be ignored.
pub(crate) fn respond_with_lookup(
    message: &[u8],
    transport: Transport,
    found: Result<Vec<IpAddr>, Error>,
) -> Option<Vec<u8>> {
    let Query { name, record_type, mut response } = match Query::parse(message, transport) {
        Ok(query) => query,
        Err(Rejection::Ignored) => return None,
        Err(Rejection::Answered(answer)) => return Some(answer),
    };
    Some(match found {
        Ok(addresses) => {
            response.add_ips(&name, record_type, addresses);
            response.encode()
        }
        Err(Error::NameNotFound(_)) => response.encode_error(ResponseCode::NXDomain),
        Err(_) => response.encode_error(ResponseCode::ServFail),
    })
}

/// Parses the address from a name under `in-addr.arpa` or `ip6.arpa`.
fn parse_reverse_name(name: &Name) -> Option<IpAddr> {
    let range = name.parse_arpa_name().ok()?;
    (range.prefix_len() == range.max_prefix_len()).then(|| range.addr())
}
