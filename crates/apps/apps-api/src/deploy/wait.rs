//! Waits for the controller by watching an App's status. The release continues if the wait ends.

use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::{App, Condition, ConditionStatus, Phase, condition, reason};
use coracle_client::watch_objects;
use coracle_objects::object;
use coracle_objects::pod::health::FailureReason;
use coracle_util::backoff::Backoff;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use kube::runtime::watcher::{Config, Event};
use tokio::time::{Instant, timeout};

use super::Written;
use super::probe::{Route, probe};
use crate::application::{self, Application, has_failed, is_in_progress, is_observed};
use crate::caller::{Caller, Client};
use crate::id::AppId;
use crate::reason::{ROLLOUT_FAILED, ROLLOUT_TIMEOUT};

/// How long a request without `wait` waits for the number of its release. This allows for a change of leader.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(45);
/// How long pods may be unavailable, or a gateway missing, before that is reported. The status may be outdated.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The pause after the first probe that finds no route. It doubles up to the maximum, which is also how often
/// anything that the status does not show is checked.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Follows one App.
pub(crate) struct Watch {
    privileged: Client,
    pub(crate) app: App,
    events: BoxStream<'static, serde_json::Result<Event<App>>>,
    /// Whether the list in progress has included the App.
    is_listed: bool,
}

/// Describes the App once the controller has seen an edit. With a `limit`, this waits until the result is serving.
///
/// # Errors
/// 422 if the release fails, 409 if it is superseded or deleted, and 504 after the time limit.
pub(crate) async fn after_edit(
    caller: &Caller,
    written: Written,
    limit: Option<Duration>,
) -> Result<Application, Status> {
    let Written { app, starts_no_release, warnings, .. } = written;
    let template = app.spec.template.clone();
    let mut watch = Watch::start(caller, app);
    let result = within(caller, limit.unwrap_or(OBSERVE_TIMEOUT), async {
        let release = watch.until_numbered(starts_no_release).await?;
        if limit.is_none() || release == 0 {
            return Ok(Application { release, ..application::describe(caller, &watch.app).await? });
        }
        if !starts_no_release && watch.app.spec.template != template {
            return Err(Status::failure(409, "Conflict", "the change was superseded by a later one"));
        }
        watch.until_serving(release).await
    })
    .await;

    let mut application = result?.ok_or_else(|| watch.timed_out())?;
    application.warnings.splice(..0, warnings);
    Ok(application)
}

/// Describes the App: at once, or with a `limit`, when a release is serving. The default is the latest one.
///
/// # Errors
/// Those of [`after_edit`], and 404 if there is no such release yet.
pub(crate) async fn for_release(
    caller: &Caller,
    app: App,
    release: Option<u32>,
    limit: Option<Duration>,
) -> Result<Application, Status> {
    // The status names a release shortly after it is created.
    if let Some(number) = release
        && Some(number) > app.status.release.max(app.status.serving_release)
        && application::release(caller, &app, release).await?.is_none()
    {
        let message = format!("application {} has no release {number}", object::name(&app.metadata));
        return Err(Status::failure(404, "NotFound", message));
    }
    let Some(limit) = limit else {
        let current = application::describe(caller, &app).await?;
        return Ok(Application { release: release.unwrap_or(current.release), ..current });
    };

    let mut watch = Watch::start(caller, app);
    let result = within(caller, limit, async {
        let release = match release {
            Some(number) => number,
            None => watch.until_numbered(false).await?,
        };
        watch.until_serving(release).await
    })
    .await;
    result?.ok_or_else(|| watch.timed_out())
}

/// Runs a wait; `None` after the time limit, and 503 if the server stops.
pub(crate) async fn within<T>(
    caller: &Caller,
    limit: Duration,
    wait: impl Future<Output = Result<T, Status>>,
) -> Result<Option<T>, Status> {
    match timeout(limit, caller.server.stopping().run_until_cancelled(Box::pin(wait))).await {
        Ok(Some(result)) => result.map(Some),
        Ok(None) => Err(Status::service_unavailable("the server is shutting down; the operation continues")),
        Err(_) => Ok(None),
    }
}

impl Watch {
    /// Starts from `app`, which the caller has been allowed to read or write.
    pub(crate) fn start(client: &Client, app: App) -> Self {
        let id = AppId::of(&app);
        let privileged = client.privileged();
        let config = Config::default().fields(&format!("metadata.name={}", id.name));
        let events = watch_objects::<App>(privileged.client(), &id.namespace, config);
        Self { privileged, app, events, is_listed: true }
    }

    /// Waits until the App has changed, or `patience` has passed. 409 if it was deleted.
    pub(crate) async fn changed(&mut self, patience: Duration) -> Result<(), Status> {
        let deleted = || Status::failure(409, "Conflict", "the application was deleted");
        let Ok(event) = timeout(patience, self.events.next()).await else { return Ok(()) };
        match event.ok_or_else(|| Status::internal("the watch has closed"))?.map_err(Status::internal)? {
            Event::Init => self.is_listed = false,
            Event::InitDone if self.is_listed => {}
            Event::InitDone | Event::Delete(_) => return Err(deleted()),
            Event::InitApply(app) | Event::Apply(app) if app.metadata.uid != self.app.metadata.uid => {
                return Err(deleted());
            }
            Event::InitApply(app) | Event::Apply(app) => {
                self.is_listed = true;
                if app.metadata.generation >= self.app.metadata.generation {
                    self.app = app;
                }
            }
        }
        Ok(())
    }

    /// Waits until the controller has seen the spec, and returns the number of its release; 0 if it has no image.
    /// `accepts_serving` selects the serving release if that of the spec has failed.
    async fn until_numbered(&mut self, accepts_serving: bool) -> Result<u32, Status> {
        loop {
            let status = &self.app.status;
            match (status.release, status.serving_release) {
                _ if !is_observed(&self.app) => {}
                (_, Some(serving)) if accepts_serving && has_failed(&self.app) => return Ok(serving),
                (Some(number), _) => return Ok(number),
                (None, _) if self.app.spec.template.image.is_empty() => return Ok(0),
                (None, _) if has_failed(&self.app) => {
                    let message =
                        status.condition(condition::RELEASED).map_or("", |released| &released.message);
                    return Err(failed(format!("failed to create a release: {message}")));
                }
                (None, _) => {}
            }
            self.changed(PAUSE_MAX).await?;
        }
    }

    async fn until_serving(&mut self, number: u32) -> Result<Application, Status> {
        let mut warnings = Vec::new();
        if self.until_released(number).await? {
            warnings = self.until_available().await?;
        } else if number > 0 {
            warnings.push(format!("release {number} is deployed when the application is started"));
        }
        let described = application::describe(&self.privileged, &self.app).await?;
        Ok(Application { release: number, warnings, ..described })
    }

    /// Waits for the outcome of a release. Returns `false` if there will be none until a user acts.
    async fn until_released(&mut self, number: u32) -> Result<bool, Status> {
        let superseded =
            || Status::failure(409, "Conflict", format!("release {number} was superseded by a later one"));
        loop {
            let status = &self.app.status;
            if status.serving_release == Some(number) {
                return Ok(true);
            }
            if number == 0 {
                return Ok(false);
            }
            let is_described =
                status.release == Some(number) && status.released() == ConditionStatus::Unknown;
            if is_described && self.app.spec.suspend {
                return Ok(false);
            }
            if !is_described {
                let release = application::release(&self.privileged, &self.app, Some(number)).await?;
                let release = release.ok_or_else(superseded)?;
                match release.status.phase {
                    // A later release is serving, or the App's status is about to show this one.
                    Phase::Serving | Phase::Retired if status.serving_release > Some(number) => {
                        return Ok(true);
                    }
                    Phase::Failed if status.release >= Some(number) || status.release.is_none() => {
                        let message = release.status.message.unwrap_or_default();
                        let cause = release.status.reason.unwrap_or_default();
                        return Err(failed(format!("release {number} failed: {message}"))
                            .with_cause(&cause, message, ""));
                    }
                    Phase::Superseded => return Err(superseded()),
                    _ => {}
                }
            }
            self.changed(PAUSE_MAX).await?;
        }
    }

    /// Waits until the pods are ready and the gateway routes to them. Returns what is wrong with the hosts.
    pub(crate) async fn until_available(&mut self) -> Result<Vec<String>, Status> {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut troubled_since = None;
        loop {
            let mut pause = PAUSE_MAX;
            match self.availability() {
                Availability::Pending => troubled_since = None,
                Availability::Troubled(outcome) => {
                    if troubled_since.get_or_insert_with(Instant::now).elapsed() >= GRACE_PERIOD {
                        return outcome.map(|warning| vec![warning]);
                    }
                }
                Availability::Stopped => return Ok(Vec::new()),
                Availability::Ready => match self.confirm_routes().await {
                    Some(warnings) => return Ok(warnings),
                    None => pause = backoff.next_delay(),
                },
            }
            self.changed(pause).await?;
        }
    }

    fn availability(&self) -> Availability {
        if !is_observed(&self.app) {
            return Availability::Pending;
        }
        let Some(available) = self.app.status.condition(condition::AVAILABLE) else {
            return Availability::Pending;
        };
        match available.reason.as_str() {
            reason::SUSPENDED => return Availability::Stopped,
            _ if available.status == ConditionStatus::True => {}
            reason::NODE_OFFLINE => return Availability::Troubled(Ok(available.message.clone())),
            code if is_in_progress(code) || code == FailureReason::RegistryUnavailable.as_str() => {
                return Availability::Pending;
            }
            _ => return Availability::Troubled(Err(failed(available.message.clone()))),
        }
        if let Some(missing) = self.host_conditions().find(|one| one.reason == reason::NO_GATEWAY) {
            return Availability::Troubled(Ok(missing.message.clone()));
        }
        match self.host_conditions().any(|one| one.status == ConditionStatus::Unknown) {
            true => Availability::Pending,
            false => Availability::Ready,
        }
    }

    /// Returns warnings about hosts and settings, unless the gateway does not route all hosts yet.
    async fn confirm_routes(&mut self) -> Option<Vec<String>> {
        let status = &self.app.status;
        let ready = if has_failed(&self.app) { None } else { status.condition(condition::READY) };
        let problems = self.host_conditions().chain(ready);
        let problems = problems.filter(|one| one.status == ConditionStatus::False);
        let mut warnings: Vec<String> = problems.map(|one| one.message.clone()).collect();

        if self.app.spec.issuer.is_some() && status.hosts.iter().all(|host| host.secret_name.is_none()) {
            warnings.push(
                "the certificate is self-signed, because ACME cannot validate a host below localhost"
                    .to_owned(),
            );
        }
        let is_reachable = status.desired_replicas > 0 || self.app.spec.scale_to_zero.is_some();
        if !is_reachable {
            return Some(warnings);
        }
        let Some(gateway) = status.gateway.as_ref().and_then(|address| address.parse().ok()) else {
            return Some(warnings);
        };
        for host in status.hosts.iter().filter(|host| host.is_routed()) {
            match probe(gateway, &host.name).await {
                Route::Ready => {}
                Route::Missing => return None,
                Route::Unreachable => {
                    warnings.push(format!(
                        "the pods are ready, but the server cannot reach the gateway at {gateway}"
                    ));
                    break;
                }
            }
        }
        Some(warnings)
    }

    fn host_conditions(&self) -> impl Iterator<Item = &Condition> {
        self.app.status.hosts.iter().flat_map(|host| &host.conditions)
    }

    /// The error after the time limit. Its cause is what the App waits for.
    pub(crate) fn timed_out(&self) -> Status {
        let status = &self.app.status;
        let pending = [condition::RELEASED, condition::AVAILABLE]
            .into_iter()
            .filter_map(|type_| status.condition(type_));
        let mut pending = pending.chain(self.host_conditions()).filter(|one| match one.type_.as_str() {
            condition::AVAILABLE => one.status == ConditionStatus::False,
            _ => one.status == ConditionStatus::Unknown,
        });
        let (code, message) = match pending.next() {
            _ if !is_observed(&self.app) => (reason::STARTING, "waiting for the App controller"),
            Some(first) => (first.reason.as_str(), first.message.as_str()),
            None => (reason::STARTING, "waiting for the gateway to route requests"),
        };
        Status::failure(504, ROLLOUT_TIMEOUT, format!("timed out: {message}")).with_cause(code, message, "")
    }
}

/// How far the pods and hosts of a serving release are.
enum Availability {
    Pending,
    /// The wait ends with this warning or error, unless the trouble passes.
    Troubled(Result<String, Status>),
    Stopped,
    Ready,
}

fn failed(message: String) -> Status {
    Status::failure(422, ROLLOUT_FAILED, message)
}
