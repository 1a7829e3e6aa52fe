//! Addresses of loopback for one cluster among many on a machine, so that their node ports do not collide.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};

use anyhow::{Context as _, Result, bail};

/// Who has bound this UDP port at a block's first address owns the block.
const CLAIM_PORT: u16 = 10_247;
/// Blocks that are tried, of some 65,000.
const TRIES_MAX: usize = 100;

/// A /24 of 127.0.0.0/8 that no other process reserves until this is dropped, or the process ends.
#[derive(Debug)]
pub struct LoopbackBlock {
    first: Ipv4Addr,
    _claim: Option<UdpSocket>,
}

impl LoopbackBlock {
    /// Reserves one. Where loopback has a single address, as on macOS, it is 127.0.0.1 for everybody.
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
