//! A pod's name lookups, which go to its node or to the nameservers of its `dnsConfig`.
//!
//! Queries to those use the pod's sockets, so they can reach Services and pods, and the egress rules and NetworkPolicies
//! apply.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::time::timeout;

use crate::dns::{DNS_PORT, SERVER_TIMEOUT, exchange_on_stream, is_response_to, is_truncated};
use crate::error::Error;
use crate::fabric::{Fabric, lookup_without_dns};
use crate::local_net::LocalNet;
use crate::names::Answer;
use crate::pod::Pod;
use crate::proxied_names::Intent;
use crate::resolver::Resolver;

/// Attempts per server, since a datagram may be lost.
const ATTEMPTS_MAX: usize = 2;

impl Fabric {
    pub(crate) async fn lookup_from(&self, pod: &Arc<Pod>, name: &str) -> Result<Vec<IpAddr>, Error> {
        if let Some(addresses) = lookup_without_dns(pod, name)? {
            return Ok(addresses);
        }
        let mut candidates = match &pod.spec.resolver {
            Some(resolver) => resolver.candidates(name),
            None => {
                Resolver::for_namespace(&pod.spec.namespace, self.routes().names.domain()).candidates(name)
            }
        };
        let (is_node_first, servers) = match &pod.spec.resolver {
            Some(resolver) => match &resolver.nameservers[..] {
                [first, others @ ..] if self.is_built_in_name_server(*first) => (true, others),
                servers => (!resolver.is_exclusive, servers),
            },
            None => (true, &[][..]),
        };

        if !is_node_first {
            return Box::pin(self.lookup_at(pod, servers, name, &candidates)).await;
        }

        let result = self.lookup_on_node(pod, name, &candidates).await;
        if result.is_ok() || servers.is_empty() {
            return result;
        }
        let routes = self.routes();
        candidates.retain(|candidate| matches!(routes.names.resolve(candidate).answer, Answer::External));
        Box::pin(self.lookup_at(pod, servers, name, &candidates)).await.or(result)
    }

    /// Whether this address is that of the name server that each node runs.
    fn is_built_in_name_server(&self, address: IpAddr) -> bool {
        let routes = self.routes();
        routes.datagram_service(&SocketAddr::new(address, DNS_PORT)).is_some_and(|route| route.is_name_server)
    }

    /// Returns the addresses of the first of the `candidates` for `name` that has any. IPv4 addresses come first.
    async fn lookup_at(
        &self,
        pod: &Arc<Pod>,
        servers: &[IpAddr],
        name: &str,
        candidates: &[String],
    ) -> Result<Vec<IpAddr>, Error> {
        let _permit = pod.lookup_permits.acquire().await.map_err(|_| Error::Detached)?;
        self.wait_for_policies(pod).await;
        let net = LocalNet::new(self.clone(), Arc::clone(pod));

        let mut error = Error::NameNotFound(name.to_owned());
        for candidate in candidates {
            let Ok(candidate) = Name::from_ascii(format!("{candidate}.")) else { continue };
            let (ipv4, ipv6) = futures::future::join(
                query(&net, servers, &candidate, RecordType::A),
                query(&net, servers, &candidate, RecordType::AAAA),
            )
            .await;

            let addresses = [ipv4.addresses(), ipv6.addresses()].concat();
            if !addresses.is_empty() {
                return Ok(addresses);
            }
            match ipv4 {
                Outcome::Answered(_) => {}
                Outcome::Failed => error = Error::LookupTimedOut(name.to_owned()),
                // The other search domains would take just as long.
                Outcome::Unreachable => return Err(Error::LookupTimedOut(name.to_owned())),
            }
        }
        Err(error)
    }
}

/// The result of one question.
enum Outcome {
    /// Empty if the name does not exist, or has no such address.
    Answered(Vec<IpAddr>),
    /// The servers responded only with errors, such as SERVFAIL.
    Failed,
    Unreachable,
}

impl Outcome {
    fn addresses(&self) -> &[IpAddr] {
        match self {
            Self::Answered(addresses) => addresses,
            Self::Failed | Self::Unreachable => &[],
        }
    }
}

/// Queries each server in turn until one answers.
async fn query(net: &LocalNet, servers: &[IpAddr], name: &Name, record_type: RecordType) -> Outcome {
    let mut message = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name.clone(), record_type));
    let Ok(question) = message.to_vec() else { return Outcome::Answered(Vec::new()) };

    let mut outcome = Outcome::Unreachable;
    for server in servers.repeat(ATTEMPTS_MAX) {
        let server = SocketAddr::new(server, DNS_PORT);
        let Ok(Some(response)) = timeout(SERVER_TIMEOUT, exchange(net, server, &question)).await else {
            continue;
        };
        if matches!(response.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain) {
            return Outcome::Answered(
                response.answers.iter().filter_map(|record| record.data.ip_addr()).collect(),
            );
        }
        outcome = Outcome::Failed;
    }
    outcome
}

/// Returns `None` if the server cannot be reached, or its response is invalid.
async fn exchange(net: &LocalNet, server: SocketAddr, question: &[u8]) -> Option<Message> {
    let mut socket = net.bind_datagrams(Ipv4Addr::UNSPECIFIED.into(), 0).ok()?;
    socket.send(question.to_vec().into(), server).ok()?;
    let response = loop {
        let datagram = socket.receive().await.ok()?;
        if datagram.from == server && is_response_to(&datagram.bytes, question) {
            break datagram.bytes;
        }
    };
    if !is_truncated(&response) {
        return Message::from_vec(&response).ok();
    }

    let stream = Box::pin(net.connect_from(server, None, &Intent::Socket)).await.ok()?;
    Message::from_vec(&exchange_on_stream(stream, question).await.ok()?).ok()
}
