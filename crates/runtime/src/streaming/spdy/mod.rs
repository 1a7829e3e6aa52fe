//! The server's side of a SPDY/3.1 connection, as Kubernetes' clients use it: they open streams,
//! this side answers on them. It is HTTP/2's forerunner; kubectl up to 1.30 speaks it for
//! everything, and every kubectl for port forwarding.
//!
//! Flow control is left out on both sides: these clients send no WINDOW_UPDATE and wait for none.
//! What a stream's reader does not take makes the whole connection wait.

mod frame;
mod headers;

use std::collections::HashMap;
use std::io;
use std::pin::pin;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;

use super::channel::{ChannelChunk, LINGER_MAX, Output, queue};
use crate::stdio::Pipe;
use frame::{Control, Head};
pub(super) use headers::Headers;

/// Streams of one connection at a time; the next is refused.
const STREAMS_MAX: usize = 1024;
/// New streams that wait to be taken up, and answers of the connection itself that wait to be sent.
const QUEUE_MAX: usize = 64;
/// Bytes of one piece of a frame's content.
const PIECE_BYTES: usize = 32 << 10;

/// The streams of a connection, as the client opens them. The connection lasts as long as this or a
/// stream does.
#[derive(Debug)]
pub(super) struct Streams {
    opened: mpsc::Receiver<Stream>,
    _pieces: mpsc::Sender<ChannelChunk>,
}

impl Streams {
    /// The next stream; none when the client has hung up.
    pub(super) async fn next(&mut self) -> Option<Stream> {
        self.opened.recv().await
    }
}

/// A stream that the client has opened.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) headers: Headers,
    pub(super) input: Pipe,
    pub(super) output: Output,
}

impl Stream {
    /// The value of a header, or nothing.
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|(own, _)| own == name).map_or("", |(_, value)| value)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // What still comes holds nobody up.
        self.input.close();
    }
}

/// Why a connection ended before its time.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] frame::BrokenFrame),
    #[error(transparent)]
    Block(#[from] headers::BrokenBlock),
}

/// Serves a connection: the streams that the client opens, and the work that carries all of them.
/// The work ends when the client hangs up. It is given a while for that once [`Streams`] and every stream were
/// dropped and all was sent: kubectl throws away what it has not looked at yet when this side hangs up, and without
/// the last words of a command it takes every command for a success.
pub(super) fn serve<T: AsyncRead + AsyncWrite + Send + 'static>(
    io: T,
) -> (Streams, impl Future<Output = Result<(), ConnectionError>> + Send) {
    let (opened, streams) = mpsc::channel(QUEUE_MAX);
    let (answer, answers) = mpsc::channel(QUEUE_MAX);
    let (pieces, queued) = queue();
    let weak = pieces.downgrade();
    let work = async move {
        let (from, mut to) = tokio::io::split(io);
        let blocks = headers::Reader::new();
        let reader = Reader { from, opened, answer, pieces: weak, inputs: HashMap::new(), blocks };
        let mut reading = pin!(reader.run());
        tokio::select! {
            read = &mut reading => return read,
            written = write(&mut to, answers, queued) => written?,
        }
        tokio::time::timeout(LINGER_MAX, reading).await.unwrap_or(Ok(()))
    };
    (Streams { opened: streams, _pieces: pieces }, work)
}

struct Reader<R> {
    from: R,
    opened: mpsc::Sender<Stream>,
    answer: mpsc::Sender<Control>,
    pieces: mpsc::WeakSender<ChannelChunk>,
    inputs: HashMap<u32, Pipe>,
    blocks: headers::Reader,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    async fn run(mut self) -> Result<(), ConnectionError> {
        let outcome = self.frames().await;
        self.inputs.values().for_each(Pipe::finish);
        outcome
    }

    async fn frames(&mut self) -> Result<(), ConnectionError> {
        loop {
            let mut head = [0; frame::HEAD_BYTES];
            match self.from.read_exact(&mut head).await {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                read => read?,
            };
            match Head::parse(head) {
                Head::Data { stream, is_last, length } => self.data(stream, is_last, length).await?,
                Head::Control { kind, flags, length } => {
                    let length = frame::control_length(length)?;
                    let mut content = vec![0; length];
                    self.from.read_exact(&mut content).await?;
                    let Some(control) = Control::parse(kind, flags, content.into())? else { continue };
                    if !self.control(control).await? {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Content of a stream, however long; of one that is unknown or not read any more it is dropped.
    async fn data(&mut self, stream: u32, is_last: bool, mut length: usize) -> Result<(), ConnectionError> {
        let input = self.inputs.get(&stream).cloned();
        while length > 0 {
            let mut piece = BytesMut::zeroed(length.min(PIECE_BYTES));
            self.from.read_exact(&mut piece).await?;
            length -= piece.len();
            if let Some(input) = &input {
                let _ = input.send(piece.freeze()).await;
            }
        }
        if is_last && let Some(input) = self.inputs.remove(&stream) {
            input.finish();
        }
        Ok(())
    }

    /// False when the connection is over.
    async fn control(&mut self, control: Control) -> Result<bool, ConnectionError> {
        match control {
            Control::Open { stream, is_last, block } => {
                // Read in any case: later blocks build on it.
                let headers = self.blocks.read(&block)?;
                return Ok(self.open(stream, is_last, headers).await);
            }
            Control::Headers { block, .. } => {
                self.blocks.read(&block)?;
            }
            Control::Reset { stream, .. } => {
                if let Some(input) = self.inputs.remove(&stream) {
                    input.finish();
                }
            }
            // The client's pings have odd numbers.
            Control::Ping(id) if id % 2 == 1 => return Ok(self.answer.send(control).await.is_ok()),
            Control::Ping(_) | Control::Reply { .. } => {}
        }
        Ok(true)
    }

    async fn open(&mut self, id: u32, is_last: bool, headers: Headers) -> bool {
        // Those whose reader has gone count no more.
        self.inputs.retain(|_, input| input.writable_bytes().is_ok());
        let is_wanted = !self.opened.is_closed() && self.inputs.len() < STREAMS_MAX;
        let pieces = self.pieces.upgrade().filter(|_| is_wanted && !self.inputs.contains_key(&id));
        let Some(pieces) = pieces else {
            return self.answer.send(Control::Reset { stream: id, status: frame::REFUSED }).await.is_ok();
        };
        let input = Pipe::default();
        match is_last {
            true => input.finish(),
            false => drop(self.inputs.insert(id, input.clone())),
        }
        let replied = self.answer.send(Control::Reply { stream: id }).await.is_ok();
        // Whoever has stopped looking for streams since drops it.
        let _ = self.opened.send(Stream { headers, input, output: Output::new(id, pieces) }).await;
        replied
    }
}

/// Sends answers first, so that a stream's reply is before its content.
async fn write<W: AsyncWrite + Unpin>(
    to: &mut W,
    mut answers: mpsc::Receiver<Control>,
    mut pieces: mpsc::Receiver<ChannelChunk>,
) -> io::Result<()> {
    let mut blocks = headers::Writer::new();
    let mut frame = Vec::with_capacity(PIECE_BYTES + frame::HEAD_BYTES);
    loop {
        frame.clear();
        tokio::select! {
            biased;
            Some(control) = answers.recv() => control.write(&mut blocks, &mut frame),
            piece = pieces.recv() => match piece {
                Some(ChannelChunk { channel, bytes, is_last }) => frame::data(channel, &bytes, is_last, &mut frame),
                None => return Ok(()),
            },
        }
        to.write_all(&frame).await?;
        to.flush().await?;
    }
}

#[cfg(test)]
pub(super) mod tests;
