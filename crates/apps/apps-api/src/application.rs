//! Reads an App, and describes it and its releases as the API returns them.

use coracle_api::status::Status;
use coracle_apps_types::names::{self, APP_LABEL};
use coracle_apps_types::{
    App, AppSpec, AppStatus, AppType, ConditionStatus, History, Phase, Release, Template, condition, reason,
};
use coracle_objects::object;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::caller::{Client, named_path};
use crate::id::AppId;

/// An application, as the API returns it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct Application {
    /// Its name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// A summary of its conditions.
    pub state: State,
    /// Why it is progressing or has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The URL of its first host: HTTPS if an issuer is set, otherwise HTTP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The HTTPS and HTTP URLs of each host that is routed.
    pub urls: Vec<String>,
    /// The hosts of `options`, with the default applied.
    pub hosts: Vec<String>,
    /// The image that a partial change builds on: that of the spec, or of the serving release if the spec has failed.
    pub image: String,
    /// The settings that a partial change builds on, under the names of the App's fields.
    pub options: AppSpec,
    /// Identifies the project that `coracle deploy` last deployed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The number of its latest release, or of the one that the request created or waited for; 0 if there is none.
    pub release: u32,
    /// The number of the latest release that became healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serving_release: Option<u32>,
    /// The status of the App.
    pub status: AppStatus,
    /// The value of the `ETag` header, for `If-Match`. It changes with the settings, but not with the status.
    pub etag: String,
    /// What could not be verified, and side effects of the request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A summary of an application's conditions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum State {
    /// A release is in progress, or its pods are not ready yet.
    #[default]
    Progressing,
    /// It is a service, and all pods run the latest release and are ready.
    Serving,
    /// The same, for a worker.
    Running,
    /// It is scaled to zero, or it is a job.
    Idle,
    /// It is suspended.
    Stopped,
    /// The latest release or its pods have failed. An earlier release may still be serving.
    Failed,
}

/// A release, as the API returns it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct ReleaseSummary {
    /// Its number. The first release is 1.
    pub number: u32,
    /// Whether it serves or has served.
    pub state: ReleaseState,
    /// Why it failed, as a reason code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Why it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Its image. This has a digest, unless the image is built in or has not been pulled.
    pub image: String,
    /// Its settings.
    pub options: Template,
    /// The kind of change that created it.
    pub description: String,
    /// The user who created it.
    pub author: String,
    /// When it was created.
    pub created_at: Option<Timestamp>,
    /// When it started to serve.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub served_at: Option<Timestamp>,
}

/// The state of a release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ReleaseState {
    /// It is being deployed.
    #[default]
    Pending,
    /// It is the latest release that became healthy.
    Serving,
    /// It served until a later release replaced it.
    Retired,
    /// It did not become healthy.
    Failed,
    /// A later release was created while it was pending.
    Superseded,
}

/// Reads an App; 404 if there is none.
pub(crate) async fn get(client: &Client, id: &AppId) -> Result<App, Status> {
    client.get::<App>(id).await?.ok_or_else(|| not_found(id))
}

pub(crate) fn not_found(id: &AppId) -> Status {
    Status::not_found(coracle_apps_types::GROUP, "apps", &id.name)
}

/// Reads one release of an App; `None` if there is no number, or no such release.
pub(crate) async fn release(
    client: &Client,
    app: &App,
    number: Option<u32>,
) -> Result<Option<Release>, Status> {
    let Some(number) = number else { return Ok(None) };
    let id = AppId::of(app);
    let found = client
        .privileged()
        .read::<Release>(&named_path::<Release>(&id, &names::release(&id.name, number)))
        .await?;
    Ok(found.filter(|release| release.belongs_to(object::uid(&app.metadata))))
}

/// Reads the release that has the application's data: the serving one, or else the latest. 409 if there is none.
pub(crate) async fn current_release(client: &Client, app: &App) -> Result<Release, Status> {
    let found = release(client, app, app.status.serving_release.or(app.status.release)).await?;
    let name = object::name(&app.metadata);
    found.ok_or_else(|| Status::failure(409, "Conflict", format!("application {name} has no release")))
}

/// Reads all releases of an App.
pub(crate) async fn history(client: &Client, app: &App) -> Result<History, Status> {
    let id = AppId::of(app);
    let selector = format!("{APP_LABEL}={}", id.name);
    let releases = client.privileged().list::<Release>(Some(&id.namespace), &selector).await?;
    Ok(History::new(releases, object::uid(&app.metadata)))
}

/// Whether the status describes the current spec.
pub(crate) fn is_observed(app: &App) -> bool {
    Some(app.status.observed_generation) >= app.metadata.generation
}

/// Whether the current spec has failed to be released.
pub(crate) fn has_failed(app: &App) -> bool {
    is_observed(app) && app.status.released() == ConditionStatus::False
}

/// The spec that a partial change builds on, with the digest of its image. It has the serving release's settings if
/// the App's have failed.
pub(crate) async fn base_spec(client: &Client, app: &App) -> Result<AppSpec, Status> {
    let mut spec = app.spec.clone();
    let number = match app.status.serving_release {
        Some(serving) if has_failed(app) => Some(serving),
        _ if is_observed(app) && !spec.template.image.contains('@') => app.status.release,
        _ => None,
    };
    if let Some(base) = release(client, app, number).await? {
        spec.template = Template { image: base.image().to_owned(), ..base.spec.template };
    }
    Ok(spec)
}

/// Describes an App.
pub(crate) async fn describe(client: &Client, app: &App) -> Result<Application, Status> {
    Ok(Application::new(app, base_spec(client, app).await?))
}

impl Application {
    pub(crate) fn new(app: &App, base: AppSpec) -> Self {
        let status = &app.status;
        let (state, message) = state(app);
        let hosts = if base.hosts.is_empty() { &status.default_hosts } else { &base.hosts };
        Self {
            name: object::name(&app.metadata).to_owned(),
            namespace: app.metadata.namespace.clone().unwrap_or_default(),
            state,
            message,
            url: status.url.clone(),
            urls: status.hosts.iter().flat_map(|host| host.urls.clone()).collect(),
            hosts: hosts.clone(),
            image: base.template.image.clone(),
            project: base.project,
            options: AppSpec {
                project: None,
                template: settings_of(base.template),
                suspend: false,
                restarted_at: None,
                ..base
            },
            release: status.release.or(status.serving_release).unwrap_or(0),
            serving_release: status.serving_release,
            status: status.clone(),
            etag: app.entity_tag(),
            warnings: Vec::new(),
        }
    }
}

impl ReleaseSummary {
    /// Describes releases, newest first. The controller may not have recorded yet that earlier ones were replaced.
    pub(crate) fn list(history: &History) -> Vec<Self> {
        let serving = history.serving().map(|release| release.spec.number);
        let describe = |(index, release): (usize, &Release)| Self {
            number: release.spec.number,
            state: match release.status.phase {
                _ if Some(release.spec.number) == serving => ReleaseState::Serving,
                Phase::Serving | Phase::Retired => ReleaseState::Retired,
                Phase::Failed => ReleaseState::Failed,
                phase if phase.is_in_progress() && index == 0 => ReleaseState::Pending,
                _ => ReleaseState::Superseded,
            },
            reason: release.status.reason.clone(),
            message: release.status.message.clone(),
            image: release.image().to_owned(),
            options: settings_of(release.spec.template.clone()),
            description: release.spec.description.clone(),
            author: release.spec.author.clone(),
            created_at: object::annotation(&release.metadata, names::CREATED_AT)
                .and_then(|time| time.parse().ok())
                .or(release.metadata.creation_timestamp.as_ref().map(|time| time.0)),
            served_at: release.status.served_at,
        };
        history.iter().enumerate().map(describe).collect()
    }
}

/// Removes the fields that are not settings.
fn settings_of(template: Template) -> Template {
    Template {
        image: String::new(),
        secret_variables: None,
        revision: None,
        from_release: None,
        restore_secrets: false,
        ..template
    }
}

/// Whether a condition with this reason code is false only until something in progress has finished.
pub(crate) fn is_in_progress(code: &str) -> bool {
    [reason::STARTING, reason::STOPPING, reason::NO_RELEASE].contains(&code)
}

fn state(app: &App) -> (State, Option<String>) {
    let ready = if is_observed(app) { app.status.condition(condition::READY) } else { None };
    let Some(ready) = ready else {
        return (State::Progressing, Some("waiting for the App controller".to_owned()));
    };
    let message = Some(ready.message.clone());
    // A failed release is the reason of `Ready` even while the application is stopped.
    let available = app.status.condition(condition::AVAILABLE);
    if has_failed(app) && available.is_some_and(|available| available.reason == reason::SUSPENDED) {
        return (State::Stopped, message);
    }
    match (ready.status, ready.reason.as_str()) {
        (_, reason::SUSPENDED) => (State::Stopped, None),
        (ConditionStatus::True, reason::IDLE) => (State::Idle, None),
        (ConditionStatus::True, _) if app.status.type_ == Some(AppType::Worker) => (State::Running, None),
        (ConditionStatus::True, _) => (State::Serving, None),
        _ if has_failed(app) => (State::Failed, message),
        _ if app.status.released() == ConditionStatus::Unknown => (State::Progressing, message),
        (_, code)
            if is_in_progress(code) || [reason::UNSCHEDULABLE, reason::NODE_OFFLINE].contains(&code) =>
        {
            (State::Progressing, message)
        }
        _ => (State::Failed, message),
    }
}
