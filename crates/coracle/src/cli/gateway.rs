//! Gateway flags and `coracle gateway`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use coracle_gateway::Settings;
use http::Uri;
use ipnet::IpNet;

/// `coracle gateway`.
#[derive(Debug, Args)]
pub struct StandaloneGateway {
    /// The API server.
    #[command(flatten)]
    pub remote: super::Remote,
    /// Name of the node; default: the host name.
    #[arg(long)]
    pub node_name: Option<String>,
    /// Address of the node.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    pub node_ip: IpAddr,
    /// The runtime through whose network endpoints are reached.
    #[arg(long, value_name = "unix:///…")]
    pub network_endpoint: String,
    /// Serve /metrics here, without TLS and to everybody.
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub metrics_bind_address: Option<SocketAddr>,
    /// How it serves.
    #[command(flatten)]
    pub gateway: GatewayArgs,
}

/// Flags of the gateway, which serves Ingresses and the Gateway API.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Gateway")]
pub struct GatewayArgs {
    /// Serve no Ingresses and no Gateways on this node.
    #[arg(long)]
    pub disable_gateway: bool,
    /// Where the gateway listens; default: the node's address.
    #[arg(long, value_name = "ADDRESS")]
    pub gateway_bind_address: Option<IpAddr>,
    /// The port that serves port 80; 0 chooses one. Default: 80, or 8080 where that cannot be opened.
    #[arg(long, value_name = "PORT")]
    pub gateway_http_port: Option<u16>,
    /// The port that serves port 443; 0 chooses one. Default: 443, or 8443 where that cannot be opened.
    #[arg(long, value_name = "PORT")]
    pub gateway_https_port: Option<u16>,
    /// Load balancers before the gateway, whose X-Forwarded-* headers are kept.
    #[arg(long, value_name = "CIDR,…", value_delimiter = ',', value_parser = cidr)]
    pub gateway_trusted_proxies: Vec<IpNet>,
    /// Connections of the trusted proxies begin with a header of the PROXY protocol.
    #[arg(long, requires = "gateway_trusted_proxies")]
    pub gateway_proxy_protocol: bool,
    /// Append a line of JSON for each request to this file; - is the standard output.
    #[arg(long, value_name = "FILE")]
    pub gateway_access_log: Option<PathBuf>,
    /// Post spans to this collector (OTLP over HTTP), such as http://127.0.0.1:4318.
    #[arg(long, value_name = "URL", value_parser = http_url)]
    pub gateway_otlp_endpoint: Option<Uri>,
    /// Of a million requests that belong to no trace, how many begin one.
    #[arg(long, value_name = "NUMBER", default_value_t = 1_000_000, requires = "gateway_otlp_endpoint")]
    #[arg(value_parser = clap::value_parser!(u32).range(..=1_000_000))]
    pub gateway_traces_per_million: u32,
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
            otlp_endpoint: self.gateway_otlp_endpoint.clone(),
            traces_per_million: self.gateway_traces_per_million,
        }
    }
}

fn http_url(text: &str) -> Result<Uri, String> {
    let url = text.parse::<Uri>().ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
    url.ok_or_else(|| format!("{text:?} is no URL that begins with http:// or https://"))
}

fn cidr(text: &str) -> Result<IpNet, String> {
    let range = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    range.map_err(|_| format!("{text:?} is no address, and no range such as 10.0.0.0/8"))
}
