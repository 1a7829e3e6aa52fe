//! The CAs that a guest's HTTPS requests trust. As in any container: the file named by `SSL_CERT_FILE`, else
//! the bundle at the usual path in the image or a mount, else the node's. Unless `SSL_CERT_FILE` is set, the
//! cluster CA from the service account volume is added, so that pods can reach the API server.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use tokio::sync::{Mutex, OnceCell};

use crate::blocking::spawn_blocking;
use crate::files::{CA_BUNDLE_PATH, ContainerFs};

/// The path of the cluster CA in a pod.
const CLUSTER_CA_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt";
/// Maximum size of a CA bundle; typical ones are a quarter of this.
const BUNDLE_BYTES_MAX: u64 = 1 << 20;
/// The environment variable that overrides the bundle.
const CERT_FILE_VAR: &str = "SSL_CERT_FILE";
/// Maximum entries in `NODE_CONFIGS`; there is rarely more than one cluster.
const CLUSTERS_MAX: usize = 4;

/// Lazily built TLS configurations with the node's CAs plus a cluster CA, keyed by that CA's PEM.
static NODE_CONFIGS: Mutex<Vec<(String, Arc<ClientConfig>)>> = Mutex::const_new(Vec::new());

/// Returns the node's CAs as PEM, in a process that cannot read them itself. Blocking.
pub static NODE_CERTIFICATES: std::sync::OnceLock<fn() -> io::Result<String>> = std::sync::OnceLock::new();

/// A container's trusted CAs, loaded on its first HTTPS request.
pub(crate) struct TrustStore {
    files: Option<ContainerFs>,
    /// The value of `SSL_CERT_FILE`.
    cert_file: Option<String>,
    config: OnceCell<Arc<ClientConfig>>,
}

impl TrustStore {
    pub(crate) fn new(files: Option<ContainerFs>, env: &[(String, String)]) -> Arc<Self> {
        Arc::new(Self { files, cert_file: cert_file_from(env), config: OnceCell::new() })
    }

    /// Returns the trust store for a process in the same container with a different environment.
    pub(crate) fn for_env(self: &Arc<Self>, env: &[(String, String)]) -> Arc<Self> {
        if cert_file_from(env) == self.cert_file {
            Arc::clone(self)
        } else {
            Self::new(self.files.clone(), env)
        }
    }

    /// Returns the TLS client configuration.
    ///
    /// # Errors
    /// If `SSL_CERT_FILE` is unusable, or there are no CAs at all.
    pub(super) async fn client_config(&self) -> Result<Arc<ClientConfig>, io::Error> {
        self.config.get_or_try_init(|| self.load()).await.cloned()
    }

    async fn load(&self) -> io::Result<Arc<ClientConfig>> {
        let Some(files) = self.files.clone() else { return node_config(String::new()).await };
        let cert_file = self.cert_file.clone();
        let found = spawn_blocking(move || {
            if let Some(path) = cert_file {
                return files
                    .read(&path, BUNDLE_BYTES_MAX)
                    .and_then(|bundle| bundle_config(text(bundle)?))
                    .map(Ok);
            }
            let cluster_ca = files.read(CLUSTER_CA_PATH, BUNDLE_BYTES_MAX).and_then(text).unwrap_or_default();
            match (!files.has_node_ca_bundle()).then(|| files.read(CA_BUNDLE_PATH, BUNDLE_BYTES_MAX)) {
                Some(Ok(bundle)) => bundle_config(format!("{}\n{cluster_ca}", text(bundle)?)).map(Ok),
                _ => Ok(Err(cluster_ca)),
            }
        });
        match found.await? {
            Ok(config) => Ok(config),
            Err(cluster_ca) => node_config(cluster_ca).await,
        }
    }
}

fn cert_file_from(env: &[(String, String)]) -> Option<String> {
    let cert_file = env.iter().rfind(|(name, value)| name == CERT_FILE_VAR && !value.is_empty());
    cert_file.map(|(_, path)| path.clone())
}

fn text(bytes: Vec<u8>) -> io::Result<String> {
    coracle_util::text::decode(&bytes)
}

fn bundle_config(bundle: String) -> io::Result<Arc<ClientConfig>> {
    with_alpn(coracle_pki::tls::rotating_client(None, &bundle))
}

async fn node_config(cluster_ca: String) -> io::Result<Arc<ClientConfig>> {
    let mut cache = NODE_CONFIGS.lock().await;
    if let Some((_, config)) = cache.iter().find(|(ca, _)| *ca == cluster_ca) {
        return Ok(Arc::clone(config));
    }
    let authorities = cluster_ca.clone();
    let config = spawn_blocking(move || {
        let from_node = NODE_CERTIFICATES.get().map(|load| load()).transpose()?.unwrap_or_default();
        with_alpn(coracle_pki::tls::public_client_with_ca(None, &format!("{from_node}{authorities}")))
    })
    .await?;
    if cache.len() == CLUSTERS_MAX {
        cache.remove(0);
    }
    cache.push((cluster_ca, Arc::clone(&config)));
    Ok(config)
}

fn with_alpn(config: Result<ClientConfig, coracle_pki::Error>) -> io::Result<Arc<ClientConfig>> {
    let mut config = config.map_err(io::Error::other)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}
