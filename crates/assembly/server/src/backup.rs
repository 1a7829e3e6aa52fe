//! Connects backups to a server's configuration and member record.

use std::path::Path;

use anyhow::Context as _;
use anyhow::Result;
use coracle_backup::{Contents, check_not_restoring, link_external_key};
use coracle_backup_service::{BackupSource, Config};
use coracle_key_rotation::restores::Restores;
use coracle_objects::restore::Restore;
use coracle_util::host::host_name;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::config::ServerConfig;
use crate::membership::MemberRecord;

/// Collects the data of the stopped server in `dir`, which the caller has locked. Needs no quorum.
///
/// # Errors
/// If the directory holds no server, or its data is incomplete or corrupt.
pub async fn stopped_server_contents(dir: &Path) -> Result<Contents> {
    check_not_restoring(dir)?;
    // Only a server with an external etcd has a record without a peer address.
    let is_external = !dir.join("store").exists()
        && MemberRecord::load(dir)?.is_some_and(|record| record.peer_address.is_empty());
    BackupSource::stopped_contents(dir, is_external).await
}

/// Returns the name of the server in `dir`, for naming its backups.
///
/// # Errors
/// If its member record is corrupt.
pub fn server_name(dir: &Path) -> Result<String> {
    Ok(MemberRecord::load(dir)?.map_or_else(host_name, |record| record.name))
}

/// The settings of a server's backups.
pub(crate) fn config(server: &ServerConfig) -> Config {
    Config {
        server_name: server.name.clone(),
        data_dir: server.dir.clone(),
        schedule: server.backups.clone(),
        uses_generated_keys: server.security.encryption_provider_config.is_none(),
        expires_volume_backups: !server.ephemeral
            && (server.controllers || server.backup_schedule().is_some()),
        metrics: server.metrics.clone(),
    }
}

/// Checks that no restore is incomplete, and makes the key files that flags refer to part of backups.
pub(crate) fn prepare_data_dir(config: &ServerConfig) -> Result<()> {
    if config.ephemeral {
        return Ok(());
    }
    check_not_restoring(&config.dir)?;
    for (flag, file) in [
        ("encryption-provider-config", &config.security.encryption_provider_config),
        ("service-account-signing-key-file", &config.security.service_account_signing_key_file),
    ] {
        // A missing file is reported when it is read, and a pipe cannot be backed up.
        link_external_key(&config.dir, flag, file.as_deref().filter(|file| file.is_file()))?;
    }
    Ok(())
}

/// Records a restore of the data directory in the store, at the first start after it.
pub(crate) async fn record_restore(config: &ServerConfig, restores: &Restores) -> Result<()> {
    let Some(backup_time) = coracle_backup::unfinished_restore(&config.dir)? else { return Ok(()) };
    let restore = Restore { backup_time: Time(backup_time), restore_time: Time(jiff::Timestamp::now()) };
    restores.add(restore).await.context("failed to record the restore")?;
    Ok(coracle_backup::finish_restore(&config.dir)?)
}
