//! Builds the API server with its certificates and extensions.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};

use anyhow::Result;
use coracle_apiserver::Extension;
use coracle_apiserver::config::StoreShares;
use coracle_apiserver::config::{
    Authentication, COMPACT_EVERY, Encryption, FrontProxy, Kubelets, ServiceRanges, TOKEN_ISSUER,
};
use coracle_backup_service::{BackupApi, BackupSource, VolumeBackupApi, VolumeBackupService};
use coracle_cluster_migration::Migration;
use coracle_controllers::{AcmeConfig, TokenSigner};
use coracle_key_rotation::ca_rotation::{CaRotationApi, Servers};
use coracle_key_rotation::encryption;
use coracle_key_rotation::encryption::{KeyManager, RetiredKeyGuard};
use coracle_key_rotation::expired_certs::ExpiredCertApi;
use coracle_key_rotation::restores::Restores;
use coracle_keyvalue_server::KeyValueApi;
use coracle_objects::address_ranges::AddressRanges;
use coracle_pki::{CertRequest, Rotation, Usage, tls};
use coracle_runs::Runs;
use coracle_uplink::Hub;
use coracle_util::disk_reserve::Unreserved;

use crate::address_ranges::{self, AddressRangesApi};
use crate::api_host::ApiHost;
use crate::apps::{AppsBackups, AppsMount};
use crate::backup;
use crate::config::ServerConfig;
use crate::console::Console;
use crate::controllers::legacy_token_signer;
use crate::membership::{FABRIC_CLAIMS_PREFIX, MemberIdentity, MembershipApi, claim_fabric_ip};
use crate::remote_compile::Compiler;
use crate::server_discovery::ServerDiscoveryApi;
use crate::status::ServerStatus;
use crate::store::Store;

/// An API server that is not running yet, and the components that it shares with the rest of the server.
pub(crate) struct ApiServerParts {
    pub(crate) service: coracle_apiserver::Service,
    pub(crate) ranges: AddressRanges,
    pub(crate) token_signer: TokenSigner,
    pub(crate) console: Option<Arc<Console>>,
    pub(crate) api_host: Option<Arc<ApiHost>>,
    pub(crate) membership_api: Option<Arc<MembershipApi>>,
    pub(crate) expired_certs: Arc<ExpiredCertApi>,
    pub(crate) key_values: Arc<KeyValueApi>,
    pub(crate) registry: coracle_registry::Service,
    pub(crate) migration: Arc<Migration>,
    pub(crate) status: Arc<ServerStatus>,
    pub(crate) volume_backups: Arc<VolumeBackupService>,
    pub(crate) kubelets: Kubelets,
    /// Must be set before the API server runs.
    pub(crate) runs: Arc<OnceLock<Runs>>,
    /// `None` unless Secrets and Runs are encrypted with the keys that Coracle generated.
    pub(crate) encryption: Option<KeyManager>,
}

/// Restores the snapshot, if there is one, and builds the API server with its extensions.
pub(crate) async fn build_api_server(
    config: &ServerConfig,
    store: &Store,
    membership: &mut MemberIdentity,
    has_peers: bool,
) -> Result<ApiServerParts> {
    let pki = membership.pki.clone();
    let membership_api =
        store.embedded().map(|store| Arc::new(MembershipApi::new(store.clone(), pki.clone(), has_peers)));
    let rotation = membership.rotation.as_ref();
    let servers = match store.embedded() {
        Some(store) => Servers::Members(store.clone()),
        None => Servers::Claims(FABRIC_CLAIMS_PREFIX),
    };
    let rotation_api = Arc::new(CaRotationApi::new(store.kv(), servers.clone(), pki.clone(), rotation));
    let retired_cas = rotation.map(Rotation::retired_cas).unwrap_or_default();
    let restores = Arc::new(Restores(store.kv()));
    backup::record_restore(config, &restores).await?;
    let expired_certs =
        Arc::new(ExpiredCertApi::new(pki.clone(), retired_cas, rotation_api.clone(), restores.clone()));
    if let Some(snapshot) = config.origin() {
        snapshot.restore_store(&*store.kv()).await?;
    }
    let migration = Migration::load(coracle_cluster_migration::Config {
        kv: store.kv(),
        servers,
        id: membership.claim_owner(),
        dir: (!config.ephemeral).then(|| config.dir.clone()),
        has_apps: config.overrides.has_apps,
    })
    .await?;
    let ranges = address_ranges::load_or_store(&*store.kv(), &config.overrides).await?;
    if config.overrides.has_nodes {
        coracle_bootstrap::address_ranges::warn_about_overlaps(ranges);
    }
    let service_ranges = config.overrides.service_ranges.unwrap_or_else(|| ranges.services.into());
    let fabric_ip = claim_fabric_ip(&*store.kv(), &membership.claim_owner()).await?;
    let (mut api, registry) =
        api_config(config, fabric_ip, service_ranges, store, membership_api.clone(), membership, &migration)?;
    api.extensions.push(migration.clone());
    api.extensions.push(Arc::new(AddressRangesApi(ranges)));
    api.extensions.push(expired_certs.clone());
    api.extensions.push(restores);
    let api_host = config.acme.as_ref().and_then(AcmeConfig::api_host);
    api.extensions.push(Arc::new(ServerDiscoveryApi { kv: store.kv(), api_host: api_host.clone() }));
    let api_host = api_host.map(|name| ApiHost::new(name, config.security.tls()));
    api.tls_selector = api_host.clone().map(ApiHost::selector);
    if !config.ephemeral {
        let signer = &api.token_signer;
        let verifier = &api.token_verifier;
        coracle_key_rotation::token_key::check_retirement(
            &*store.kv(),
            &pki,
            &config.security,
            signer,
            verifier,
        )
        .await?;
        api.extensions.push(rotation_api);
    }
    let key_values = Arc::new(KeyValueApi::new(store.kv(), config.key_value_quota_bytes));
    api.mounts.push(key_values.clone());
    let volume_backups = Arc::new(VolumeBackupService::new(&backup::config(config), &api.kubelets)?);
    let volume_backup_api = Arc::new(VolumeBackupApi::new(volume_backups.clone()));
    api.mounts.push(volume_backup_api.clone());
    let runs = Arc::new(OnceLock::new());
    let apps = Arc::new(AppsMount(coracle_apps_api::Service::new(coracle_apps_api::Config {
        has_apps: config.overrides.has_apps,
        key_values: key_values.clone(),
        backups: Arc::new(AppsBackups(volume_backup_api)),
        runs: Arc::clone(&runs),
    })));
    api.mounts.push(apps);
    let status = ServerStatus::install(config, store, membership, &mut api);
    let console = Console::install(&config.console, &mut api, store.kv())?;
    let token_signer = legacy_token_signer(api.token_signer.clone());
    let encryption = match store.embedded().filter(|_| !config.ephemeral) {
        Some(store) if config.security.encryption_provider_config.is_some() => {
            encryption::withdraw(store).await?;
            None
        }
        Some(store) => KeyManager::install(&config.dir, store, &pki, &mut api).await?,
        None => None,
    };
    let mut kv = store.kv();
    if encryption.is_some() {
        coracle_key_rotation::key_files::check_encryption(&config.dir, &api.encryption, &*kv).await?;
        kv = Arc::new(RetiredKeyGuard::new(kv));
    }
    let kubelets = api.kubelets.clone();
    let service = coracle_apiserver::Service::new(api, kv)?;
    Ok(ApiServerParts {
        service,
        ranges,
        token_signer,
        console,
        api_host,
        membership_api,
        expired_certs,
        key_values,
        registry,
        migration,
        status,
        volume_backups,
        kubelets,
        runs,
        encryption,
    })
}

/// The size of an external store's disk is unknown. That store has a quota of its own.
fn store_shares(config: &ServerConfig, store: &Store) -> StoreShares {
    let disk = Unreserved::at(&config.dir).ok().filter(|_| !store.is_external());
    let memory_bytes = Some(coracle_util::memory::capacity_bytes()).filter(|bytes| *bytes > 0);
    StoreShares::of_machine(disk.map(|disk| disk.capacity).filter(|bytes| *bytes > 0), memory_bytes)
}

fn api_config(
    config: &ServerConfig,
    fabric_ip: Ipv4Addr,
    service_ranges: ServiceRanges,
    store: &Store,
    membership_api: Option<Arc<MembershipApi>>,
    membership: &mut MemberIdentity,
    migration: &Arc<Migration>,
) -> Result<(coracle_apiserver::Config, coracle_registry::Service)> {
    let pki = &membership.pki;
    let renewals = &mut membership.renewals;
    let retired_chain = membership.rotation.as_ref().map(Rotation::retired_chain).unwrap_or_default();
    let request = serving_cert_request(config, fabric_ip, service_ranges)?;
    let serving = renewals.issue_with("apiserver", pki, move |pki| {
        let mut serving = pki.issue(&request)?;
        serving.cert_pem.push_str(&retired_chain);
        // Append the CA, since a joining client knows only its fingerprint.
        serving.cert_pem.push_str(pki.ca_pem());
        Ok(serving)
    })?;
    let kubelet_client = CertRequest::client("system:apiserver-kubelet-client", Some("system:masters"));
    let kubelet_client = renewals.issue("apiserver-kubelet-client", pki, kubelet_client)?;
    let front_proxy = CertRequest::client(FrontProxy::NAME, None);
    let front_proxy = renewals
        .issue_with("front-proxy-client", pki, move |pki| Ok(pki.issue_front_proxy(&front_proxy)?))?;
    let kubelet_tls = Arc::new(tls::rotating_client(Some(&kubelet_client), pki.ca_pem())?);
    let registry = crate::registry::service(config, store, kubelet_tls.clone());
    let registry_mount = crate::registry::mount(registry.clone(), migration.clone());
    let overrides = &config.overrides;
    let mut tls = tls::rotating_server(&serving, Some(pki.ca_pem()), &config.security.tls())?;
    tls.alpn_protocols.insert(0, coracle_uplink::ALPN.to_vec());
    let mut api = coracle_apiserver::Config {
        listen: config.listen,
        tls: Arc::new(tls),
        tls_selector: None,
        ca_pem: pki.ca_pem().to_owned(),
        token_signer: pki.token_signer(TOKEN_ISSUER)?,
        token_verifier: pki.token_verifier(TOKEN_ISSUER)?,
        kubelets: Kubelets { hub: Hub::new((*kubelet_tls).clone()), tls: kubelet_tls },
        front_proxy: FrontProxy { ca_pem: pki.front_proxy_ca_pem().to_owned(), identity: front_proxy },
        server_fabric_ip: fabric_ip,
        advertise_address: config.advertise(),
        service_ranges,
        node_ports: overrides.node_ports.clone(),
        has_name_server: overrides.has_nodes,
        has_apps: overrides.has_apps,
        served_apis: overrides.served_apis.clone(),
        event_ttl_s: overrides.event_ttl_s,
        store_shares: store_shares(config, store),
        disabled_admission_plugins: overrides.disabled_admission_plugins.clone(),
        initializes_quotas: overrides.controllers.has(coracle_controllers::RESOURCE_QUOTA),
        always_allow: overrides.always_allow,
        simulated_services: overrides.simulated_services.clone(),
        compact_every: store.is_external().then_some(COMPACT_EVERY),
        limits: overrides.limits.clone(),
        extensions: membership_api
            .map(|membership_api| membership_api as Arc<dyn Extension>)
            .into_iter()
            .collect(),
        clock: Default::default(),
        faults: None,
        write_guard: Some(migration.clone()),
        mounts: vec![
            registry_mount.clone(),
            Arc::new(Compiler::new(pki.clone(), config.dir.join("compiled"), registry_mount)),
        ],
        mount_listen: config.registry.port.map(|port| SocketAddr::new(config.listen.ip(), port)),
        frontend: None,
        metrics: config.metrics.clone(),
        authentication: Authentication::default(),
        authorization_webhook: None,
        encryption: Encryption::default(),
        audit: None,
    };
    if !config.ephemeral {
        let source = BackupSource::new(&backup::config(config), store.embedded().cloned(), registry.clone());
        api.mounts.push(Arc::new(BackupApi::new(source)));
    }
    if let Some(controls) = &config.test_controls {
        api.clock = controls.clock.clone();
        api.faults = Some(controls.faults.clone());
        api.extensions.extend(controls.extensions(&store.kv(), pki));
    }
    crate::security::apply(&config.security, &mut api, pki, store.is_external())?;
    overrides.apply_authentication(&mut api);
    Ok((api, registry))
}

/// The request for the API server's certificate, with every name and address that clients use.
fn serving_cert_request(
    config: &ServerConfig,
    fabric_ip: Ipv4Addr,
    service_ranges: ServiceRanges,
) -> Result<CertRequest> {
    if let Some(name) = config.security.tls_sans.iter().find(|name| coracle_pki::nodes::is_serving_name(name))
    {
        anyhow::bail!("invalid --tls-san {name}: the domain is reserved for node certificates");
    }

    let mut sans: Vec<String> = [
        "localhost",
        coracle_images::CLUSTER_REGISTRY,
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        "kubernetes.default.svc.cluster.local",
        "127.0.0.1",
        "::1",
    ]
    .map(str::to_owned)
    .to_vec();
    sans.push(service_ranges.first_address().to_string());
    sans.push(fabric_ip.to_string());
    sans.push(config.advertise().to_string());
    sans.push(config.listen.ip().to_string());
    sans.extend(config.security.tls_sans.iter().cloned());
    Ok(CertRequest { cn: "kube-apiserver".into(), org: None, sans, usage: Usage::Server })
}
