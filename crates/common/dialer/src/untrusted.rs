//! Connections over the host network to addresses that tenants choose.
//!
//! Services on loopback and link-local addresses, such as a cloud metadata service, trust local clients, so
//! tenants must not reach them.

use std::io;
use std::net::{IpAddr, Ipv6Addr};

use tokio::net::{TcpStream, lookup_host};

/// Connects to a tenant-chosen host. The name is resolved once and only the checked addresses are dialed, which
/// prevents DNS rebinding.
///
/// # Errors
/// [`io::ErrorKind::PermissionDenied`] if every address has a [`forbidden_reason`]; otherwise the lookup or
/// connection error.
pub async fn connect_untrusted(host: &str, port: u16) -> io::Result<TcpStream> {
    let resolved = lookup_host((host, port)).await?;
    let allowed: Vec<_> = resolved.filter(|address| forbidden_reason(address.ip()).is_none()).collect();
    if allowed.is_empty() {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "address not allowed"));
    }
    TcpStream::connect(&allowed[..]).await
}

/// Returns the reason if `address` is forbidden to tenants.
pub fn forbidden_reason(address: IpAddr) -> Option<&'static str> {
    match address.to_canonical() {
        IpAddr::V4(v4) => {
            if v4.is_loopback() || v4.octets()[0] == 0 {
                Some("host loopback address")
            } else if v4.is_link_local() {
                Some("link-local")
            } else if v4.is_multicast() || v4.is_broadcast() {
                Some("not a unicast address")
            } else {
                None
            }
        }
        IpAddr::V6(v6) => forbidden_reason_v6(v6),
    }
}

fn forbidden_reason_v6(v6: Ipv6Addr) -> Option<&'static str> {
    // ::/96 holds the unspecified address, loopback and the IPv4-compatible forms.
    if v6.segments()[..6] == [0; 6] {
        Some("host loopback address")
    } else if v6.is_unicast_link_local() {
        Some("link-local")
    } else if v6.is_multicast() {
        Some("not a unicast address")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Service proxy
    #[tokio::test]
    async fn rejects_every_spelling_of_loopback() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        for host in
            ["localhost", "127.0.0.1", "127.1", "2130706433", "0.0.0.0", "::", "::1", "::ffff:127.0.0.1"]
        {
            let error = connect_untrusted(host, port).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{host}");
        }
    }
}
