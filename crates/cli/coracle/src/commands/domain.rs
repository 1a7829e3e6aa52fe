//! The checks for `--domain`, which explain what is missing: ports, DNS records and the certificate.
//!
//! Only the ports are required to start. DNS records may be created later, and the certificate then follows.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::time::Duration;

use anyhow::Result;
use coracle_client::Api;
use coracle_controllers::Domain;
use coracle_hint::{Message, WithHint as _};
use coracle_objects::gateway::{API_HOST, CLASS};
use coracle_objects::object;
use k8s_openapi::api::networking::v1::IngressClass;
use tokio::time::timeout;

use super::membership::is_local;
use crate::terminal;

/// A name that takes longer to resolve counts as missing.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// If the API host has no certificate by then, the likely causes are printed.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(45);
/// A label that only a wildcard record is likely to match.
const PROBE_LABEL: &str = "coracle-dns-check";

/// Fails if the gateway could not listen at this address.
pub(super) fn check_port(address: SocketAddr) -> Result<()> {
    let Err(error) = TcpListener::bind(address) else { return Ok(()) };
    let port = address.port();
    let hints = match error.kind() {
        ErrorKind::PermissionDenied => vec![
            "run `sudo coracle up install` with the same flags, which installs an unprivileged service"
                .to_owned(),
            format!(
                "or allow all users to use the port with `sudo sysctl net.ipv4.ip_unprivileged_port_start={port}`"
            ),
        ],
        ErrorKind::AddrInUse => {
            vec![format!("stop the program that uses the port, which `sudo ss -ltnp sport = :{port}` shows")]
        }
        _ => vec!["set --bind-address to an address of this machine".to_owned()],
    };
    let error = anyhow::Error::new(error).context(format!("failed to listen on {address} for --domain"));
    Err(error.hint(hints))
}

/// Warns about DNS records that are missing, or that lead to other machines.
pub(super) async fn check_dns(domain: &Domain) {
    let api_host = domain.api_host();
    let probe = format!("{PROBE_LABEL}.{domain}");
    let (api, applications) = tokio::join!(resolve(&api_host), resolve(&probe));

    if applications.is_empty() {
        terminal::warning(missing_record(&format!("*.{domain}"), "applications are"));
    }
    if api.is_empty() {
        terminal::warning(missing_record(&api_host, "the API and the console are"));
    } else if !api.iter().copied().any(is_local) {
        let addresses: Vec<_> = api.iter().map(IpAddr::to_string).collect();
        let text = format!("{api_host} resolves to {}, not to this machine", addresses.join(", "));
        terminal::warning(Message::new(text).hint([
            "add this machine's public address to that DNS record",
            "behind NAT or a load balancer, check only that ports 80 and 443 are forwarded to this machine",
        ]));
    }
}

/// Waits for the API host's certificate, and lists the likely causes if that takes long.
pub(super) async fn wait_for_certificate(domain: &Domain, certified: impl Future<Output = ()>) {
    let mut certified = std::pin::pin!(certified);
    if timeout(CERTIFICATE_TIMEOUT, &mut certified).await.is_ok() {
        return;
    }
    terminal::warning(Message::new(format!("{} has no certificate yet", domain.api_host())).hint([
        "check that its DNS record contains only the public addresses of servers",
        "check that no firewall blocks inbound connections to ports 80 and 443",
    ]));
    certified.await;
}

/// Warns if the cluster has a domain, for a server that was started without one.
pub(super) async fn check_none(client: kube::Client) {
    // This is only advice, and the cluster may have no quorum.
    let Ok(Some(class)) = Api::<IngressClass>::all(client).get_metadata_opt(CLASS).await else { return };
    if let Some(host) = object::annotation(&class.metadata, API_HOST) {
        let text = format!("this server does not serve {host} or renew certificates");
        terminal::warning(Message::new(text).hint("start every server with the same --domain"));
    }
}

fn missing_record(name: &str, affected: &str) -> Message {
    Message::new(format!("{name} has no DNS record, so {affected} unreachable")).hint(format!(
        "create an A record for {name} with this machine's public address; no restart is needed"
    ))
}

async fn resolve(host: &str) -> Vec<IpAddr> {
    // The final dot bypasses search domains.
    let resolved = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((format!("{host}."), 0))).await;
    let Ok(Ok(addresses)) = resolved else { return Vec::new() };
    addresses.map(|address| address.ip()).collect()
}
