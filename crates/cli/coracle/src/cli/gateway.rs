//! Gateway flags and `coracle agent gateway`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use coracle_gateway::Settings;
use ipnet::IpNet;

/// `coracle agent gateway`.
#[derive(Debug, Args)]
#[cfg(feature = "server")]
pub struct StandaloneGateway {
    /// The API server connection.
    #[command(flatten)]
    pub remote: super::Remote,
    /// Node name [default: the host name].
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// IP address of the node.
    #[arg(long, default_value_t = IpAddr::from([127, 0, 0, 1]), value_name = "ADDRESS")]
    pub node_ip: IpAddr,
    /// Socket of the `coracle agent runtime` that provides the node's pod network.
    #[arg(long, value_name = "unix:///PATH")]
    pub network_endpoint: String,
    /// The metrics endpoint.
    #[command(flatten)]
    pub metrics: super::MetricsArgs,
    /// Gateway flags.
    #[command(flatten)]
    pub gateway: GatewayArgs,
}

/// Flags of the gateway, which serves Ingresses and the Gateway API.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Gateway")]
pub struct GatewayArgs {
    /// Disable the built-in Ingress and Gateway API controller on this node.
    #[arg(long)]
    pub disable_gateway: bool,
    /// IP address that the gateway listens on [default: the node IP].
    #[arg(long, value_name = "ADDRESS")]
    pub gateway_bind_address: Option<IpAddr>,
    /// HTTP port; 0 picks a free port [default: 80, falling back to 8080].
    #[arg(long, value_name = "PORT")]
    pub gateway_http_port: Option<u16>,
    /// HTTPS port; 0 picks a free port [default: 443, falling back to 8443].
    #[arg(long, value_name = "PORT")]
    pub gateway_https_port: Option<u16>,
    /// Addresses of load balancers whose `X-Forwarded-*` headers are trusted.
    #[arg(long, value_name = "CIDR,...", value_delimiter = ',', value_parser = cidr)]
    pub gateway_trusted_proxies: Vec<IpNet>,
    /// Require a PROXY protocol header on connections from trusted proxies.
    #[arg(long, requires = "gateway_trusted_proxies")]
    pub gateway_proxy_protocol: bool,
    /// Append a JSON access log to this file; `-` means stdout.
    #[arg(long, value_name = "FILE")]
    pub gateway_access_log: Option<PathBuf>,
}

impl GatewayArgs {
    /// Converts the flags to gateway settings.
    #[must_use]
    pub fn settings(&self) -> Settings {
        Settings {
            is_disabled: self.disable_gateway,
            bind_address: self.gateway_bind_address,
            http_port: self.gateway_http_port,
            https_port: self.gateway_https_port,
            trusted_proxies: self.gateway_trusted_proxies.clone(),
            expects_proxy_protocol: self.gateway_proxy_protocol,
            access_log: self.gateway_access_log.clone(),
            api_server: None,
        }
    }
}

fn cidr(text: &str) -> Result<IpNet, String> {
    let range = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    range.map_err(|_| format!("expected an IP address or a CIDR such as 10.0.0.0/8, got {text:?}"))
}
