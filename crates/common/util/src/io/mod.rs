//! Byte streams and buffers.

mod read_ahead;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

pub use self::read_ahead::ReadAhead;

/// A bidirectional byte stream.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection of any kind, such as TCP, TLS, or a stream of the cluster network.
pub type BoxIo = Box<dyn Io>;

/// Returns `data` as a buffer that holds `guard`, such as a permit, until its last slice is dropped.
pub fn guarded(data: impl AsRef<[u8]> + Send + 'static, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Guarded { data, _guard: guard })
}

struct Guarded<T, G> {
    data: T,
    _guard: G,
}

impl<T: AsRef<[u8]>, G> AsRef<[u8]> for Guarded<T, G> {
    fn as_ref(&self) -> &[u8] {
        self.data.as_ref()
    }
}
