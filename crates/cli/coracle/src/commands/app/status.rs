//! `coracle app list|status|releases`.

use anyhow::{Context as _, Result};
use coracle_apps_api::{App, Release};
use coracle_http_client::full;
use http::{Method, Request};

use super::client::{AppClient, List, decode, escape};
use super::{change, output};
use crate::cli::AppOutput;
use crate::commands::connection::Connection;
use crate::terminal;

pub(super) async fn list(connection: &Connection, namespace: &str, format: AppOutput) -> Result<()> {
    let request =
        Request::get(format!("/coracle/v1/namespaces/{}/apps", escape(namespace))).body(full(""))?;
    let response = connection.send(request).await.context("failed to list applications")?;
    let apps: List<App> = decode(response.into_body()).await?;
    if apps.items.is_empty() && format == AppOutput::Text {
        terminal::note(format_args!("no applications in namespace {namespace}"));
        return Ok(());
    }
    let rows = apps.items.iter().map(|app| {
        let state = format!("{:?}", app.state);
        let url = app.url.clone().unwrap_or_default();
        vec![app.name.clone(), app.release.to_string(), state, serving(app), ready(app), url]
    });
    output::print(
        format,
        &apps,
        &output::table(&["NAME", "RELEASE", "STATE", "SERVING", "READY", "URL"], rows),
    )
}

pub(super) async fn show(client: &AppClient, format: AppOutput) -> Result<()> {
    let app = client.app().await?;
    app.warnings.iter().for_each(terminal::warning);
    let settings: Vec<_> = change::settings(&app.options).iter().map(ToString::to_string).collect();
    let last_backup = app.last_backup.map_or_else(
        || "never".to_owned(),
        |time| {
            let age = jiff::Timestamp::now().duration_since(time).max(jiff::SignedDuration::ZERO);
            format!("{time:.0} ({} ago)", indicatif::HumanDuration(age.unsigned_abs()))
        },
    );
    let fields = [
        ("Name:", vec![app.name.clone()]),
        ("Namespace:", vec![app.namespace.clone()]),
        ("Latest release:", vec![format!("{} ({:?})", app.release, app.state)]),
        ("Message:", app.message.iter().flat_map(|text| text.lines()).map(str::to_owned).collect()),
        ("Serving release:", vec![serving(&app)]),
        ("Ready pods:", vec![ready(&app)]),
        ("URLs:", app.urls.clone()),
        ("Image:", vec![app.image.clone()]),
        ("Settings:", settings),
        ("Secrets:", app.secret_names.clone()),
        ("Volume:", app.volume_claim.iter().cloned().collect()),
        ("Last backup:", app.volume_claim.is_some().then_some(last_backup).into_iter().collect()),
    ];
    let rows = fields.into_iter().flat_map(|(label, values)| {
        let labels = std::iter::once(label).chain(std::iter::repeat(""));
        labels.zip(values).map(|(label, value)| vec![label.to_owned(), value])
    });
    output::print(format, &app, &output::table(&[], rows))
}

pub(super) async fn releases(client: &AppClient, format: AppOutput) -> Result<()> {
    let releases: List<Release> = client.call(Method::GET, "/releases").await?;
    let rows = releases.items.iter().map(|release| {
        let message = release.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
        vec![
            release.number.to_string(),
            format!("{:?}", release.state),
            output::time(release.created_at),
            release.author.clone(),
            format!("{:.12}", release.image.rsplit(':').next().unwrap_or_default()),
            format!("{}{message}", release.description),
        ]
    });
    let header = ["RELEASE", "STATE", "CREATED", "AUTHOR", "IMAGE", "DESCRIPTION"];
    output::print(format, &releases, &output::table(&header, rows))
}

fn serving(app: &App) -> String {
    app.serving_release.map_or_else(|| "none".to_owned(), |number| number.to_string())
}

fn ready(app: &App) -> String {
    format!("{}/{}", app.ready_replicas, app.replicas)
}
