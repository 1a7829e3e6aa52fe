//! Waits until a change to an application has taken effect, and reports the outcome.

use std::time::Duration;

use anyhow::Result;
use coracle_apps_api::Application;
use coracle_apps_api::reason::ROLLOUT_FAILED;
use coracle_apps_types::{AppType, condition, reason};
use coracle_hint::{Message, WithHint as _};
use http::Method;

use super::client::AppClient;
use super::wait::{self, RESPONSE_TIMEOUT};
use super::{logs, output};
use crate::cli::AppOutput;
use crate::commands::connection::status_of;
use crate::terminal;

/// Waits until the release in `accepted`, the response to a change, is serving. Then prints the application.
pub(in crate::commands) async fn finish(
    client: &AppClient,
    accepted: &Application,
    timeout: Duration,
    format: AppOutput,
) -> Result<()> {
    accepted.warnings.iter().for_each(terminal::warning);
    if accepted.release == 0 {
        let text = format!("{} has no code yet; saved the change for its first release", accepted.name);
        return output::print(format, accepted, &text);
    }

    let app = until_serving(client, accepted.release, timeout).await?;
    app.warnings.iter().filter(|warning| !accepted.warnings.contains(warning)).for_each(terminal::warning);
    if is_stopped(&app) {
        output::print(format, &app, &format!("{} is stopped", app.name))?;
        terminal::hint(format_args!("start it with {}", client.command("start")));
        return Ok(());
    }

    terminal::note(format_args!("release {} is serving", app.release));
    output::print(format, &app, &summary(&app))?;
    match app.status.type_.unwrap_or_default() {
        AppType::Service => {}
        AppType::Worker => {
            terminal::hint(format_args!("read its output with {}", client.command("logs --follow")));
        }
        AppType::Job => {
            let command = format!("coracle run -a {} -n {}", client.id.name(), client.id.namespace());
            terminal::hint(format_args!("run it now with `{command}`"));
        }
    }
    Ok(())
}

/// Waits until a release is serving, or until the pods of a stopped application have exited.
pub(super) async fn until_serving(
    client: &AppClient,
    release: u32,
    timeout: Duration,
) -> Result<Application> {
    let spinner = terminal::spinner(format!("Waiting for release {release} of {}", client.id.name()));
    let get = async |wait: String| client.call(Method::GET, &format!("?release={release}&{wait}")).await;
    let served = wait::until_finished(timeout, get).await;
    drop(spinner);
    match served {
        Ok(app) => Ok(app),
        Err(error) => Err(explain(client, release, error).await),
    }
}

/// Whether the application is suspended. Nothing else ends a wait for a release that is not serving.
fn is_stopped(app: &Application) -> bool {
    let available = app.status.condition(condition::AVAILABLE);
    app.serving_release < Some(app.release) || available.is_some_and(|one| one.reason == reason::SUSPENDED)
}

/// Describes the response to a wait.
fn summary(app: &Application) -> String {
    let name = &app.name;
    let mut text = match app.status.type_.unwrap_or_default() {
        AppType::Job => return job_summary(app),
        AppType::Worker if app.status.nodes.is_some() => format!("{name} is running as a worker"),
        AppType::Worker => {
            format!("{name} is running as a worker in {}", counted(app.status.ready_replicas.into(), "pod"))
        }
        AppType::Service => service_summary(app),
    };
    if let Some(nodes) = app.status.nodes {
        text += &format!("\nup to date on {}", counted(nodes.updated.into(), "node"));
        if nodes.offline > 0 {
            let offline = counted(nodes.offline.into(), "offline node");
            text += &format!("; {offline} will be updated after reconnecting");
        }
        if nodes.deferred > 0 {
            text += &format!(
                "; {} will be updated once there is disk space",
                counted(nodes.deferred.into(), "node")
            );
        }
    }
    text
}

fn service_summary(app: &Application) -> String {
    let name = &app.name;
    let urls = app.urls.join(" ");
    if urls.is_empty() {
        format!("{name} is deployed")
    } else if app.warnings.is_empty() {
        format!("{name} is available at {urls}")
    } else {
        format!("{name} is deployed, but may not be reachable at {urls}")
    }
}

fn job_summary(app: &Application) -> String {
    let schedules: Vec<_> = app.options.schedules.iter().map(|one| format!("{:?}", one.cron)).collect();
    match schedules.is_empty() {
        true => format!("{} is deployed as a job that runs on request", app.name),
        false => format!("{} is deployed as a job that runs at {} (UTC)", app.name, schedules.join(" and ")),
    }
}

fn counted(count: i64, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

/// Adds what is serving and what to do next. Prints the last log lines of a failed release.
async fn explain(client: &AppClient, release: u32, error: anyhow::Error) -> anyhow::Error {
    let check = format!("check it with {}", client.command("status"));
    let continues = format!("the rollout continues; {check}");
    let Some(status) = status_of(&error) else { return error.hint(continues) };
    let mut message = Message::parse(&status.message);
    // The details are optional: a failure to read them must not hide the failure of the release.
    let app = tokio::time::timeout(RESPONSE_TIMEOUT, client.app()).await.ok().and_then(Result::ok);
    message.hints.extend(app.as_ref().map(|app| match app.serving_release {
        Some(serving) if serving < release => format!("release {serving} is still serving"),
        Some(serving) => format!("release {serving} is serving"),
        None => "no release is serving".to_owned(),
    }));
    let next = if status.reason == ROLLOUT_FAILED {
        let print = logs::print_failed(client, release, app.as_ref());
        let _ = tokio::time::timeout(RESPONSE_TIMEOUT, print).await;
        format!("read the logs with {}", client.command("logs"))
    } else if matches!(status.code, 404 | 409) {
        format!("list the releases with {}", client.command("releases"))
    } else if wait::waits_for_offline_nodes(status) {
        format!("release {release} continues when a node reconnects; {check}")
    } else {
        continues
    };
    message.hint(next).into_error()
}

#[cfg(test)]
mod tests {
    use coracle_apps_types::{NodeCounts, Schedule};

    use super::*;

    fn app(app_type: AppType) -> Application {
        let mut app = Application { name: "a".to_owned(), ..Application::default() };
        app.status.type_ = Some(app_type);
        app
    }

    #[test]
    fn unverified_urls_are_not_reported_as_available() {
        let mut app = Application { urls: vec!["http://a/".to_owned()], ..app(AppType::Service) };
        assert_eq!(summary(&app), "a is available at http://a/");
        app.warnings.push("the server cannot reach the gateway".to_owned());
        assert_eq!(summary(&app), "a is deployed, but may not be reachable at http://a/");
    }

    #[test]
    fn reports_offline_nodes() {
        let mut app = app(AppType::Worker);
        app.status.nodes = Some(NodeCounts { updated: 1, offline: 2, ..NodeCounts::default() });
        let expected = "a is running as a worker\nup to date on 1 node; 2 offline nodes will be updated after reconnecting";
        assert_eq!(summary(&app), expected);
    }

    #[test]
    fn reports_when_a_job_runs() {
        let mut app = app(AppType::Job);
        app.options.schedules.push(Schedule::parse("0 3 * * *"));
        assert_eq!(summary(&app), r#"a is deployed as a job that runs at "0 3 * * *" (UTC)"#);
    }
}
