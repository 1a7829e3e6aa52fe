//! Reserves loopback addresses per cluster, so that the node ports of clusters on one machine do not collide.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};

/// Binding this UDP port on a block's first address claims the block.
const CLAIM_PORT: u16 = 10_247;
/// Number of random blocks to try, out of about 65,000.
const TRIES_MAX: usize = 100;

/// Why no loopback block could be reserved.
#[derive(Debug, thiserror::Error)]
pub enum ReserveError {
    /// A socket could not be opened.
    #[error("failed to reserve a loopback address")]
    Bind(#[source] std::io::Error),
    /// Every block that was tried is in use.
    #[error("failed to reserve a loopback address: UDP port {CLAIM_PORT} is in use on every address tried")]
    Exhausted,
}

/// A /24 of 127.0.0.0/8 that no other process reserves until this is dropped, or the process exits.
#[derive(Debug)]
pub struct LoopbackBlock {
    first: Ipv4Addr,
    _claim: Option<UdpSocket>,
}

impl LoopbackBlock {
    /// Reserves a block. Where loopback has a single address, as on macOS, always returns 127.0.0.1.
    ///
    /// # Errors
    /// When no socket can be opened.
    pub fn reserve() -> Result<Self, ReserveError> {
        for _ in 0..TRIES_MAX {
            let first = Ipv4Addr::new(127, rand::random_range(1..255), rand::random(), 1);
            match UdpSocket::bind((first, CLAIM_PORT)) {
                Ok(claim) => return Ok(Self { first, _claim: Some(claim) }),
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                    return Ok(Self { first: Ipv4Addr::LOCALHOST, _claim: None });
                }
                Err(error) => return Err(ReserveError::Bind(error)),
            }
        }
        Err(ReserveError::Exhausted)
    }

    /// The first address of the block.
    #[must_use]
    pub fn first(&self) -> Ipv4Addr {
        self.first
    }
}
