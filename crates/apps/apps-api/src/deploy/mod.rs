//! Changes an App, and waits for the controller to act on the change.
//!
//! - `update` derives a new spec from a request, and `secrets` the Secret for secret variables.
//! - `inherited` checks requests that remove access control from a preview.
//! - `rollback` derives a spec from an earlier release.
//! - `precondition` evaluates `If-Match`.
//! - `wait` watches the App's status, and `probe` confirms that a gateway routes to it.

mod inherited;
pub(crate) mod precondition;
mod probe;
pub(crate) mod rollback;
pub(crate) mod secrets;
pub(crate) mod update;
pub(crate) mod wait;

use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::{App, AppSpec, names};
use coracle_json::ToJson as _;
use coracle_objects::object;
use coracle_util::backoff::Backoff;
use http::Request;
use http::header::CONTENT_TYPE;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::PartialObjectMeta;
use serde_json::json;

use self::precondition::Precondition;
use self::rollback::Rollback;
use self::secrets::SecretChanges;
use self::update::Update;
use crate::application::not_found;
use crate::caller::{Caller, Client, collection_path, decode, object_path};
use crate::id::AppId;
use crate::reason::NAME_CONFLICT;

/// Attempts to write an App that others are changing too, as the controller does its status; 409 after that.
const ATTEMPTS_MAX: u32 = 20;
/// The pause after a conflict. It doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A requested change of an application.
pub(crate) enum Edit {
    /// Changes the code or the settings.
    Update(Box<Update>),
    /// Changes secret variables.
    Secrets(SecretChanges),
    /// Returns to an earlier release.
    Rollback(Rollback),
    /// Replaces the pods.
    Restart,
    /// Stops the application, or starts it again.
    Suspend(bool),
}

/// The result of an edit.
pub(crate) struct Written {
    pub(crate) app: App,
    /// Whether the application had no image before.
    pub(crate) is_new: bool,
    /// Whether the edit names only fields that belong to the App, and so does not concern its latest release.
    pub(crate) starts_no_release: bool,
    pub(crate) warnings: Vec<String>,
}

/// How to apply an edit.
#[derive(Default)]
pub(crate) struct WriteOptions {
    pub(crate) precondition: Precondition,
    pub(crate) is_dry_run: bool,
}

/// Applies an edit to the current App, and repeats that if the App changes in between. The caller must be allowed to
/// change the App.
pub(crate) async fn write(
    caller: &Caller,
    id: &AppId,
    mut edit: Edit,
    options: &WriteOptions,
) -> Result<Written, Status> {
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    let mut attempts = 1;
    loop {
        match attempt(caller, id, &mut edit, options).await {
            Err(status) if is_race(&status) && attempts < ATTEMPTS_MAX => attempts += 1,
            result => return result,
        }
        backoff.sleep().await;
    }
}

/// Deletes an App, and returns it if it existed. The garbage collector deletes the objects that it owns.
pub(crate) async fn delete(
    caller: &Caller,
    id: &AppId,
    precondition: &Precondition,
) -> Result<Option<App>, Status> {
    caller.may_use("delete", "apps", id).await?;
    let mut attempts = 1;
    loop {
        let current = caller.privileged().get::<App>(id).await?;
        precondition.check(id, current.as_ref())?;
        let Some(app) = current else { return Ok(None) };

        let version = if precondition.is_set() { app.metadata.resource_version.as_deref() } else { None };
        let options =
            json!({"preconditions": {"resourceVersion": version}, "propagationPolicy": "Background"});
        let request = Request::delete(object_path::<App>(id)).header(CONTENT_TYPE, "application/json");
        match caller.authorized().send(request, options.to_string().into()).await {
            Err(status) if status.code == 409 && attempts < ATTEMPTS_MAX => attempts += 1,
            Err(status) if status.code == 404 => return Ok(None),
            result => return result.map(|_| Some(app)),
        }
    }
}

/// Whether another request has created or changed the App since it was read.
fn is_race(status: &Status) -> bool {
    status.code == 409
        && status.details.as_ref().is_some_and(|details| details.group == coracle_apps_types::GROUP)
}

async fn attempt(
    caller: &Caller,
    id: &AppId,
    edit: &mut Edit,
    options: &WriteOptions,
) -> Result<Written, Status> {
    let is_dry_run = options.is_dry_run;
    let mut current = caller.privileged().get::<App>(id).await?;
    options.precondition.check(id, current.as_ref())?;
    if current.as_ref().is_some_and(|app| object::is_deleting(&app.metadata)) {
        return Err(Status::failure(409, "Conflict", format!("application {} is being deleted", id.name)));
    }
    let is_new = current.as_ref().is_none_or(|app| app.spec.template.image.is_empty());
    let starts_no_release = match &*edit {
        Edit::Update(update) => update.starts_no_release(),
        Edit::Restart | Edit::Suspend(_) => true,
        Edit::Secrets(_) | Edit::Rollback(_) => false,
    };

    let mut warnings = Vec::new();
    let spec = match edit {
        Edit::Update(update) => {
            let mut spec = update.prepare(caller, id, current.as_ref(), is_dry_run, &mut warnings).await?;
            if !is_dry_run && let Some(changes) = &mut update.secrets {
                // The Secret needs an owner.
                if current.is_none() && !changes.is_empty() {
                    current = Some(save(caller, id, None, AppSpec::default(), false).await?);
                }
                if let Some(app) = &current {
                    secrets::apply(caller, app, changes, &mut spec, &mut warnings).await?;
                }
            }
            spec
        }
        Edit::Secrets(changes) => {
            // The Secret needs an owner, so secrets that are set before the first deployment create the App.
            let app = match current.take() {
                Some(app) => app,
                None => save(caller, id, None, AppSpec::default(), false).await?,
            };
            secrets::prepare(caller, current.insert(app), changes, &mut warnings).await?
        }
        Edit::Rollback(rollback) => {
            rollback.prepare(caller, current.as_ref().ok_or_else(|| not_found(id))?).await?
        }
        Edit::Restart => {
            let app = current.as_ref().ok_or_else(|| not_found(id))?;
            AppSpec { restarted_at: Some(jiff::Timestamp::now().to_string()), ..app.spec.clone() }
        }
        Edit::Suspend(suspend) => {
            AppSpec { suspend: *suspend, ..current.as_ref().ok_or_else(|| not_found(id))?.spec.clone() }
        }
    };
    let app = save(caller, id, current.as_ref(), spec, is_dry_run).await?;
    Ok(Written { app, is_new, starts_no_release, warnings })
}

/// Creates the App, or replaces the spec of exactly this version of it. A dry run checks admission for any version.
pub(crate) async fn save(
    caller: &Caller,
    id: &AppId,
    current: Option<&App>,
    spec: AppSpec,
    is_dry_run: bool,
) -> Result<App, Status> {
    let query = if is_dry_run { "?fieldManager=coracle&dryRun=All" } else { "?fieldManager=coracle" };
    let (request, body) = match current {
        Some(app) => {
            let mut patch = vec![json!({"op": "add", "path": "/spec", "value": spec})];
            if !is_dry_run {
                let version = &app.metadata.resource_version;
                patch.push(json!({"op": "replace", "path": "/metadata/resourceVersion", "value": version}));
            }
            let request = Request::patch(object_path::<App>(id) + query);
            (request.header(CONTENT_TYPE, "application/json-patch+json"), json!(patch).to_string())
        }
        None => {
            let app = new_app(caller, id, spec).await?;
            let request = Request::post(collection_path::<App>(Some(&id.namespace)) + query);
            (request.header(CONTENT_TYPE, "application/json"), app.to_json().map_err(Status::internal)?)
        }
    };
    decode(&caller.authorized().send(request, body.into()).await?)
}

async fn new_app(caller: &Caller, id: &AppId, spec: AppSpec) -> Result<App, Status> {
    caller.may_use("create", "apps", id).await?;
    // The controller would report a conflict too, but only after the App exists.
    if let Some(conflict) = name_conflict(&caller.privileged(), id).await? {
        return Err(conflict);
    }

    let mut app = App { spec, ..App::default() };
    app.metadata =
        ObjectMeta { name: Some(id.name.clone()), namespace: Some(id.namespace.clone()), ..app.metadata };
    if let Some(original) = names::original_of(&id.name) {
        app.metadata.labels = Some([(names::PREVIEW_OF.to_owned(), original.to_owned())].into());
    }
    Ok(app)
}

/// The error if an object that is not part of an application has this name.
pub(crate) async fn name_conflict(privileged: &Client, id: &AppId) -> Result<Option<Status>, Status> {
    for (kind, path) in [
        ("Deployment", object_path::<Deployment>(id)),
        ("DaemonSet", object_path::<DaemonSet>(id)),
        ("Service", object_path::<Service>(id)),
        ("Ingress", object_path::<Ingress>(id)),
    ] {
        let existing = privileged.read::<PartialObjectMeta>(&path).await?;
        if existing.is_some_and(|existing| !names::is_from_app(&existing.metadata)) {
            let message = format!("{kind} {} already exists and is not part of an application", id.name);
            return Ok(Some(Status::failure(409, NAME_CONFLICT, message)));
        }
    }
    Ok(None)
}
