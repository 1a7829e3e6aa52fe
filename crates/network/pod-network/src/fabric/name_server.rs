//! The cluster's name server, at the Service `kube-system/kube-dns`. Each node answers locally: UDP inline in
//! the send call, TCP in one task per connection. Nothing runs while it is idle.
//!
//! NetworkPolicies apply as for any Service, as if a pod labeled `k8s-app=kube-dns` had its address. A pod
//! that may reach it may also resolve external names, provided that egress is enabled.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::datagram_socket::enqueue;
use super::{Allowlist, Fabric, Inner, Originator};
use crate::datagram::Datagram;
use crate::dns::{self, Reply, Transport, UpstreamQuery, with_length_prefix};
use crate::error::Error;
use crate::pipe;
use crate::pod::{self, Pod};
use crate::ports::Queue;
use crate::stream::{Io, Stream};

/// Maximum in-flight upstream queries per node, of which a namespace gets up to half; further ones are
/// refused. Each takes a host socket, of which many systems allow a process about a thousand, and
/// up to 64 KiB for its response.
pub(super) const UPSTREAM_QUERIES_MAX: usize = 256;
/// Timeout for an idle connection, and for reading or writing one message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

impl Fabric {
    /// Answers a pod's UDP query. The response may be dropped like any datagram.
    pub(super) fn serve_dns_datagram(
        &self,
        pod: &Pod,
        message: &[u8],
        server: SocketAddr,
        client: Queue<Datagram>,
        allowlist: Option<&Arc<Allowlist>>,
    ) {
        let budget = pod.budget();
        let pod_ip = Some(pod.ip);
        let send = move |response: Vec<u8>| {
            enqueue(&client, &budget, Datagram { from: server, bytes: response.into() })
        };
        if let Some(allowlist) = allowlist {
            // Beyond the limit, the query is dropped and the client repeats it.
            let Ok(permit) = Arc::clone(&pod.dns_permits).try_acquire_owned() else { return };
            let response = self.respond_allowed(Arc::clone(allowlist), message.to_vec(), Transport::Udp);
            self.inner.runtime.spawn(async move {
                if let Some(response) = response.await {
                    send(response);
                }
                drop(permit);
            });
            return;
        }
        if self.record_query(message) {
            // Beyond the limit, the query is dropped and the client repeats it.
            let Ok(permit) = Arc::clone(&pod.dns_permits).try_acquire_owned() else { return };
            let fabric = self.clone();
            let message = message.to_vec();
            let namespace = pod.spec.namespace.clone();
            let permits = Arc::clone(&pod.dns_permits);
            self.inner.runtime.spawn(async move {
                fabric.hold_while(|| fabric.record_query(&message)).await;
                drop(permit);
                let reply = dns::respond(&fabric.routes().names, &message, Transport::Udp);
                let response = match reply {
                    Reply::Message(response) => response,
                    Reply::Forward(query) => fabric.query_upstream(query, pod_ip, &namespace, &permits).await,
                    Reply::Ignore => return,
                };
                send(response);
            });
            return;
        }
        match dns::respond(&self.routes().names, message, Transport::Udp) {
            Reply::Message(response) => send(response),
            Reply::Ignore => {}
            Reply::Forward(query) => {
                let fabric = self.clone();
                let permits = Arc::clone(&pod.dns_permits);
                let namespace = pod.spec.namespace.clone();
                self.inner.runtime.spawn(async move {
                    send(fabric.query_upstream(query, pod_ip, &namespace, &permits).await)
                });
            }
        }
    }

    /// Connects to the name server.
    pub(super) async fn connect_name_server(
        &self,
        originator: Originator<'_>,
        from: SocketAddr,
        to: SocketAddr,
        allowlist: Option<&Arc<Allowlist>>,
    ) -> Result<Io, Error> {
        self.authorize_egress(originator, to).await?;
        let permits = match originator {
            Originator::Pod(pod) => Arc::clone(&pod.dns_permits),
            Originator::Node | Originator::Remote(_) => Arc::new(Semaphore::new(pod::DNS_CONCURRENCY_MAX)),
        };
        let permit = Arc::clone(&permits).try_acquire_owned().map_err(|_| Error::ConnectionRefused(to))?;
        let (near, far) = pipe::pair();
        let client = Client {
            stream: Stream::new(Io::Pipe(far), to, from, None),
            pod_ip: matches!(originator, Originator::Pod(_)).then_some(from.ip()),
            namespace: originator.namespace().to_owned(),
            allowlist: allowlist.cloned(),
            permits,
            _permit: permit,
        };
        let stop = self.inner.stop.clone();
        let fabric = Arc::downgrade(&self.inner);
        self.runtime().spawn(async move {
            stop.run_until_cancelled_owned(client.serve(fabric)).await;
        });
        Ok(Io::Pipe(near))
    }

    /// Forwards a query upstream, subject to the egress setting and the concurrency limits.
    async fn query_upstream(
        &self,
        query: UpstreamQuery,
        pod_ip: Option<IpAddr>,
        namespace: &str,
        permits: &Arc<Semaphore>,
    ) -> Vec<u8> {
        if !self.inner.config.egress.resolves_names() {
            return query.into_response(None);
        }
        let (Some(_node_share), Ok(_pod_permit)) =
            (self.inner.upstream_queries.try_take(namespace, 1), permits.try_acquire())
        else {
            return query.refuse();
        };
        if let Some(pod) = pod_ip.and_then(|address| self.local_pod(address))
            && let Some(addresses) = Box::pin(self.lookup_for_proxy(&pod, &query)).await
        {
            return query.respond_with(addresses);
        }
        let response = self.inner.upstream.query(query.message(), query.tcp_fallback()).await;
        query.into_response(response)
    }
}

/// A connection to the name server.
struct Client {
    stream: Stream,
    /// Set if the client is a pod of this node.
    pod_ip: Option<IpAddr>,
    namespace: String,
    allowlist: Option<Arc<Allowlist>>,
    /// Limits this client's upstream queries.
    permits: Arc<Semaphore>,
    _permit: OwnedSemaphorePermit,
}

impl Client {
    /// Answers queries in order until the client closes, goes idle or stops reading.
    async fn serve(mut self, fabric: Weak<Inner>) {
        while let Some(message) = self.receive().await {
            // Yield, so that a client that always has a query ready cannot hog the thread.
            tokio::task::coop::consume_budget().await;
            let Some(inner) = fabric.upgrade() else { return };
            let fabric = Fabric { inner };
            let reply = if let Some(allowlist) = self.allowlist.clone() {
                let response = fabric.respond_allowed(allowlist, message, Transport::Tcp).await;
                response.map_or(Reply::Ignore, Reply::Message)
            } else {
                fabric.hold_while(|| fabric.record_query(&message)).await;
                dns::respond(&fabric.routes().names, &message, Transport::Tcp)
            };
            let response = match reply {
                Reply::Message(response) => response,
                Reply::Forward(query) => {
                    fabric.query_upstream(query, self.pod_ip, &self.namespace, &self.permits).await
                }
                Reply::Ignore => continue,
            };
            drop(fabric);
            let sent =
                tokio::time::timeout(IDLE_TIMEOUT, self.stream.write_all(&with_length_prefix(&response)))
                    .await;
            if !matches!(sent, Ok(Ok(()))) {
                return;
            }
        }
    }

    /// Reads the next message. The buffer grows only as data arrives.
    async fn receive(&mut self) -> Option<Vec<u8>> {
        let read = async {
            let length = self.stream.read_u16().await?;
            let mut message = Vec::new();
            (&mut self.stream).take(length.into()).read_to_end(&mut message).await?;
            std::io::Result::Ok(message)
        };
        tokio::time::timeout(IDLE_TIMEOUT, read).await.ok()?.ok()
    }
}
