//! The gateway-wide state of access control. It outlives routing tables, and its size does not depend on the
//! number of routes or clients.

mod hashes;
mod passwords;
mod rate_limiter;

use std::net::{IpAddr, Ipv6Addr};

pub(crate) use self::passwords::{Login, PasswordChecker};
pub(crate) use self::rate_limiter::{RateLimiter, RequestSlot};

/// The address that counts as one client. An IPv6 client usually has a whole /64.
fn client_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}
