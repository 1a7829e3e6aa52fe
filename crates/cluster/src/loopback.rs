//! Reserves loopback addresses per cluster, so that the node ports of clusters on one machine do not collide.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};

use anyhow::{Context as _, Result, bail};

/// Binding this UDP port on a block's first address claims the block.
const CLAIM_PORT: u16 = 10_247;
/// Number of random blocks to try, out of about 65,000.
const TRIES_MAX: usize = 100;

/// A /24 of 127.0.0.0/8 that no other process reserves until this is dropped, or the process ends.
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
    pub fn reserve() -> Result<Self> {
        for _ in 0..TRIES_MAX {
            let first = Ipv4Addr::new(127, rand::random_range(1..255), rand::random(), 1);
            match UdpSocket::bind((first, CLAIM_PORT)) {
                Ok(claim) => return Ok(Self { first, _claim: Some(claim) }),
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                    return Ok(Self { first: Ipv4Addr::LOCALHOST, _claim: None });
                }
                Err(error) => return Err(error).context("cannot reserve an address of loopback"),
            }
        }
        bail!("cannot reserve an address of loopback: something listens at UDP port {CLAIM_PORT} of all")
    }

    /// Its first address.
    #[must_use]
    pub fn first(&self) -> Ipv4Addr {
        self.first
    }
}
