//! Connections between members over the simulated network.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use coracle_store::{PeerNet, PeerStream};
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::{TcpListener, TcpStream};

use super::{clock::TrueTime, trace::Trace};

/// Where every member listens on its host.
pub(crate) const PORT: u16 = 2380;

/// A member's `PeerNet` on the simulated network.
pub(crate) struct SimNet {
    host: String,
    listener: TcpListener,
    time: TrueTime,
    trace: Trace,
}

impl SimNet {
    /// Listens; to be called on the member's host.
    pub(crate) async fn listen(host: &str, time: &TrueTime, trace: &Trace) -> io::Result<Self> {
        let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
        Ok(Self { host: host.to_owned(), listener, time: time.clone(), trace: trace.clone() })
    }

    fn stream(&self, peer: String, tcp: TcpStream) -> Box<dyn PeerStream> {
        Box::new(Traced {
            tcp,
            host: self.host.clone(),
            peer,
            time: self.time.clone(),
            trace: self.trace.clone(),
        })
    }
}

impl PeerNet for SimNet {
    fn dial(&self, _member: u64, address: &str) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>> {
        let address = address.to_owned();
        Box::pin(async move {
            let tcp = TcpStream::connect(address.clone()).await?;
            Ok(self.stream(address, tcp))
        })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async move {
            let (tcp, from) = self.listener.accept().await?;
            Ok(self.stream(from.to_string(), tcp))
        })
    }
}

/// A connection whose bytes go into the trace.
struct Traced {
    tcp: TcpStream,
    host: String,
    peer: String,
    time: TrueTime,
    trace: Trace,
}

impl AsyncRead for Traced {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_read(context, buffer)
    }
}

impl AsyncWrite for Traced {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.tcp).poll_write(context, bytes);
        if let Poll::Ready(Ok(count)) = &written {
            self.trace.sent(self.time.ms(), &self.host, &self.peer, &bytes[..*count]);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(context)
    }
}
