//! Converts a guest's options to a rustls configuration.

use std::sync::Arc;

use coracle_pki::Credential;
use coracle_pki::tls::{self, Identity, ServerCheck};
use coracle_util::budget::Reservation;
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::server::NoServerSessionStorage;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};

use super::wit::{Error, Options, Verification};
use super::{invalid, reserve};
use crate::Context;

/// The size of the trusted certificates, of which a system's bundle has about a quarter. More are rejected.
const TRUSTED_BYTES_MAX: usize = 1 << 20;
/// The size of a certificate chain with its key, which a handshake message must fit. A larger one is rejected.
const IDENTITY_BYTES_MAX: usize = 64 << 10;
/// The number of ALPN protocols. More are rejected.
const PROTOCOLS_MAX: usize = 16;
/// The memory of a configuration besides its certificates.
const BASE_BYTES: usize = 16 << 10;

/// Parsed options. Sessions are not resumed, because the cache of tickets would be unaccounted memory.
#[derive(Clone)]
pub struct Config {
    pub(super) side: Side,
    pub(super) verifies_name: bool,
    _charge: Arc<Reservation>,
}

#[derive(Clone)]
pub(super) enum Side {
    Client(Arc<ClientConfig>),
    Server(Arc<ServerConfig>),
}

impl Config {
    pub(super) fn parse(context: &Context, options: &Options) -> Result<Self, Error> {
        check_sizes(options)?;
        let identity_bytes = options.identity.as_ref().map_or(0, String::len);
        let charge = reserve(context, BASE_BYTES + 2 * (options.trusted.len() + identity_bytes))?;

        let parse_identity = |pem: &String| {
            Identity::new(&Credential { cert_pem: pem.clone(), key_pem: pem.clone() }).map_err(invalid)
        };
        let identity = options.identity.as_ref().map(parse_identity).transpose()?;
        let side = if options.is_server {
            Side::Server(Arc::new(server(options, identity)?))
        } else {
            Side::Client(Arc::new(client(options, identity)?))
        };
        let verifies_name = matches!(options.verification, Verification::Name);
        Ok(Self { side, verifies_name, _charge: Arc::new(charge) })
    }
}

fn check_sizes(options: &Options) -> Result<(), Error> {
    if options.trusted.len() > TRUSTED_BYTES_MAX {
        return Err(invalid(format!("invalid CA certificates: expected at most {TRUSTED_BYTES_MAX} bytes")));
    }
    if options.identity.as_ref().is_some_and(|pem| pem.len() > IDENTITY_BYTES_MAX) {
        return Err(invalid(format!("invalid certificate: expected at most {IDENTITY_BYTES_MAX} bytes")));
    }
    let is_invalid = |name: &String| name.is_empty() || name.len() > u8::MAX.into();
    if options.protocols.len() > PROTOCOLS_MAX || options.protocols.iter().any(is_invalid) {
        let expected = format!("at most {PROTOCOLS_MAX} names of 1 to 255 bytes");
        return Err(invalid(format!("invalid ALPN protocols: expected {expected}")));
    }
    Ok(())
}

fn client(options: &Options, identity: Option<Arc<Identity>>) -> Result<ClientConfig, Error> {
    let check = match options.verification {
        Verification::None => ServerCheck::None,
        Verification::Optional | Verification::Chain => ServerCheck::Chain,
        Verification::Name => ServerCheck::ChainAndName,
    };
    let builder = ClientConfig::builder_with_provider(Arc::new(tls::ring_provider()))
        .with_protocol_versions(&versions(options))
        .map_err(invalid)?
        .dangerous()
        .with_custom_certificate_verifier(tls::server_verifier(check, &options.trusted));
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(identity),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = protocols(options);
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn server(options: &Options, identity: Option<Arc<Identity>>) -> Result<ServerConfig, Error> {
    let identity = identity.ok_or_else(|| invalid("a TLS server needs a certificate and its key"))?;
    let builder = ServerConfig::builder_with_provider(Arc::new(tls::ring_provider()))
        .with_protocol_versions(&versions(options))
        .map_err(invalid)?;
    let builder = if matches!(options.verification, Verification::None) {
        builder.with_no_client_auth()
    } else {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(options.trusted.as_bytes()).flatten());
        let is_mandatory = !matches!(options.verification, Verification::Optional);
        builder
            .with_client_cert_verifier(tls::client_verifier(Arc::new(roots), is_mandatory).map_err(invalid)?)
    };
    let mut config = builder.with_cert_resolver(identity);
    config.alpn_protocols = protocols(options);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

fn versions(options: &Options) -> Vec<&'static SupportedProtocolVersion> {
    [options.tls13.then_some(&TLS13), options.tls12.then_some(&TLS12)].into_iter().flatten().collect()
}

fn protocols(options: &Options) -> Vec<Vec<u8>> {
    options.protocols.iter().map(|name| name.as_bytes().to_vec()).collect()
}
