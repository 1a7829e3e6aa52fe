//! The cluster's name server, as pods meet it at the Service `kube-system/kube-dns`. Each node answers for itself,
//! within the call that sends a datagram, or in a task for each connection. While nobody asks there is nothing.
//!
//! NetworkPolicies are asked as for any Service, as if a pod with the label `k8s-app=kube-dns` had its address. Who
//! is let to it may also ask for names outside of the cluster, if guests may leave that at all.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Fabric, Inner, Originator};
use crate::datagram::Datagram;
use crate::dns::{self, Question, Reply, Transport, framed};
use crate::error::Error;
use crate::pipe;
use crate::pod::{self, Pod};
use crate::ports::Queue;
use crate::stream::{Io, Stream};

/// Questions of all pods that others are asked at a time. Each takes a socket of the host, of which many systems give a
/// process a thousand, and at most 64 KiB for its answer. The next ones are refused.
pub(super) const QUESTIONS_MAX: usize = 256;
/// How long a connection may rest, and a client may take for a message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

impl Fabric {
    /// Answers a datagram that a pod has sent to the name server. The answer may be lost as any other.
    pub(super) fn answer_datagram(
        &self,
        pod: &Pod,
        message: &[u8],
        server: SocketAddr,
        client: Queue<Datagram>,
    ) {
        let send = move |answer: Vec<u8>| {
            // A full queue loses it, and the client may have gone.
            let _ = client.try_send(Datagram { from: server, bytes: answer.into() });
        };
        match dns::respond(&self.routes().names, message, Transport::Udp) {
            Reply::Message(answer) => send(answer),
            Reply::Nothing => {}
            Reply::Ask(question) => {
                let (fabric, places) = (self.clone(), Arc::clone(&pod.questions));
                self.inner.runtime.spawn(async move { send(fabric.ask_others(question, &places).await) });
            }
        }
    }

    /// Connects to the name server.
    pub(super) async fn connect_name_server(
        &self,
        originator: Originator<'_>,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<Io, Error> {
        self.authorize_egress(originator, to).await?;
        let places = match originator {
            Originator::Pod(pod) => Arc::clone(&pod.questions),
            Originator::Node | Originator::Elsewhere(_) => Arc::new(Semaphore::new(pod::QUESTIONS_MAX)),
        };
        let place = Arc::clone(&places).try_acquire_owned().map_err(|_| Error::ConnectionRefused(to))?;
        let (near, far) = pipe::pair();
        let client = Client { stream: Stream::new(Io::Pipe(far), to, from, None), places, _place: place };
        let (stop, fabric) = (self.inner.stop.clone(), Arc::downgrade(&self.inner));
        self.inner.runtime.spawn(async move {
            stop.run_until_cancelled_owned(client.serve(fabric)).await;
        });
        Ok(Io::Pipe(near))
    }

    /// Has the node's own name servers answer, as far as that is allowed and there is room.
    async fn ask_others(&self, question: Question, places: &Arc<Semaphore>) -> Vec<u8> {
        if !self.inner.config.egress.resolves_names() {
            return question.answer(None);
        }
        let (Ok(_place), Ok(_own)) = (self.inner.questions.try_acquire(), places.try_acquire()) else {
            return question.refuse();
        };
        let answer = self.inner.upstream.query(question.message(), question.needs_all()).await;
        question.answer(answer)
    }
}

/// A connection to the name server.
struct Client {
    stream: Stream,
    /// For what it has others asked.
    places: Arc<Semaphore>,
    _place: OwnedSemaphorePermit,
}

impl Client {
    /// Answers one message after the other until the client ends, rests for long, or does not read.
    async fn serve(mut self, fabric: Weak<Inner>) {
        while let Some(message) = self.receive().await {
            // A client that never lets it wait must not keep a thread.
            tokio::task::coop::consume_budget().await;
            let Some(inner) = fabric.upgrade() else { return };
            let fabric = Fabric { inner };
            let answer = match dns::respond(&fabric.routes().names, &message, Transport::Tcp) {
                Reply::Message(answer) => answer,
                Reply::Ask(question) => fabric.ask_others(question, &self.places).await,
                Reply::Nothing => continue,
            };
            drop(fabric);
            let sent = tokio::time::timeout(IDLE_TIMEOUT, self.stream.write_all(&framed(&answer))).await;
            if !matches!(sent, Ok(Ok(()))) {
                return;
            }
        }
    }

    /// The next message; its memory grows as it comes.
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
