//! The server side of a SPDY/3.1 connection, as Kubernetes clients use it: the client opens streams and the
//! server responds on them. SPDY is the predecessor of HTTP/2. kubectl up to 1.30 uses it for all streaming,
//! and every kubectl version uses it for port forwarding.
//!
//! There is no flow control: these clients neither send nor wait for WINDOW_UPDATE. A slow reader of one
//! stream blocks the whole connection.

mod frame;
mod headers;
pub mod testing;

use std::collections::HashMap;
use std::io;
use std::pin::pin;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;

use crate::channel::{ChannelChunk, LINGER_MAX, Output, queue};
use crate::pipe::Pipe;
use frame::{Control, FrameHeader};
use headers::Headers;

/// Maximum concurrent streams per connection. Further streams are rejected.
const STREAMS_MAX: usize = 1024;
/// Capacity of the queues of new streams and of outgoing control frames.
const QUEUE_MAX: usize = 64;
/// Data frames are read in chunks of this size.
const CHUNK_BYTES: usize = 32 << 10;

/// The streams of a connection, as the client opens them. The connection lasts as long as this or a
/// stream does.
#[derive(Debug)]
pub struct Streams {
    opened: mpsc::Receiver<Stream>,
    _chunks: mpsc::Sender<ChannelChunk>,
}

impl Streams {
    /// The next stream; none when the client has hung up.
    pub async fn next(&mut self) -> Option<Stream> {
        self.opened.recv().await
    }
}

/// A stream that the client has opened.
#[derive(Debug)]
pub struct Stream {
    headers: Headers,
    /// What the client sends.
    pub input: Pipe,
    /// Sends to the client.
    pub output: Output,
}

impl Stream {
    /// Returns a header's value, or the empty string.
    pub fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|(own, _)| own == name).map_or("", |(_, value)| value)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // Discard further data, so that it does not block the connection.
        self.input.close_read();
    }
}

/// Why a connection failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// Reading or writing failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A frame is malformed.
    #[error(transparent)]
    Frame(#[from] frame::FrameError),
    /// A header block is malformed.
    #[error(transparent)]
    Block(#[from] headers::HeaderBlockError),
}

/// Returns the streams that the client opens, and a future that drives the connection until the client
/// disconnects. Once [`Streams`] and all streams are dropped and flushed, it lingers for the client to close
/// first: otherwise kubectl discards unread data, and without the final status it reports every command as
/// successful.
pub fn serve<T: AsyncRead + AsyncWrite + Send + 'static>(
    io: T,
) -> (Streams, impl Future<Output = Result<(), ConnectionError>> + Send) {
    let (opened, streams) = mpsc::channel(QUEUE_MAX);
    let (reply, replies) = mpsc::channel(QUEUE_MAX);
    let (chunks, queued) = queue();
    let weak = chunks.downgrade();
    let driver = async move {
        let (from, mut to) = tokio::io::split(io);
        let blocks = headers::Reader::new();
        let reader = Reader { from, opened, reply, chunks: weak, inputs: HashMap::new(), blocks };
        let mut reading = pin!(reader.run());
        tokio::select! {
            read = &mut reading => return read,
            written = write(&mut to, replies, queued) => written?,
        }
        tokio::time::timeout(LINGER_MAX, reading).await.unwrap_or(Ok(()))
    };
    (Streams { opened: streams, _chunks: chunks }, driver)
}

struct Reader<R> {
    from: R,
    opened: mpsc::Sender<Stream>,
    reply: mpsc::Sender<Control>,
    chunks: mpsc::WeakSender<ChannelChunk>,
    inputs: HashMap<u32, Pipe>,
    blocks: headers::Reader,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    async fn run(mut self) -> Result<(), ConnectionError> {
        let outcome = self.read_frames().await;
        self.inputs.values().for_each(Pipe::close_write);
        outcome
    }

    async fn read_frames(&mut self) -> Result<(), ConnectionError> {
        loop {
            let mut header = [0; frame::HEADER_BYTES];
            match self.from.read_exact(&mut header).await {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                read => read?,
            };
            match FrameHeader::parse(header) {
                FrameHeader::Data { stream, is_last, length } => {
                    self.read_data(stream, is_last, length).await?
                }
                FrameHeader::Control { kind, flags, length } => {
                    let length = frame::check_control_length(length)?;
                    let mut content = vec![0; length];
                    self.from.read_exact(&mut content).await?;
                    let Some(control) = Control::parse(kind, flags, content.into())? else { continue };
                    if !self.handle_control(control).await? {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Reads a data frame of any length. Data for an unknown or closed stream is discarded.
    async fn read_data(
        &mut self,
        stream: u32,
        is_last: bool,
        mut length: usize,
    ) -> Result<(), ConnectionError> {
        let input = self.inputs.get(&stream).cloned();
        while length > 0 {
            let mut chunk = BytesMut::zeroed(length.min(CHUNK_BYTES));
            self.from.read_exact(&mut chunk).await?;
            length -= chunk.len();
            if let Some(input) = &input {
                let _ = input.send(chunk.freeze()).await;
            }
        }
        if is_last && let Some(input) = self.inputs.remove(&stream) {
            input.close_write();
        }
        Ok(())
    }

    /// Handles a control frame. Returns `false` if the connection is closed.
    async fn handle_control(&mut self, control: Control) -> Result<bool, ConnectionError> {
        match control {
            Control::SynStream { stream, is_last, block } => {
                // Always decode: later blocks depend on the compression state.
                let headers = self.blocks.read(&block)?;
                return Ok(self.accept_stream(stream, is_last, headers).await);
            }
            Control::Headers { block, .. } => {
                self.blocks.read(&block)?;
            }
            Control::RstStream { stream, .. } => {
                if let Some(input) = self.inputs.remove(&stream) {
                    input.close_write();
                }
            }
            // The client's pings have odd numbers.
            Control::Ping(id) if id % 2 == 1 => return Ok(self.reply.send(control).await.is_ok()),
            Control::Ping(_) | Control::SynReply { .. } => {}
        }
        Ok(true)
    }

    async fn accept_stream(&mut self, id: u32, is_last: bool, headers: Headers) -> bool {
        // Streams whose reader was dropped do not count toward the limit.
        self.inputs.retain(|_, input| input.writable_bytes().is_ok());
        let is_accepting = !self.opened.is_closed() && self.inputs.len() < STREAMS_MAX;
        let chunks = self.chunks.upgrade().filter(|_| is_accepting && !self.inputs.contains_key(&id));
        let Some(chunks) = chunks else {
            return self
                .reply
                .send(Control::RstStream { stream: id, status: frame::REFUSED_STREAM })
                .await
                .is_ok();
        };
        let input = Pipe::default();
        match is_last {
            true => input.close_write(),
            false => drop(self.inputs.insert(id, input.clone())),
        }
        let replied = self.reply.send(Control::SynReply { stream: id }).await.is_ok();
        // If the receiver was closed meanwhile, the stream is dropped.
        let _ = self.opened.send(Stream { headers, input, output: Output::new(id, chunks) }).await;
        replied
    }
}

/// Writes frames, control frames first, so that a stream's SYN_REPLY precedes its data.
async fn write<W: AsyncWrite + Unpin>(
    to: &mut W,
    mut replies: mpsc::Receiver<Control>,
    mut chunks: mpsc::Receiver<ChannelChunk>,
) -> io::Result<()> {
    let mut blocks = headers::Writer::new();
    let mut frame = Vec::with_capacity(CHUNK_BYTES + frame::HEADER_BYTES);
    loop {
        frame.clear();
        tokio::select! {
            biased;
            Some(control) = replies.recv() => control.write(&mut blocks, &mut frame),
            chunk = chunks.recv() => match chunk {
                Some(ChannelChunk { channel, bytes, is_last }) => frame::write_data(channel, &bytes, is_last, &mut frame),
                None => return Ok(()),
            },
        }
        to.write_all(&frame).await?;
        to.flush().await?;
    }
}

#[cfg(test)]
mod tests;
