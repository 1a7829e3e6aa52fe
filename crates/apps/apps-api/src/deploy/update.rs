//! Derives an App's next spec from new code or settings.
//!
//! The spec's `revision` is a digest of what else a release depends on: the image behind a tag, and the versions of the
//! Secrets and ConfigMaps. Repeating a request therefore changes nothing, unless one of those has changed.

use std::sync::Arc;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_apps_types::settings::{self, Change, Setting};
use coracle_apps_types::validation::{InvalidSetting, validate, validate_for_image};
use coracle_apps_types::{App, AppSpec, History, ImageTraits, Template, names};
use coracle_hint::Message;
use coracle_images::{CLUSTER_REGISTRY, Digest, Reference, builtin};
use coracle_objects::object;
use http::Request;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::core::PartialObjectMeta;

use super::inherited;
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
    /// Whether omitted settings return to their defaults, except for the number of pods and the location of data.
    pub(crate) replaces_settings: bool,
    /// The project that the code is from.
    pub(crate) project: Option<String>,
    /// The spec to start from instead of the App's own. The App keeps its secret variables and its access control.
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
        let history = match current {
            // Only the traits of the current image are needed.
            Some(app) if self.starts_no_release() => {
                let number = app.status.release.or(app.status.serving_release);
                let latest = application::release(caller, app, number).await?;
                History::new(Vec::from_iter(latest.map(Arc::new)), object::uid(&app.metadata))
            }
            Some(app) => application::history(caller, app).await?,
            None => History::default(),
        };
        let mut spec = self.apply(&base, &history).map_err(|error| invalid_setting(&error))?;
        self.check(current, &history, &spec)?;
        warnings.extend(self.warnings(id, current, &base, &spec));
        warnings
            .extend(inherited::check_removals(&caller.privileged(), id, &self.change, &base, &spec).await?);

        // Admission goes first, so that a caller learns nothing about objects that it may not read.
        let has_new_password = spec.password_secret.is_some() && spec.password_secret != base.password_secret;
        if has_new_password || !self.starts_no_release() {
            super::save(caller, id, current, spec.clone(), true).await?;
        }
        // Without this Secret, gateways would reject every request.
        if has_new_password && let Some(name) = &spec.password_secret {
            version::<Secret>(&caller.privileged(), id, "passwordSecret", name).await?;
        }
        if self.starts_no_release() {
            return Ok(spec);
        }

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

    fn apply(&self, base: &AppSpec, history: &History) -> Result<AppSpec, InvalidSetting> {
        let mut base = base.clone();
        if let Some(origin) = &self.origin {
            let Template { secret_variables, revision, .. } = base.template;
            base = AppSpec {
                template: Template { secret_variables, revision, ..origin.template.clone() },
                allowed_addresses: base.allowed_addresses,
                password_secret: base.password_secret,
                ..origin.clone()
            };
        }

        let kept = if self.replaces_settings { reset(&base)? } else { base.clone() };
        let mut spec = self.change.apply(&kept)?;
        spec.template.image = self.new_image().unwrap_or(&base.template.image).clone();
        spec.project = self.project.clone().or(spec.project);
        if self.starts_no_release() {
            return Ok(spec);
        }

        if !self.replaces_volume(&base.template) {
            let traits = self.traits(history, &spec.template.image).unwrap_or_default();
            spec.template.keep_volume(
                traits,
                &base.template,
                history.traits_of(&base.template.image).unwrap_or_default(),
            );
        }
        if self.replaces_settings && !self.change.names("replicas") {
            // The number of pods is retained wherever it still applies.
            let scaled = AppSpec { replicas: base.replicas, ..spec.clone() };
            if validate(&scaled).is_ok() {
                spec = scaled;
            }
        }
        Ok(spec)
    }

    /// Whether the request names other storage for `/data`, or removes the storage that `base` has.
    fn replaces_volume(&self, base: &Template) -> bool {
        let in_use = match (&base.volume_claim, &base.host_path) {
            (Some(_), _) => "volumeClaim",
            (_, Some(_)) => "hostPath",
            _ => "volume",
        };
        let mut named = self.change.set.iter().map(|(setting, _)| setting.field);
        self.change.unsets(in_use)
            || named.any(|field| ["volume", "volumeClaim", "hostPath"].contains(&field))
    }

    /// What the next image declares, if that is known. The controller reads what other images declare.
    fn traits(&self, history: &History, image: &str) -> Option<ImageTraits> {
        match &self.package {
            Some(package) => Some(package.traits),
            None => history.traits_of(image),
        }
    }

    fn check(&self, current: Option<&App>, history: &History, spec: &AppSpec) -> Result<(), Status> {
        validate(spec).map_err(|error| invalid_setting(&error))?;
        if let Some(traits) = self.traits(history, &spec.template.image) {
            if let Some(serving) = history.serving()
                && !self.starts_no_release()
            {
                serving.check_successor(&spec.template, traits).map_err(|error| {
                    let hint =
                        "to replace the service, pass --type to `coracle deploy`, or the parameter type";
                    Status::bad_request(Message::new(error.to_string()).hint(hint).to_string())
                })?;
            }
            validate_for_image(spec, traits).map_err(|error| invalid_setting(&error))?;
        }

        if let Some(package) = &self.package {
            check_files(package, &spec.template)?;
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

        if base.template.restricts_network() && !spec.template.restricts_network() {
            warnings.push(
                "the application can reach all hosts, because its network is no longer restricted".to_owned(),
            );
        }

        let traits = self.package.as_ref().map(|package| package.traits).unwrap_or_default();
        let keeps_volume = spec.template.mounts_data(traits);
        if (base.template.volume.is_some() || base.template.has_database()) && !keeps_volume {
            let claim = names::claim(&id.name);
            warnings.push(format!(
                "this release has no volume; the data remains in PersistentVolumeClaim {claim}"
            ));
        }
        warnings
    }
}

/// 400 if the settings need files that the upload lacks, or would make some of its files unreachable.
fn check_files(package: &Package, template: &Template) -> Result<(), Status> {
    if let Some(path) = &template.migrations {
        let invalid = |expected: &str| invalid_setting(&InvalidSetting::new("migrations", path, expected));
        let directory = path.trim_start_matches('/');
        if !package.has_directory(directory) {
            return Err(invalid("a directory in the uploaded files"));
        }
        if package.has_only_nested_sql(directory) {
            return Err(invalid(
                "SQL files directly in that directory, because those in subdirectories are not applied",
            ));
        }
    }

    if template.mounts_data(package.traits) && package.has_directory(names::DATA_PATH) {
        return Err(Status::bad_request(format!(
            "the volume at {0} would hide the uploaded files in {0}; rename that directory, or exclude it from the upload",
            names::DATA_PATH
        )));
    }
    Ok(())
}

/// Returns a spec without its settings, except for its access control, the restrictions of a job, and the location of
/// its key-value data.
fn reset(spec: &AppSpec) -> Result<AppSpec, InvalidSetting> {
    let is_kept = |setting: &Setting| match setting.field {
        "keyValueStore" | "sandbox" | "noNetwork" => true,
        // Without its list, a sandbox reaches no host, and any other job reaches all.
        "allowedHosts" => !spec.template.sandbox,
        _ => setting.is_access_control(),
    };
    let removed = settings::ALL.iter().filter(|setting| !is_kept(setting));
    Change { unset: removed.map(|setting| (setting, None)).collect(), set: Vec::new() }.apply(spec)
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
    template.restore_secrets = false;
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

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Runs
    #[test]
    fn replacing_the_settings_lifts_no_restriction() {
        let offline = Template { no_network: true, ..Template::default() };
        let listed = Template { allowed_hosts: vec!["billing".to_owned()], ..Template::default() };
        let sandbox = Template { sandbox: true, ..Template::default() };
        for (before, after) in [
            (offline.clone(), offline),
            (Template { sandbox: true, ..listed.clone() }, sandbox),
            (listed.clone(), listed),
        ] {
            let spec = AppSpec { template: before, ..AppSpec::default() };
            assert_eq!(reset(&spec).unwrap().template, after);
        }
    }
}
