//! Apps: validates Apps, prevents escalation through them, and reserves Releases and Runs for the controllers.
//!
//! The App controller acts with its own permissions, so a user who changes an App must be allowed to use what the change
//! adds. A rollback is such a change. What the App already has needs no permission, so that a user can be limited to
//! one App that an administrator has prepared. A preview can likewise have what its original has.

use coracle_api::field::FieldError;
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_apps_types::validation::{self, InvalidSetting};
use coracle_apps_types::{AppSpec, GROUP, Release, RunState, Template, names, runner};
use coracle_authorization::rbac::Target;
use coracle_host_ownership::claims;
use coracle_objects::gateway;
use coracle_util::image::{Digest, Reference, builtin};
use futures::future::BoxFuture;
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin, get_or_insert};

/// The user of the App controller, the garbage collector and the namespace controller.
const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";
/// The user with which servers record runs.
pub(crate) const RUN_CONTROLLER: &str = "system:run-controller";

/// The groups and resources whose objects receive the requests for a host.
const HOST_USERS: [(&str, &str); 5] = [
    (GROUP, "apps"),
    ("networking.k8s.io", "ingresses"),
    (gateway::GROUP, "httproutes"),
    (gateway::GROUP, "grpcroutes"),
    (gateway::GROUP, "tlsroutes"),
];

/// The plugin.
pub(super) struct Apps;

impl Plugin for Apps {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        let is_write = matches!(attributes.operation, Operation::Create | Operation::Update);
        let writes_spec = attributes.row.is(GROUP, "apps") && is_write && attributes.subresource != "status";
        let writes_run = attributes.row.is(GROUP, "runs") && is_write;
        writes_spec || writes_run || attributes.row.is(GROUP, "releases")
    }

    fn admit<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        _: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        if attributes.row.is(GROUP, "apps") && attributes.subresource.is_empty() {
            record_author(attributes, object);
        }
        Box::pin(async { Ok(()) })
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if attributes.row.is(GROUP, "releases") {
                check_release(attributes, object)
            } else if attributes.row.is(GROUP, "runs") {
                check_run(attributes, object)
            } else if attributes.subresource == "scale" {
                check_scale(attributes, object, handles).await
            } else {
                check_app(attributes, object, handles).await
            }
        })
    }
}

/// Sets the author when the template changes. Whatever a client writes to the annotation is discarded.
fn record_author(attributes: &Attributes<'_>, object: &mut Value) {
    let template = |app: &Value| Template::deserialize(&app["spec"]).ok();
    let unchanged = attributes.old.filter(|old| template(old) == template(object));
    let author =
        unchanged.and_then(|old| meta::annotation(old, names::AUTHOR)).unwrap_or(&attributes.user.name);
    if let Some(metadata) = get_or_insert(object, "metadata", json!({}))
        && let Some(Value::Object(annotations)) = get_or_insert(metadata, "annotations", json!({}))
    {
        annotations.insert(names::AUTHOR.to_owned(), author.into());
    }
}

fn check_release(attributes: &Attributes<'_>, release: &Value) -> Result<(), Status> {
    if attributes.operation == Operation::Update
        && attributes.old.is_some_and(|old| old["spec"] != release["spec"])
    {
        let error = FieldError::forbidden("spec", "a Release is immutable");
        return Err(Status::invalid(GROUP, "Release", attributes.name, vec![error]));
    }
    let deletes_orphan = attributes.operation == Operation::Delete && controller_uid(release).is_none();
    if attributes.user.name == CONTROLLER_MANAGER || deletes_orphan {
        return Ok(());
    }
    Err(attributes.forbidden("only the App controller writes Releases"))
}

/// The Run controller creates the pod in a Run with its own permissions.
fn check_run(attributes: &Attributes<'_>, run: &Value) -> Result<(), Status> {
    if !matches!(attributes.user.name.as_str(), RUN_CONTROLLER | CONTROLLER_MANAGER) {
        return Err(attributes.forbidden("only the App and Run controllers write Runs"));
    }
    if let Some(old) = attributes.old
        && RunState::deserialize(&old["status"]["state"]).is_ok_and(RunState::is_finished)
        && old["status"] != run["status"]
    {
        let error = FieldError::forbidden("status", "the status of a finished Run is immutable");
        return Err(Status::invalid(GROUP, "Run", attributes.name, vec![error]));
    }
    Ok(())
}

async fn check_scale(attributes: &Attributes<'_>, scale: &Value, handles: &Handles) -> Result<(), Status> {
    let stored = handles.lister.get_latest(GROUP, "apps", attributes.namespace, attributes.name).await?;
    let mut app = stored.value().unwrap_or_default();
    if let Some(Value::Object(spec)) = get_or_insert(&mut app, "spec", json!({})) {
        spec.insert("replicas".to_owned(), scale["spec"].get("replicas").cloned().unwrap_or(0.into()));
    }
    validation::validate(&spec_of(&app)?).map_err(|error| invalid(&app, &error))
}

async fn check_app(attributes: &Attributes<'_>, app: &Value, handles: &Handles) -> Result<(), Status> {
    let request = Request { attributes, handles, app };
    request.check_lifetime().await?;
    if attributes.old.is_some_and(|old| old["spec"] == app["spec"]) {
        return Ok(());
    }
    let spec = spec_of(app)?;
    let old = attributes.old.map(spec_of).transpose()?.unwrap_or_default();
    let valid =
        validation::validate_identity(meta::name(app), &spec).and_then(|()| validation::validate(&spec));
    valid.map_err(|error| invalid(app, &error))?;

    let granted = request.granted(&spec.template, &old.template).await?;
    request.check_sources(&spec.template, &granted).await?;
    request.check_image(&spec.template, &granted).await?;
    request.check_pod_access(&spec.template, &granted).await?;
    request.check_password(&spec, &old).await?;
    request.check_hosts(&spec, &old).await
}

/// A write of an App.
struct Request<'a> {
    attributes: &'a Attributes<'a>,
    handles: &'a Handles,
    app: &'a Value,
}

impl Request<'_> {
    /// A finalizer keeps a deleted App running, and an owner that does not exist deletes it.
    async fn check_lifetime(&self) -> Result<(), Status> {
        let old = self.attributes.old.unwrap_or(&Value::Null);
        for field in ["finalizers", "ownerReferences"] {
            if self.app["metadata"][field] != old["metadata"][field] {
                self.require(
                    "delete",
                    (GROUP, "apps"),
                    Some(meta::name(self.app)),
                    &format!("changing {field}"),
                )
                .await?;
            }
        }
        Ok(())
    }

    /// The settings that need no permission: the App's own, and for a preview, those of an original that the user may
    /// change.
    async fn granted(&self, new: &Template, old: &Template) -> Result<Template, Status> {
        let mut granted = old.clone();
        let Some(name) = names::original_of(meta::name(self.app)) else { return Ok(granted) };
        if !self.is_allowed("patch", (GROUP, "apps"), Some(name)).await {
            return Ok(granted);
        }
        let stored = self.handles.lister.get_cached_or_latest(GROUP, "apps", self.attributes.namespace, name);
        let Some(original) = stored.await?.and_then(|original| original.value()) else { return Ok(granted) };

        let original = spec_of(&original)?.template;
        // A preview shares the repository of its original.
        let repository =
            format!("{}/{}/{name}@", coracle_util::image::CLUSTER_REGISTRY, self.attributes.namespace);
        if new.image == original.image || new.image.starts_with(&repository) {
            granted.image.clone_from(&new.image);
        }
        granted.secrets.extend(original.secrets);
        granted.config_maps.extend(original.config_maps);
        if new.runtime_config == original.runtime_config {
            granted.runtime_config = original.runtime_config;
        }
        if new.service_account == original.service_account {
            granted.service_account = original.service_account;
        }
        Ok(granted)
    }

    async fn check_sources(&self, new: &Template, old: &Template) -> Result<(), Status> {
        // A program sees all of a Secret in `secrets`, but only some results of its runtime configuration.
        for name in added(&new.secrets, &old.secrets).chain(added(&new.runtime_config, &old.runtime_config)) {
            self.require("get", ("", "secrets"), Some(name), &format!("adding Secret {name:?}")).await?;
        }
        for name in added(&new.config_maps, &old.config_maps) {
            self.require("get", ("", "configmaps"), Some(name), &format!("adding ConfigMap {name:?}"))
                .await?;
        }

        let Some(name) = added(&new.secret_variables, &old.secret_variables).next() else { return Ok(()) };
        let secret =
            self.handles.lister.get_cached_or_latest("", "secrets", self.attributes.namespace, name).await?;
        let is_own = secret.and_then(|secret| secret.value()).is_some_and(|secret| {
            secret["metadata"]["labels"][names::VARIABLES_LABEL] == "true"
                && self.attributes.old.is_some_and(|app| controller_uid(&secret) == Some(meta::uid(app)))
        });
        if is_own {
            return Ok(());
        }
        let expected = "a Secret that the REST API has created for this App";
        Err(invalid(self.app, &InvalidSetting::new("secretVariables", name, expected)))
    }

    async fn check_image(&self, new: &Template, old: &Template) -> Result<(), Status> {
        if new.image.is_empty() || new.image == old.image {
            return Ok(());
        }
        let reject = |expected: &str| invalid(self.app, &InvalidSetting::new("image", &new.image, expected));
        // A node would look for an image with this ID, in any repository.
        if new.image.parse::<Digest>().is_ok() {
            return Err(reject("an image reference with a repository"));
        }
        let image: Reference =
            new.image.parse().map_err(|error| reject(&format!("an image reference ({error})")))?;
        // Only repositories below a namespace are private.
        let Some(owner) = image.owner() else { return Ok(()) };
        if builtin::is_builtin(&image) {
            return Ok(());
        }
        if owner != self.attributes.namespace {
            return Err(reject("an image of this namespace, because those of other namespaces are private"));
        }

        let repository = image.path().split_once('/').map_or("", |(_, repository)| repository);
        if repository == runner::DATA_REPOSITORY {
            return Err(reject("an image outside the repository for the data of runs"));
        }
        if repository == meta::name(self.app) || self.has_released(&new.image).await? {
            return Ok(());
        }
        let action = format!("using image {:?}", new.image);
        self.require("get", ("registry.coracle.dev", "repositories"), Some(repository), &action).await
    }

    /// Whether the latest or the serving release runs an image. The REST API replaces a tag with its digest.
    async fn has_released(&self, image: &str) -> Result<bool, Status> {
        let Some(old) = self.attributes.old else { return Ok(false) };
        for field in ["release", "servingRelease"] {
            let Ok(number) = u32::deserialize(&old["status"][field]) else { continue };
            let name = names::release(meta::name(old), number);
            let stored =
                self.handles.lister.get_cached_or_latest(GROUP, "releases", self.attributes.namespace, &name);
            let Some(stored) = stored.await? else { continue };
            let release: Release = serde_json::from_slice(stored.json()).map_err(Status::internal)?;
            if release.belongs_to(meta::uid(old)) && release.image() == image {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn check_pod_access(&self, new: &Template, old: &Template) -> Result<(), Status> {
        let fields = [
            ("volumeClaim", added(&new.volume_claim, &old.volume_claim).next()),
            ("serviceAccount", added(&new.service_account, &old.service_account).next()),
            ("hostPath", added(&new.host_path, &old.host_path).next()),
            ("devices", added(&new.devices, &old.devices).next()),
        ];
        if let Some((field, _)) = fields.iter().find(|(_, value)| value.is_some()) {
            self.require("create", ("", "pods"), None, &format!("setting {field}")).await?;
        }
        if new.each_node != old.each_node {
            self.require("create", ("apps", "daemonsets"), None, "changing eachNode").await?;
        }
        Ok(())
    }

    /// Gateways would let the user test guesses against the hashes in a Secret.
    async fn check_password(&self, new: &AppSpec, old: &AppSpec) -> Result<(), Status> {
        let Some(name) = added(&new.password_secret, &old.password_secret).next() else { return Ok(()) };
        let own = meta::name(self.app);
        if *name == names::password(own) || self.is_password_of_original(name).await? {
            return Ok(());
        }
        self.require("get", ("", "secrets"), Some(name), &format!("adding Secret {name:?}")).await
    }

    async fn is_password_of_original(&self, secret: &str) -> Result<bool, Status> {
        let Some(name) = names::original_of(meta::name(self.app)) else { return Ok(false) };
        let stored = self.handles.lister.get_cached_or_latest(GROUP, "apps", self.attributes.namespace, name);
        let original = stored.await?.and_then(|original| original.value());
        Ok(original.is_some_and(|original| original["spec"]["passwordSecret"] == secret))
    }

    /// The gateway keeps namespaces apart. Within one, a host or a wildcard could divert the requests of others.
    async fn check_hosts(&self, new: &AppSpec, old: &AppSpec) -> Result<(), Status> {
        let hosts: Vec<&String> = added(&new.hosts, &old.hosts).collect();
        if hosts.is_empty() || self.is_allowed("patch", (GROUP, "apps"), None).await {
            return Ok(());
        }
        for (group, plural) in HOST_USERS {
            for object in self.handles.lister.list_latest_in(group, plural, self.attributes.namespace).await?
            {
                let other: Value = serde_json::from_slice(object.json()).map_err(Status::internal)?;
                let own_uid = self.attributes.old.map(meta::uid);
                if own_uid.is_some_and(|uid| meta::uid(&other) == uid || controller_uid(&other) == Some(uid))
                {
                    continue;
                }
                let taken = hosts_of(&other, plural);
                if let Some(host) = hosts.iter().find(|host| taken.iter().any(|taken| overlap(host, taken))) {
                    let action = format!("adding host {host:?}, which overlaps with a host that is in use,");
                    return self.require("patch", (GROUP, "apps"), None, &action).await;
                }
            }
        }
        Ok(())
    }

    async fn require(
        &self,
        verb: &str,
        resource: (&str, &str),
        name: Option<&str>,
        action: &str,
    ) -> Result<(), Status> {
        if self.is_allowed(verb, resource, name).await {
            return Ok(());
        }
        let user = &self.attributes.user.name;
        let (_, plural) = resource;
        Err(self
            .attributes
            .forbidden(format!("{action} requires permission to {verb} {plural}, which {user:?} lacks")))
    }

    async fn is_allowed(&self, verb: &str, (group, plural): (&str, &str), name: Option<&str>) -> bool {
        let namespace = Some(self.attributes.namespace);
        let target = Target::Resource { group, plural, subresource: None, namespace, name };
        self.handles.authorizer.require(self.attributes.user, verb, target).await.is_ok()
    }
}

/// The values of a list or an option that it did not have before.
fn added<'a, T>(new: &'a T, old: &'a T) -> impl Iterator<Item = &'a String>
where
    &'a T: IntoIterator<Item = &'a String>,
{
    new.into_iter().filter(move |value| !old.into_iter().any(|old| old == *value))
}

fn hosts_of(object: &Value, plural: &str) -> Vec<String> {
    if plural != "apps" {
        return Vec::from_iter(claims::items(object, plural == "ingresses"));
    }
    let lists = [&object["spec"]["hosts"], &object["status"]["defaultHosts"]];
    lists.into_iter().flat_map(|hosts| Vec::<String>::deserialize(hosts).unwrap_or_default()).collect()
}

/// Whether some name matches both hosts. A wildcard is taken to match any number of labels.
fn overlap(first: &str, second: &str) -> bool {
    let covers =
        |wildcard: &str, host: &str| wildcard.strip_prefix('*').is_some_and(|suffix| host.ends_with(suffix));
    first == second || covers(first, second) || covers(second, first)
}

fn controller_uid(object: &Value) -> Option<&str> {
    let owners = object["metadata"]["ownerReferences"].as_array()?;
    owners.iter().find(|owner| owner["controller"] == true)?["uid"].as_str()
}

fn spec_of(app: &Value) -> Result<AppSpec, Status> {
    let spec = Option::<AppSpec>::deserialize(&app["spec"]).map_err(|error| {
        let error = FieldError::invalid_without_value("spec", error.to_string());
        Status::invalid(GROUP, "App", meta::name(app), vec![error])
    })?;
    Ok(spec.unwrap_or_default())
}

fn invalid(app: &Value, error: &InvalidSetting) -> Status {
    let path = match error.field {
        "name" => "metadata.name".to_owned(),
        "spec" => "spec".to_owned(),
        field => format!("spec.{field}"),
    };
    let error = FieldError::invalid(path, error.value.as_str(), format!("expected {}", error.expected));
    Status::invalid(GROUP, "App", meta::name(app), vec![error])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_overlap_with_the_names_below_them() {
        for (first, second, expected) in [
            ("a.test", "a.test", true),
            ("*.a.test", "www.a.test", true),
            ("*.b.a.test", "*.a.test", true),
            ("*.a.test", "a.test", false),
            ("*.a.test", "ba.test", false),
        ] {
            assert_eq!(overlap(first, second), expected, "{first} {second}");
            assert_eq!(overlap(second, first), expected, "{second} {first}");
        }
    }
}
