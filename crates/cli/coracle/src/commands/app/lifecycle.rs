//! `coracle app restart|stop|start`. None of them creates a release.

use anyhow::{Context as _, Result};
use coracle_apps_api::Application;
use http::Method;

use super::client::AppClient;
use super::{output, rollout};
use crate::cli::{AppOutput, WaitArgs};
use crate::terminal;

/// `action` is `restart` or `start`.
pub(super) async fn start(client: &AppClient, action: &str, wait: WaitArgs, format: AppOutput) -> Result<()> {
    let context = || format!("failed to {action} {}", client.id.name());
    let accepted: Application =
        client.call(Method::POST, &format!("/{action}")).await.with_context(context)?;
    rollout::finish(client, &accepted, wait.timeout, format).await.with_context(context)
}

pub(super) async fn stop(client: &AppClient, wait: WaitArgs, format: AppOutput) -> Result<()> {
    let context = || format!("failed to stop {}", client.id.name());
    let mut app: Application = client.call(Method::POST, "/stop").await.with_context(context)?;
    // A later release may be pending or failed, which is not an error here.
    if let Some(release) = app.serving_release {
        app = rollout::until_serving(client, release, wait.timeout).await.with_context(context)?;
    }
    app.warnings.iter().for_each(terminal::warning);
    output::print(format, &app, &format!("{} is stopped", app.name))
}
