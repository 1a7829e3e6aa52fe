//! The changes that a request can make, and the release that results from each.

use std::net::IpAddr;

use coracle_api::status::Status;
use jiff::Timestamp;
use serde_json::Value;

use crate::caller::Client;
use crate::id::AppId;
use crate::options::{Options, VOLUME_DEFAULT};
use crate::query::invalid;
use crate::release::{Record, SourceKind, Spec};
use crate::snapshot::Snapshot;
use crate::sources::{self, SecretChanges};
use crate::upload::{self, Declared, Package};
use crate::{images, manage, objects, staged, urls};

/// A requested change of an application.
pub(crate) enum Change {
    /// Changes the code or the settings.
    Update(Box<Update>),
    /// Repeats the release with this number, or else the previous one that served.
    Rollback(Option<u64>),
}

/// New code or settings.
#[derive(Default)]
pub(crate) struct Update {
    /// An uploaded image.
    pub(crate) package: Option<Package>,
    /// The reference of an existing image.
    pub(crate) image: Option<String>,
    pub(crate) options: Options,
    /// Whether omitted options return to their defaults.
    pub(crate) replaces_options: bool,
    /// The values of the `unset` parameter.
    pub(crate) unset: Vec<String>,
    /// The address that the request came from, which determines the default hosts.
    pub(crate) client_address: Option<IpAddr>,
    pub(crate) secrets: SecretChanges,
}

/// A release that has not been written yet.
#[derive(Default)]
pub(crate) struct Draft {
    pub(crate) record: Record,
    /// The new copies of Secrets and ConfigMaps.
    pub(crate) copies: Vec<(SourceKind, Value)>,
    /// Whether only a node can resolve the image's tag.
    pub(crate) needs_digest: bool,
    package: Option<Package>,
}

impl Change {
    /// Derives the next release. `current` is `None` if the application does not exist.
    pub(crate) async fn draft(
        self,
        client: &Client,
        id: &AppId,
        current: Option<&Snapshot>,
    ) -> Result<Draft, Status> {
        let mut draft = match self {
            Self::Update(update) => update.draft(client, id, current).await?,
            Self::Rollback(number) => roll_back(id, current.ok_or_else(|| manage::not_found(id))?, number)?,
        };
        let record = &mut draft.record;
        record.spec.options.validate()?;
        record.number = current
            .and_then(|snapshot| snapshot.history.latest())
            .map_or(1, |record| record.number.saturating_add(1));
        record.author.clone_from(&client.user().name);
        record.created_at = Timestamp::now();
        Ok(draft)
    }
}

impl Draft {
    /// Describes what the application loses although the request may not have named it.
    pub(crate) fn warnings(&self, id: &AppId, base: &Spec) -> Vec<String> {
        let spec = &self.record.spec;
        let mut warnings = Vec::new();
        let hosts = spec.hosts(&id.name);
        for host in base.hosts(&id.name) {
            if base.options.hosts.is_empty() && !hosts.contains(&host) {
                warnings.push(format!("this release does not serve the default host {host}"));
            }
        }
        if base.options.volume_size().is_some() && spec.options.volume_size().is_none() {
            warnings.push(format!(
                "this release has no volume; the data remains in PersistentVolumeClaim {}",
                id.claim_name()
            ));
        }
        warnings
    }

    /// Pushes the image, if it was uploaded.
    pub(crate) async fn store_image(&mut self, client: &Client, id: &AppId) -> Result<(), Status> {
        match self.package.take() {
            Some(package) => package.push(client, id).await,
            None => Ok(()),
        }
    }
}

impl Update {
    async fn draft(self, client: &Client, id: &AppId, current: Option<&Snapshot>) -> Result<Draft, Status> {
        let description = match (self.package.is_some() || self.image.is_some(), current) {
            (true, _) => "Deploy",
            (false, None) => return Err(manage::not_found(id)),
            (false, Some(_)) if self.secrets.is_empty() => "Change settings",
            (false, Some(_)) => "Change secrets",
        };
        let mut base = current.map(Snapshot::base_spec).unwrap_or_default();
        if current.is_none_or(|snapshot| snapshot.history.latest().is_none()) {
            base.sources.extend(staged::source(client, id).await?);
        }
        let only_scales = self.only_scales();
        let mut options = match self.replaces_options {
            true => self.options,
            false => base.options.merge(&self.unset, &self.options)?,
        };
        if options.scale_to_zero.is_none() {
            options.replicas =
                options.replicas.or(base.options.replicas.filter(|_| self.replaces_options)).or(Some(1));
        }
        // Scaling must work even if a Secret has since been deleted or given a bad value.
        if only_scales
            && current.is_some_and(|snapshot| snapshot.history.base().is_some_and(Record::has_served))
        {
            if options.scale_to_zero.is_some() {
                check_scaling(&options, upload::declared(&client.privileged(), &base.image).await?)?;
            }
            let record = Record {
                spec: Spec { options, ..base },
                description: "Scale".to_owned(),
                ..Record::default()
            };
            return Ok(Draft { record, ..Draft::default() });
        }
        let requested = self.image.as_ref().unwrap_or(&base.image);
        let (pinned, declared) = match &self.package {
            Some(package) => {
                check_migrations(package, &options)?;
                (Some(package.image.clone()), package.declared)
            }
            None => {
                let system = client.privileged();
                let pinned = images::resolve(&system, &id.namespace, requested).await?;
                let declared = upload::declared(&system, pinned.as_ref().unwrap_or(requested)).await?;
                (pinned, declared)
            }
        };
        check_scaling(&options, declared)?;
        if declared.sqlite {
            options.volume.get_or_insert_with(|| VOLUME_DEFAULT.to_owned());
        }
        let mut spec = Spec::new(pinned.as_ref().unwrap_or(requested), options);
        spec.is_event_only = declared.event_triggers && !declared.http_triggers;
        if spec.options.hosts.is_empty() {
            spec.default_hosts = match current.is_some() && base.options.hosts.is_empty() {
                true => base.hosts(&id.name),
                false => urls::default_hosts(client, id, &spec.options, self.client_address).await?,
            };
        }
        let copies = sources::copy(client, id, &mut spec, &base, self.secrets).await?;
        // The variable would hide the secret without any sign.
        if let Some((name, _)) =
            spec.options.variables().find(|variable| spec.secret_names.iter().any(|name| name == variable.0))
        {
            return Err(Status::bad_request(format!(
                "{name} cannot be both a variable and a secret: unset it first"
            )));
        }
        let record = Record { spec, description: description.to_owned(), ..Record::default() };
        Ok(Draft { record, copies, needs_digest: pinned.is_none(), package: self.package })
    }

    fn only_scales(&self) -> bool {
        let others = Options { replicas: None, scale_to_zero: None, ..self.options.clone() };
        let has_code = self.package.is_some() || self.image.is_some();
        !has_code && self.unset.is_empty() && others == Options::default() && others != self.options
    }
}

fn check_migrations(package: &Package, options: &Options) -> Result<(), Status> {
    match options.migrations.as_deref().filter(|path| !package.has_directory(&objects::image_path(path))) {
        Some(path) => Err(invalid("migrations", path, "a directory in the uploaded files")),
        None => Ok(()),
    }
}

/// Only HTTP requests start an application that has scaled to zero.
fn check_scaling(options: &Options, declared: Declared) -> Result<(), Status> {
    match &options.scale_to_zero {
        Some(idle_time) if declared.event_triggers => {
            let expected = "a fixed number of replicas, because MQTT and cron triggers need a running pod";
            Err(invalid("scaleToZero", idle_time, expected))
        }
        _ => Ok(()),
    }
}

fn roll_back(id: &AppId, current: &Snapshot, number: Option<u64>) -> Result<Draft, Status> {
    let target = number.map_or_else(|| current.history.previous(), |number| current.history.get(number));
    let target = target.ok_or_else(|| {
        let missing =
            number.map_or("previous release that served".to_owned(), |number| format!("release {number}"));
        Status::failure(404, "NotFound", format!("application {} has no {missing}", id.name))
    })?;
    if !target.has_served() {
        return Err(invalid("release", &target.number.to_string(), "a release that has served"));
    }
    let description = format!("Roll back to release {}", target.number);
    Ok(Draft {
        record: Record { spec: target.spec.clone(), description, ..Record::default() },
        ..Draft::default()
    })
}
