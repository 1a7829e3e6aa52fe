//! The entry points: [`Service`] runs an API server, and [`Handle`] gives access to it.

use std::net::SocketAddr;
use std::sync::Arc;

use coracle_api::status::Status;
use coracle_store::Kv;
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::audit::Audit;
use crate::outbound::ReviewWebhook;
use crate::registry::{self, Registry};
use crate::server::config::{Config, Encryption};
use crate::server::error::Error;
use crate::server::health::Readiness;
use crate::server::rbac_informer::RbacInformer;
use crate::server::router::Router;
use crate::server::servers::Server;
use crate::server::{bootstrap, compaction, listener};

/// An API server that is bound but not yet serving.
pub struct Service {
    config: Arc<Config>,
    kv: Arc<dyn Kv>,
    listener: std::net::TcpListener,
    mount_listener: Option<std::net::TcpListener>,
    registry: Registry,
    handle: Handle,
}

/// Listens, without accepting yet.
fn bind(address: SocketAddr) -> Result<(std::net::TcpListener, SocketAddr), Error> {
    let listener = std::net::TcpListener::bind(address);
    let ready = listener.and_then(|listener| {
        listener.set_nonblocking(true)?;
        let local = listener.local_addr()?;
        Ok((listener, local))
    });
    ready.map_err(|source| Error::Listen { address, source })
}

impl Service {
    /// Binds the address; connections wait until [`Service::run`].
    ///
    /// # Errors
    /// [`Error::Listen`] if the address is in use or not local; otherwise the invalid configuration file.
    pub fn new(mut config: Config, kv: Arc<dyn Kv>) -> Result<Self, Error> {
        let (listener, local_addr) = bind(config.listen)?;
        let (mount_listener, mount_addr) = config.mount_listen.map(bind).transpose()?.unzip();
        let webhook = config.authorization_webhook.as_ref();
        let webhook =
            webhook.map(|file| ReviewWebhook::from_kubeconfig(&file.text, &file.directory)).transpose();
        let webhook = webhook.map_err(Error::AuthorizationWebhook)?;
        let registry = Registry::new(
            kv.clone(),
            registry::Config {
                service_ranges: config.service_ranges,
                node_ports: config.node_ports.clone(),
                kubelets: Some(config.kubelets.clone()),
                front_proxy: Some(config.front_proxy.identity.clone()),
                encryption: config.encryption.clone(),
                faults: config.faults.clone(),
                write_guard: config.write_guard.clone(),
                authorization_webhook: webhook,
                served_apis: config.served_apis.clone(),
                has_apps: config.has_apps,
                event_ttl_s: config.event_ttl_s,
                store_shares: config.store_shares,
                disabled_admission_plugins: config.disabled_admission_plugins.clone(),
                initializes_quotas: config.initializes_quotas,
                always_allow: config.always_allow,
                simulated_services: config.simulated_services.clone(),
                ..registry::Config::default()
            },
        );
        let audit = config.audit.clone().map(Audit::open).transpose()?;
        if config.faults.is_some() {
            config.extensions.push(Arc::new(super::reset::NamespaceReset(registry.clone())));
        }
        let config = Arc::new(config);
        let readiness = Readiness::new();
        let router = Router::new(config.clone(), registry.clone(), kv.clone(), readiness.clone(), audit)?;
        let handle = Handle {
            config: config.clone(),
            registry: registry.clone(),
            router,
            local_addr,
            mount_addr,
            readiness,
        };
        Ok(Self { config, kv, listener, mount_listener, registry, handle })
    }

    /// A handle to the server, available before it runs.
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Loads the store, writes the default objects, then accepts connections until `shutdown`. In-process
    /// callers are served from the same moment on.
    ///
    /// # Errors
    /// [`Error::Registry`] and [`Error::Bootstrap`] at start; afterward none.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(self.run_inner(shutdown))
    }

    async fn run_inner(self, shutdown: CancellationToken) -> Result<(), Error> {
        let Self { config, kv, listener, mount_listener, registry, handle } = self;
        let _metrics = handle.router.register_metrics();
        let address = handle.local_addr;
        let listener = TcpListener::from_std(listener).map_err(|source| Error::Listen { address, source })?;
        // The registry outlives the listener, so that in-flight requests can finish. It stops when this
        // function returns, even after a failed startup.
        let running = CancellationToken::new();
        let _stop = running.clone().drop_guard();

        let server = Server::new(&config, address);
        tokio::select! {
            started = start(&config, &*kv, &registry, server, &handle, &running) => started?,
            () = shutdown.cancelled() => return Ok(()),
        }
        tracing::info!(%address, "API server is ready");
        if let Some(interval) = config.compact_every {
            tokio::spawn(compaction::run(kv.clone(), interval, running.clone()));
        }

        let stopping = handle.readiness.shutdown_token();
        let serving =
            listener::serve(listener, config.tls.clone(), handle.router.clone(), &config, &stopping);
        let mounted = async {
            let Some(listener) = mount_listener.and_then(|listener| TcpListener::from_std(listener).ok())
            else {
                return;
            };
            let router = handle.router.mount_only();
            listener::serve(listener, config.tls.clone(), router, &config, &stopping).await;
        };
        tokio::join!(serving, mounted, server.run(&config, &*kv, &registry, &shutdown), async {
            shutdown.cancelled().await;
            stopping.cancel();
        });
        Ok(())
    }
}

/// Startup: loads the store, writes the default objects and syncs the RBAC index.
async fn start(
    config: &Config,
    kv: &dyn Kv,
    registry: &Registry,
    server: Server,
    handle: &Handle,
    running: &CancellationToken,
) -> Result<(), Error> {
    registry.start(running.clone()).await.map_err(Error::Registry)?;
    handle.readiness.mark_registry_started();
    let store_error = |source: coracle_store::Error| {
        Error::Registry(registry::StartError::Store { what: "server records", source: source.into() })
    };
    let servers = server.all(kv).await.map_err(store_error)?;
    bootstrap::run(config, registry, &servers).await?;
    handle.readiness.mark_bootstrapped();
    handle.router.flow_control().start(registry, running);
    handle.router.aggregation().start(registry, running).await;
    RbacInformer::start(registry, running).synced().await;
    handle.readiness.mark_authorizer_synced();
    Ok(())
}

/// A handle to an API server; cheap to clone.
#[derive(Clone)]
pub struct Handle {
    config: Arc<Config>,
    registry: Registry,
    router: Router,
    local_addr: SocketAddr,
    mount_addr: Option<SocketAddr>,
    readiness: Readiness,
}

impl Handle {
    /// The server as a `tower::Service` for callers in the same process. The caller's
    /// identity is a [`coracle_api::user::UserInfo`] request extension; without one the
    /// request is anonymous.
    #[must_use]
    pub fn router(&self) -> Router {
        self.router.clone()
    }

    /// Replaces the encryption keys of the kinds that are already encrypted.
    pub fn replace_encryption_keys(&self, keys: &Encryption) {
        self.registry.replace_encryption_keys(keys);
    }

    /// Re-encrypts the stored objects that use an old key. Returns how many could not be decrypted.
    ///
    /// # Errors
    /// If the store fails. Calling it again continues the work.
    pub fn reencrypt(&self) -> BoxFuture<'_, Result<usize, Status>> {
        Box::pin(async move { self.registry.reencrypt().await })
    }

    /// The uplinks that nodes have dialed to this server.
    #[must_use]
    pub fn uplink_hub(&self) -> &coracle_uplink::Hub {
        &self.config.kubelets.hub
    }

    /// The address that is listened on, with the port that the system chose.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// The address of the mounts-only listener, if any.
    #[must_use]
    pub fn mount_addr(&self) -> Option<SocketAddr> {
        self.mount_addr
    }

    /// Serves the API on an additional listener with separate TLS settings, from when the server is ready
    /// until it stops.
    pub fn serve_on(&self, listener: TcpListener, tls: Arc<rustls::ServerConfig>) -> BoxFuture<'static, ()> {
        let Self { config, router, readiness, .. } = self.clone();
        Box::pin(async move {
            let stopping = readiness.shutdown_token();
            if stopping.run_until_cancelled(readiness.ready()).await.is_some() {
                listener::serve(listener, tls, router, &config, &stopping).await;
            }
        })
    }

    /// Waits until the server is ready. Never returns if startup fails, so await [`Service::run`]
    /// concurrently.
    pub async fn ready(&self) {
        self.readiness.ready().await;
    }
}
