//! Opens `coracle up` to other machines: chooses its addresses, and explains how to log in.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Result, anyhow, ensure};
use coracle_cluster::{Cluster, ClusterConfig};
use coracle_controllers::Domain;
use coracle_hint::{Message, WithHint as _};
use coracle_objects::gateway::INGRESS_PORTS;
use coracle_pki::tls;

use super::{domain, membership};
use crate::cli::{MembershipArgs, Up};
use crate::terminal;

/// Rejects the combinations of flags that the parser cannot.
pub(super) fn validate(arguments: &Up) -> Result<()> {
    let membership = &arguments.membership;
    let has_peer_flags =
        membership.join.is_some() || membership.peer_port.is_some() || membership.cluster_reset;
    ensure!(
        arguments.servers == 1 || !has_peer_flags,
        "--servers cannot be greater than 1 with --join, --peer-port or --cluster-reset"
    );
    ensure!(
        arguments.acme.domain.is_none() || (arguments.servers == 1 && arguments.agents <= 1),
        anyhow!("--servers and --agents cannot be greater than 1 with --domain")
            .hint("run further servers and agents on other machines")
    );
    Ok(())
}

/// Sets the addresses of the server, the node and the gateway. With `has_node_ip`, the user has chosen the node's.
pub(super) fn configure(config: &mut ClusterConfig, flags: &MembershipArgs, has_node_ip: bool) -> Result<()> {
    let advertise = flags.advertise(config.bind)?;
    config.advertise = Some(advertise);

    let has_peers = flags.join.is_some() || flags.peer_port.is_some() || !advertise.is_loopback();
    if has_peers && !config.ephemeral && config.datastore.is_none() {
        config.peering = flags.peering(config.bind, advertise)?;
    }

    let has_domain = domain_of(config).is_some();
    if !config.bind.is_loopback() && (has_domain || !has_node_ip) {
        if config.agents == 1 {
            config.gateway.bind_address.get_or_insert(config.bind);
            if !has_node_ip {
                config.node_ip = membership::node_ip(config.bind, advertise);
            }
        } else if config.agents > 1 && config.gateway.bind_address.is_none() {
            let text =
                "applications are reachable only from this machine, because the nodes use loopback addresses";
            terminal::warning(Message::new(text).hint("use one agent, or set --node-ip"));
        }
    }

    if has_domain && !config.safe_mode {
        reserve_ports(config)?;
    }
    Ok(())
}

/// Fails if a server with these flags could not listen on the ports for its domain.
pub(super) fn check_ports(arguments: &Up) -> Result<()> {
    let mut gateway = arguments.node.gateway.settings();
    if arguments.acme.domain.is_none() || arguments.agents == 0 || gateway.is_disabled {
        return Ok(());
    }
    pin_ports(&mut gateway, Ipv4Addr::UNSPECIFIED)
}

/// The cluster's domain, if it has one.
pub(super) fn domain_of(config: &ClusterConfig) -> Option<&Domain> {
    config.acme.as_ref()?.domain.as_ref()
}

/// How to log in from another machine; `None` if the server listens only on loopback.
pub(super) fn login_instructions(cluster: &Cluster, advertise: Option<IpAddr>) -> Result<Option<String>> {
    let Some(server) = cluster.servers().first() else { return Ok(None) };
    let target = match (server.api_host(), advertise) {
        (Some(host), _) => format!("https://{host}"),
        (None, Some(address)) if !address.is_loopback() => {
            let address = SocketAddr::new(address, server.local_address().port());
            format!("https://{address} --ca-cert-hash sha256:{}", tls::key_sha256(server.pki().ca_pem())?)
        }
        (None, _) => return Ok(None),
    };
    let create =
        format!("coracle admin token create NAME --role deploy --data-dir {}", cluster.data_dir().display());
    Ok(Some(login_steps(&create, &target)))
}

/// Formats the two commands with which a user logs in to `target`.
pub(super) fn login_steps(create_token: &str, target: &str) -> String {
    format!(
        "to log in, create a token on this machine:\n  {create_token}\nthen run this command on yours:\n  coracle login {target}"
    )
}

/// Fixed ports have no fallback, which ACME could not use, and no Service or pod can take them.
fn reserve_ports(config: &mut ClusterConfig) -> Result<()> {
    if config.agents == 0 || config.gateway.is_disabled {
        let text = "this server has no gateway, so it does not listen on ports 80 and 443";
        terminal::warning(Message::new(text).hint("do not add its address to the domain's DNS records"));
        return Ok(());
    }

    pin_ports(&mut config.gateway, config.node_ip)
}

/// Sets the gateway's ports, unless flags have, and fails if it could not listen on them.
fn pin_ports(gateway: &mut coracle_gateway::Settings, default_address: Ipv4Addr) -> Result<()> {
    let address = gateway.bind_address.unwrap_or(default_address.into());
    let [http, https] = INGRESS_PORTS;
    for port in [*gateway.http_port.get_or_insert(http), *gateway.https_port.get_or_insert(https)] {
        domain::check_port(SocketAddr::new(address, port))?;
    }
    Ok(())
}
