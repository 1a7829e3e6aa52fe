//! `coracle server` and `coracle apiserver`, and the datastore and registry flags shared with `coracle up`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use clap::Args;
use coracle_images::REGISTRY_QUOTA_BYTES;
use ipnet::Ipv4Net;

use super::{AcmeArgs, DataDirArg, EtcdListen, SecurityArgs};

/// `coracle server` and `coracle apiserver`.
#[derive(Debug, Args)]
pub struct Server {
    /// Where state lives.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// Port of the API server; 0 chooses one.
    #[arg(long, default_value_t = 6443)]
    pub port: u16,
    /// Address of the API server.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    pub bind_address: IpAddr,
    /// Join the cluster of this server.
    #[arg(long, value_name = "URL", requires = "token", conflicts_with = "endpoints")]
    pub join: Option<String>,
    /// Token for joining.
    #[arg(long)]
    pub token: Option<String>,
    /// Where the cluster's objects live, if not here.
    #[command(flatten)]
    pub datastore: DatastoreArgs,
    /// Port at which other servers reach this one; 0 chooses one, which it then keeps.
    #[arg(long, default_value_t = 2380, value_name = "PORT")]
    pub peer_port: u16,
    /// Address that other servers and clients are told, if it is not the bind address.
    #[arg(long, value_name = "ADDRESS")]
    pub advertise_address: Option<IpAddr>,
    /// Name of this server; default: the host name.
    #[arg(long)]
    pub name: Option<String>,
    /// Also serve the etcd v3 API here.
    #[arg(long, value_name = "ADDRESS", conflicts_with = "endpoints")]
    pub etcd_listen: Option<EtcdListen>,
    /// Most bytes of disk for the store before writes are refused; 0 is without bound.
    #[arg(long, default_value_t = 0, value_name = "BYTES", conflicts_with = "endpoints")]
    pub quota_backend_bytes: u64,
    /// Who is let in.
    #[command(flatten)]
    pub security: SecurityArgs,
    /// The cluster's own images.
    #[command(flatten)]
    pub registry: RegistryArgs,
    /// The web console.
    #[command(flatten)]
    pub console: super::ConsoleArgs,
    /// What the controllers hand out.
    #[command(flatten)]
    pub controllers: ControllerArgs,
    /// Where certificates for routes come from.
    #[command(flatten)]
    pub acme: AcmeArgs,
}

/// What the controllers hand out.
#[derive(Debug, Clone, Copy, Default, Args)]
#[command(next_help_heading = "Controllers")]
pub struct ControllerArgs {
    /// Give each LoadBalancer Service an address of this range, and not those of the nodes.
    #[arg(long, value_name = "CIDR")]
    pub load_balancer_range: Option<Ipv4Net>,
}

/// An external etcd in place of the embedded store.
#[derive(Debug, Clone, Default, Args)]
pub struct DatastoreArgs {
    /// Keep state in this external etcd (3.4 or newer), below the prefix /coracle.
    #[arg(long = "datastore-endpoints", value_name = "URL,URL…", value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// PEM file with the authority of its certificates, for https:// endpoints.
    #[arg(long = "datastore-cafile", value_name = "FILE", requires = "endpoints")]
    pub ca_file: Option<PathBuf>,
    /// PEM file with the certificate to show to it.
    #[arg(long = "datastore-certfile", value_name = "FILE", requires_all = ["endpoints", "key_file"])]
    pub cert_file: Option<PathBuf>,
    /// PEM file with the key of that certificate.
    #[arg(long = "datastore-keyfile", value_name = "FILE", requires_all = ["endpoints", "cert_file"])]
    pub key_file: Option<PathBuf>,
}

/// The registry of the cluster's own images, which the API server's port serves too.
#[derive(Debug, Clone, Copy, Args)]
#[command(next_help_heading = "Images")]
pub struct RegistryArgs {
    /// Serve the cluster's images at a port of their own as well; 0 chooses one.
    #[arg(long, value_name = "PORT")]
    pub registry_port: Option<u16>,
    /// Most bytes of images on a server's disk; pushing more is refused.
    #[arg(long, value_name = "BYTES", default_value_t = REGISTRY_QUOTA_BYTES)]
    pub registry_quota_bytes: u64,
}
