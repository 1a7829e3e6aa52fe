//! Converts control-plane flags to library configuration.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use coracle_backup::{Destination, Location};
use coracle_backup_service::BackupSchedule;
use coracle_controllers::AcmeConfig;
use coracle_hint::WithHint as _;
use coracle_server::{ConsoleConfig, Datastore, RegistryConfig};

use crate::cli::{AcmeArgs, BackupScheduleArgs, ConsoleArgs, DatastoreArgs, RegistryArgs};

impl From<ConsoleArgs> for ConsoleConfig {
    fn from(arguments: ConsoleArgs) -> Self {
        Self {
            is_disabled: arguments.no_console,
            dir: arguments.console_dir,
            oidc_client_id: arguments.console_oidc_client_id,
            oidc_client_secret_file: arguments.console_oidc_client_secret_file,
            oidc_scopes: arguments.console_oidc_scopes,
            prometheus_url: arguments.console_prometheus_url,
            prometheus_ca_file: arguments.console_prometheus_ca_file,
            prometheus_token_file: arguments.console_prometheus_token_file,
        }
    }
}

impl From<RegistryArgs> for RegistryConfig {
    fn from(arguments: RegistryArgs) -> Self {
        Self { port: arguments.registry_port, quota_bytes: arguments.registry_quota_bytes }
    }
}

impl DatastoreArgs {
    /// Returns the external etcd settings; `None` selects the embedded store.
    pub(crate) fn config(&self) -> Option<Datastore> {
        let Self { endpoints, ca_file, cert_file, key_file } = self.clone();
        (!endpoints.is_empty()).then_some(Datastore { endpoints, ca_file, cert_file, key_file })
    }
}

impl BackupScheduleArgs {
    /// Builds the backup schedule of the server in `data_dir`.
    ///
    /// # Errors
    /// If the destination or a recipient is invalid.
    pub(crate) fn config(&self, data_dir: &Path) -> Result<BackupSchedule> {
        let location = backup_location(self.backup_destination.as_deref(), data_dir)?;
        let destination = backup_destination(location, &self.backup_recipient, "--backup-recipient")?;
        Ok(BackupSchedule { interval: self.backup_interval, retention: self.backup_retention, destination })
    }
}

/// Parses a directory or S3 URL for backups. The default is in the data directory.
pub(super) fn backup_location(text: Option<&str>, data_dir: &Path) -> Result<Location> {
    Ok(text.map_or_else(|| Ok(Location::default_in(data_dir)), str::parse)?)
}

/// Combines a location with the age recipients that `flag` specifies.
pub(super) fn backup_destination(
    location: Location,
    recipients: &[String],
    flag: &str,
) -> Result<Destination> {
    let recipients = recipients.iter().map(|text| text.parse()).collect::<Result<_, _>>();
    recipients.and_then(|recipients| Destination::new(location, recipients)).map_err(|error| {
        anyhow!("{error}")
            .hint(format!("generate a key with `age-keygen`, and pass its public key with {flag}"))
    })
}

/// The default ACME server for `--domain`.
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

impl AcmeArgs {
    /// Builds the ACME configuration; `None` without `--acme-directory` or `--domain`.
    ///
    /// # Errors
    /// If the CA file cannot be read.
    pub(crate) fn config(&self) -> Result<Option<AcmeConfig>> {
        let directory = match (&self.acme_directory, &self.domain) {
            (Some(directory), _) => directory.clone(),
            (None, Some(_)) => LETS_ENCRYPT.to_owned(),
            (None, None) => return Ok(None),
        };
        let read = |path: &PathBuf| {
            coracle_util::text::read(path).with_context(|| format!("failed to read {}", path.display()))
        };
        let ca_pem = self.acme_ca_file.as_ref().map(read).transpose()?.unwrap_or_default();
        Ok(Some(AcmeConfig {
            directory,
            email: self.acme_email.clone(),
            ca_pem,
            dns_webhook: self.acme_dns_webhook.clone(),
            domain: self.domain.clone(),
        }))
    }
}
