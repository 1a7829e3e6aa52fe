//! Waits for a release. The cluster rolls it out whether or not the client waits, so a failed wait can be repeated.

use std::time::Duration;

use anyhow::{Result, anyhow};
use coracle_apps_api::{App, reason};
use coracle_hint::{Message, WithHint as _};
use http::Method;
use tokio::time::Instant;

use super::client::AppClient;
use super::{logs, output};
use crate::cli::AppOutput;
use crate::commands::connection::status_of;
use crate::terminal;

/// How long the first requests wait, between which progress is printed.
const FIRST_WAITS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3)];
/// How long later requests wait. This is long enough for the server to give up on a rollout that is stuck.
const WAIT: Duration = Duration::from_secs(15);
/// How long a server may take to respond, in addition to any requested wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a request is repeated because the server is unavailable.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Waits until the release in `accepted`, the response to a change, is serving. Then prints the application.
pub(in crate::commands) async fn finish(
    client: &AppClient,
    accepted: &App,
    timeout: Duration,
    format: AppOutput,
) -> Result<()> {
    let release = accepted.release;
    accepted.warnings.iter().for_each(terminal::warning);
    let spinner = terminal::spinner(format!("Rolling out release {release} of {}", accepted.name));
    let served =
        until_serving(release, timeout, async |query: String| client.call(Method::GET, &query).await).await;
    drop(spinner);
    let app = match served {
        Ok(app) => app,
        Err(error) => return Err(explain(client, release, error).await),
    };
    app.warnings.iter().filter(|warning| !accepted.warnings.contains(warning)).for_each(terminal::warning);
    terminal::note(format_args!("release {release} is serving"));
    output::print(format, &app, &summary(&app))
}

/// Describes the response to a wait. Its only possible warning is that the server could not check the URLs.
fn summary(app: &App) -> String {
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

/// `get` requests the application with a query string.
async fn until_serving(
    release: u64,
    timeout: Duration,
    mut get: impl AsyncFnMut(String) -> Result<App>,
) -> Result<App> {
    let started_at = Instant::now();
    let mut waits = FIRST_WAITS.into_iter();
    let mut reported = String::new();
    loop {
        let wait = waits.next().unwrap_or(WAIT).min(timeout.saturating_sub(started_at.elapsed()));
        let query = format!("?wait=true&release={release}&timeout={}ms", wait.as_millis() + 1);
        let error = match tokio::time::timeout(wait + RESPONSE_TIMEOUT, get(query)).await {
            Ok(Ok(app)) => return Ok(app),
            Ok(Err(error)) => error,
            Err(_) => anyhow!("no response from the API server"),
        };
        let (progress, pause) = match status_of(&error) {
            Some(status) if status.reason == reason::ROLLOUT_TIMEOUT => {
                (status.message.trim_start_matches("timed out ").to_owned(), Duration::ZERO)
            }
            Some(status) if status.code < 500 && status.code != 429 => return Err(error),
            _ => (format!("{}; retrying", terminal::describe(&error).0), RETRY_PAUSE),
        };
        if started_at.elapsed() >= timeout {
            return Err(error);
        }
        if progress != reported {
            terminal::note(&progress);
            reported = progress;
        }
        tokio::time::sleep(pause).await;
    }
}

/// Adds what is serving and what to do next. Prints the last log lines of a failed release.
async fn explain(client: &AppClient, release: u64, error: anyhow::Error) -> anyhow::Error {
    let continues = format!("the rollout continues; check it with {}", client.command("status"));
    let Some(status) = status_of(&error) else { return error.hint(continues) };
    let mut message = Message::parse(&status.message);
    // The details are optional: a failure to read them must not hide the failure of the release.
    let app = tokio::time::timeout(RESPONSE_TIMEOUT, client.app()).await.ok().and_then(Result::ok);
    message.hints.extend(app.as_ref().map(|app| match app.serving_release {
        Some(serving) if serving < release => format!("release {serving} is still serving"),
        Some(serving) => format!("release {serving} is serving"),
        None => "no release is serving".to_owned(),
    }));
    let next = if status.reason == reason::ROLLOUT_FAILED {
        let is_down = app.is_some_and(|app| app.serving_release.is_none());
        let print = logs::print_failed(client, release, is_down);
        let _ = tokio::time::timeout(RESPONSE_TIMEOUT, print).await;
        format!("read the logs with {}", client.command("logs"))
    } else if matches!(status.code, 404 | 409) {
        format!("list the releases with {}", client.command("releases"))
    } else {
        continues
    };
    message.hint(next).into_error()
}

#[cfg(test)]
mod tests {
    use coracle_api::status::Status;

    use super::*;

    #[test]
    fn unverified_urls_are_not_reported_as_available() {
        let mut app = App { name: "a".to_owned(), urls: vec!["http://a/".to_owned()], ..App::default() };
        assert_eq!(summary(&app), "a is available at http://a/");
        app.warnings.push("the server cannot reach the gateway".to_owned());
        assert_eq!(summary(&app), "a is deployed, but may not be reachable at http://a/");
    }

    #[tokio::test(start_paused = true)]
    async fn waits_across_a_server_restart_until_the_timeout() {
        let status = |code, reason| anyhow::Error::new(Status::failure(code, reason, reason));
        let mut errors = [
            status(504, reason::ROLLOUT_TIMEOUT),
            status(503, "ServiceUnavailable"),
            anyhow!("connection refused"),
            status(422, reason::ROLLOUT_FAILED),
        ]
        .into_iter();
        let failed = until_serving(1, WAIT, async |_| Err(errors.next().unwrap())).await;
        assert_eq!(failed.unwrap_err().to_string(), reason::ROLLOUT_FAILED);

        let unanswered = until_serving(1, WAIT, async |_| std::future::pending().await).await;
        assert_eq!(unanswered.unwrap_err().to_string(), "no response from the API server");
    }
}
