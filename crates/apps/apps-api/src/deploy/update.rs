//! Derives an App's next spec from new code or settings.
//!
//! The spec's `revision` is a digest of what else a release depends on: the image behind a tag, and the versions of the
//! Secrets and ConfigMaps. Repeating a request therefore changes nothing, unless one of those has changed.

use axum::body::Body;
use coracle_api::status::Status;
use coracle_apps_types::settings::Change;
use coracle_apps_types::validation::{InvalidSetting, validate, validate_for_image};
use coracle_apps_types::{App, AppSpec, Template, names};
use coracle_images::{CLUSTER_REGISTRY, Digest, Reference, builtin};
use http::Request;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::core::PartialObjectMeta;

use super::secrets::SecretChanges;
use crate::application::{self, has_failed, not_found};
use crate::caller::{Caller, Client, named_path};
use crate::id::AppId;
use crate::invalid::invalid_setting;
use crate::uploads::Package;

/// The length of the digest at the start of a revision.
const DIGEST_CHARS: usize = 16;

/// New code or settings.
#[derive(Default)]
pub(crate) struct Update {
    /// An uploaded image.
    pub(crate) package: Option<Package>,
    /// The reference of an existing image.
    pub(crate) image: Option<String>,
    pub(crate) change: Change,
    /// Whether omitted settings return to their defaults.
    pub(crate) replaces_settings: bool,
    /// The spec to start from instead of the App's own. The App keeps its secret variables.
    pub(crate) origin: Option<AppSpec>,
    /// Secret variables that replace the App's.
    pub(crate) secrets: Option<SecretChanges>,
}

impl Update {
    pub(super) fn starts_no_release(&self) -> bool {
        self.new_image().is_none()
            && self.origin.is_none()
            && self.secrets.is_none()
            && self.change.starts_no_release()
    }

    /// Returns the next spec. If admission accepts it, the upload is stored, unless this is a dry run.
    pub(crate) async fn prepare(
        &self,
        caller: &Caller,
        id: &AppId,
        current: Option<&App>,
        is_dry_run: bool,
        warnings: &mut Vec<String>,
    ) -> Result<AppSpec, Status> {
        let base = match current {
            // Scaling must work even if the latest release has failed, or a Secret has since been deleted.
            Some(app) if self.starts_no_release() => app.spec.clone(),
            Some(app) => application::base_spec(caller, app).await?,
            None if self.new_image().is_some() || self.origin.is_some() => AppSpec::default(),
            None => return Err(not_found(id)),
        };
        let mut spec = self.apply(&base).map_err(|error| invalid_setting(&error))?;
        self.check(caller, current, &spec).await?;
        warnings.extend(self.warnings(id, current, &base, &spec));
        if self.starts_no_release() {
            return Ok(spec);
        }

        // Admission goes first, so that a caller learns nothing about objects that it may not read.
        super::save(caller, id, current, spec.clone(), true).await?;
        refresh(&caller.privileged(), id, &mut spec.template, current).await?;
        if let Some(package) = &self.package
            && !is_dry_run
        {
            package.push(caller, id).await?;
        }
        Ok(spec)
    }

    fn new_image(&self) -> Option<&String> {
        self.package.as_ref().map(|package| &package.image).or(self.image.as_ref())
    }

    fn apply(&self, base: &AppSpec) -> Result<AppSpec, InvalidSetting> {
        let mut base = base.clone();
        if let Some(origin) = &self.origin {
            let Template { secret_variables, revision, .. } = base.template;
            base = AppSpec {
                template: Template { secret_variables, revision, ..origin.template.clone() },
                ..origin.clone()
            };
        }

        let mut spec = if self.replaces_settings {
            let mut spec = self.change.apply(&AppSpec::default())?;
            spec.suspend = base.suspend;
            spec.expires_at = base.expires_at;
            spec.restarted_at.clone_from(&base.restarted_at);
            spec.template.secret_variables.clone_from(&base.template.secret_variables);
            spec.template.revision.clone_from(&base.template.revision);
            // The number of pods is retained wherever it still applies.
            let scaled = AppSpec { replicas: spec.replicas.or(base.replicas), ..spec.clone() };
            if validate(&scaled).is_ok() { scaled } else { spec }
        } else {
            self.change.apply(&base)?
        };
        spec.template.image = self.new_image().unwrap_or(&base.template.image).clone();
        Ok(spec)
    }

    async fn check(&self, client: &Client, current: Option<&App>, spec: &AppSpec) -> Result<(), Status> {
        let traits = match (&self.package, current) {
            (Some(package), _) => Some(package.traits),
            (None, Some(app)) if self.image.is_none() => {
                let release = application::release(client, app, app.status.serving_release).await?;
                release
                    .filter(|release| release.image() == spec.template.image)
                    .map(|release| release.spec.traits)
            }
            // The controller reads what other images declare.
            (None, _) => None,
        };
        validate(spec).map_err(|error| invalid_setting(&error))?;
        if let Some(traits) = traits {
            validate_for_image(spec, traits).map_err(|error| invalid_setting(&error))?;
        }

        if let (Some(package), Some(path)) = (&self.package, &spec.template.migrations)
            && !package.has_directory(path.trim_start_matches('/'))
        {
            return Err(invalid_setting(&InvalidSetting::new(
                "migrations",
                path,
                "a directory in the uploaded files",
            )));
        }
        if self.secrets.is_some() {
            return Ok(());
        }
        let secret_names = current.map_or(&[][..], |app| &app.status.secret_names);
        super::secrets::check_names(&spec.template, secret_names.iter())
    }

    /// Describes what the application loses although the request may not have named it.
    fn warnings(&self, id: &AppId, current: Option<&App>, base: &AppSpec, spec: &AppSpec) -> Vec<String> {
        let mut warnings = Vec::new();
        let defaults = current.map_or(&[][..], |app| &app.status.default_hosts);
        let before = if base.hosts.is_empty() { defaults } else { &base.hosts };
        let after = if spec.hosts.is_empty() { defaults } else { &spec.hosts };
        for host in before.iter().filter(|host| !after.contains(host)) {
            if !self.change.unset.iter().any(|(_, item)| item.as_ref() == Some(host)) {
                warnings.push(format!("the application no longer serves the host {host}"));
            }
        }
        if self.starts_no_release() && before.first() != after.first() {
            warnings.push(
                "running pods keep their value of CORACLE_APP_URL until the next restart or release"
                    .to_owned(),
            );
        }

        let has_volume = |template: &Template| template.names_storage() || template.has_database();
        let declares_database = self.package.as_ref().is_some_and(|package| package.traits.sqlite);
        let keeps_volume = has_volume(&spec.template) || declares_database;
        if (base.template.volume.is_some() || base.template.has_database()) && !keeps_volume {
            let claim = names::claim(&id.name);
            warnings.push(format!(
                "this release has no volume; the data remains in PersistentVolumeClaim {claim}"
            ));
        }
        if keeps_volume
            && self.package.as_ref().is_some_and(|package| package.has_directory(names::DATA_PATH))
        {
            warnings.push(format!(
                "the volume at {} hides the uploaded files in that directory",
                names::DATA_PATH
            ));
        }
        warnings
    }
}

/// Makes a template pick up the current image, Secrets and ConfigMaps. 400 if one of the latter does not exist.
pub(super) async fn refresh(
    privileged: &Client,
    id: &AppId,
    template: &mut Template,
    current: Option<&App>,
) -> Result<(), Status> {
    let mut versions = vec![image_version(privileged, &template.image).await?];
    let secrets = template.secrets.iter().map(|name| ("secrets", name));
    for (field, name) in secrets.chain(template.runtime_config.iter().map(|name| ("runtimeConfig", name))) {
        versions.push(version::<Secret>(privileged, id, field, name).await?);
    }
    for name in &template.config_maps {
        versions.push(version::<ConfigMap>(privileged, id, "configMaps", name).await?);
    }

    let digest = format!("{:.DIGEST_CHARS$}", Digest::of(versions.join(" ").as_bytes()).to_hex());
    if !template.revision.as_ref().is_some_and(|revision| revision.starts_with(&digest)) {
        template.revision = Some(digest);
    }
    template.from_release = None;
    if let Some(app) = current {
        retry_if_failed(template, app);
    }
    Ok(())
}

/// Changes the revision of a template that has just failed, so that it is tried again.
pub(super) fn retry_if_failed(template: &mut Template, app: &App) {
    if has_failed(app) && *template == app.spec.template {
        let digest = template.revision.as_deref().unwrap_or_default();
        template.revision = Some(format!("{digest:.DIGEST_CHARS$}-{}", app.metadata.generation.unwrap_or(0)));
    }
}

/// Changes whenever the image may have.
async fn image_version(privileged: &Client, image: &str) -> Result<String, Status> {
    let tagged = image
        .parse::<Reference>()
        .ok()
        .filter(|image| image.digest().is_none() && !builtin::is_builtin(image));
    let Some(tagged) = tagged else { return Ok(String::new()) };
    if tagged.domain() == CLUSTER_REGISTRY {
        let path = format!("/v2/{}/manifests/{}", tagged.path(), tagged.tag().unwrap_or("latest"));
        match privileged.send(Request::get(path), Body::empty()).await {
            Ok(manifest) => return Ok(Digest::of(&manifest).to_hex()),
            Err(status) if status.code != 404 => return Err(status),
            Err(_) => {}
        }
    }
    // Only a node can resolve the tag.
    Ok(jiff::Timestamp::now().to_string())
}

async fn version<K: k8s_openapi::Resource>(
    privileged: &Client,
    id: &AppId,
    field: &'static str,
    name: &str,
) -> Result<String, Status> {
    match privileged.read::<PartialObjectMeta>(&named_path::<K>(id, name)).await? {
        Some(found) => Ok(found.metadata.resource_version.unwrap_or_default()),
        None => {
            let expected = format!("a {} in namespace {}", K::KIND, id.namespace);
            Err(invalid_setting(&InvalidSetting::new(field, name, expected)))
        }
    }
}
