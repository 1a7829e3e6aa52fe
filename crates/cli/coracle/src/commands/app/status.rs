//! `coracle app list|status|releases`.

use anyhow::{Context as _, Result};
use coracle_apps_api::{Application, ReleaseSummary, Traffic};
use coracle_apps_types::{
    AppStatus, ConditionStatus, Crash, HostStatus, MessagingStatus, NodeCounts, RestoreStatus, RunSummary,
    ScheduleStatus, settings,
};
use coracle_hint::Message;
use http::Method;
use jiff::{SignedDuration, Timestamp};
use serde::Serialize;

use super::client::{AppClient, List, list_apps};
use super::{output, traffic};
use crate::cli::AppOutput;
use crate::commands::connection::Connection;
use crate::terminal;

/// The JSON output of `coracle app status`.
#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    app: &'a Application,
    /// `None` if it could not be read.
    traffic: Option<&'a Traffic>,
}

pub(super) async fn list(connection: &Connection, namespace: &str, format: AppOutput) -> Result<()> {
    let items = list_apps(connection, namespace).await.context("failed to list applications")?;
    let apps: List<Application> = List { items, next: None };
    if apps.items.is_empty() && format == AppOutput::Text {
        terminal::note(format_args!("no applications in namespace {namespace}"));
        return Ok(());
    }
    let rows = apps.items.iter().map(|app| {
        let state = format!("{:?}", app.state);
        let url = app.url.clone().unwrap_or_default();
        vec![app.name.clone(), app.release.to_string(), state, serving(app), ready(app), app_type(app), url]
    });
    output::print(
        format,
        &apps,
        &output::table(&["NAME", "RELEASE", "STATE", "SERVING", "READY", "TYPE", "URL"], rows),
    )
}

pub(super) async fn previews(client: &AppClient, format: AppOutput) -> Result<()> {
    let previews = client.list::<Application>("/previews").await.context("failed to list previews")?;
    let rows = previews.items.iter().map(|app| {
        let url = app.url.clone().unwrap_or_default();
        vec![app.name.clone(), format!("{:?}", app.state), output::time(app.options.expires_at), url]
    });
    output::print(format, &previews, &output::table(&["NAME", "STATE", "EXPIRES", "URL"], rows))
}

pub(super) async fn show(client: &AppClient, format: AppOutput) -> Result<()> {
    let app = client.app().await?;
    app.warnings.iter().for_each(terminal::warning);

    let traffic = client.call::<Traffic>(Method::GET, "/traffic").await.context("failed to read the traffic");
    let traffic = traffic.inspect_err(|error| terminal::warning(format!("{error:#}"))).ok();

    let text = describe(&app, traffic.as_ref().unwrap_or(&Traffic::default()));
    output::print(format, &Report { app: &app, traffic: traffic.as_ref() }, &text)
}

/// Fields without a value are omitted.
fn describe(app: &Application, traffic: &Traffic) -> String {
    let status = &app.status;
    let message = Message::parse(app.message.as_deref().unwrap_or_default()).lines();
    let settings = settings::list(&app.options);
    let settings = settings.iter().map(|(setting, text)| format!("{} {text}", setting.flag()));
    let fields = [
        ("Name:", vec![app.name.clone()]),
        ("Namespace:", vec![app.namespace.clone()]),
        ("Expires:", app.options.expires_at.into_iter().map(|time| output::time(Some(time))).collect()),
        ("Type:", vec![app_type(app)]),
        ("Latest release:", vec![format!("{} ({:?})", app.release, app.state)]),
        ("Message:", lines(&message)),
        ("Serving release:", vec![serving(app)]),
        ("Ready pods:", vec![ready(app)]),
        ("Nodes:", status.nodes.into_iter().map(node_counts).collect()),
        ("Restarts:", vec![status.restarts.to_string()]),
        ("Last crash:", status.last_crash.iter().flat_map(crash).collect()),
        ("Messaging:", status.messaging.iter().flat_map(messaging).collect()),
        ("URLs:", app.urls.clone()),
        ("Hosts:", status.hosts.iter().map(host).collect()),
        ("Schedules:", status.schedules.iter().map(schedule).collect()),
        ("Last run:", status.last_run.iter().map(run).collect()),
        ("Image:", lines(&app.image)),
        ("Settings:", settings.collect()),
        ("Secrets:", status.secret_names.clone()),
        ("Volume:", status.volume_claim.iter().cloned().collect()),
        ("Last backup:", last_backup(status).into_iter().collect()),
        ("Restore:", status.restore.iter().flat_map(restore).collect()),
    ];
    let rows = fields.into_iter().chain(traffic::fields(traffic)).flat_map(|(label, values)| {
        let labels = std::iter::once(label).chain(std::iter::repeat(""));
        labels.zip(values).map(|(label, value)| vec![label.to_owned(), value])
    });
    output::table(&[], rows)
}

pub(super) async fn releases(client: &AppClient, format: AppOutput) -> Result<()> {
    let releases: List<ReleaseSummary> = client.list("/releases").await?;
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

fn serving(app: &Application) -> String {
    app.serving_release.map_or_else(|| "none".to_owned(), |number| number.to_string())
}

fn ready(app: &Application) -> String {
    format!("{}/{}", app.status.ready_replicas, app.status.desired_replicas)
}

fn app_type(app: &Application) -> String {
    app.status.type_.map_or_else(|| "-".to_owned(), |app_type| format!("{app_type:?}"))
}

fn node_counts(nodes: NodeCounts) -> String {
    let NodeCounts { updated, pending, failed, offline, deferred } = nodes;
    let deferred = if deferred > 0 { format!(", {deferred} deferred") } else { String::new() };
    format!("{updated} updated, {pending} pending, {failed} failed, {offline} offline{deferred}")
}

fn crash(crash: &Crash) -> Vec<String> {
    let release = crash.release.map(|number| format!(" of release {number}")).unwrap_or_default();
    let reason = if crash.reason.is_empty() { String::new() } else { format!(" ({})", crash.reason) };
    let exit = format!("pod {}{release} exited with code {}{reason}", crash.pod, crash.exit_code);
    [time_and_age(crash.time), exit].into_iter().chain(lines(&crash.message)).collect()
}

fn messaging(status: &MessagingStatus) -> Vec<String> {
    let reports = status.pods.iter();
    let mut lines: Vec<_> = reports
        .map(|report| format!("pod {} on node {}: {}", report.pod, report.node, report.message))
        .collect();
    let others = usize::try_from(status.degraded_pods).unwrap_or(0).saturating_sub(lines.len());
    if others > 0 {
        lines.push(format!("and {others} more"));
    }
    lines
}

fn host(host: &HostStatus) -> String {
    let problems = host.conditions.iter().filter(|condition| condition.status != ConditionStatus::True);
    let problems: Vec<_> =
        problems.map(|problem| format!("{}: {}", problem.reason, problem.message)).collect();
    match problems.is_empty() {
        true => format!("{} (Ready)", host.name),
        false => format!("{} ({})", host.name, problems.join("; ")),
    }
}

fn schedule(status: &ScheduleStatus) -> String {
    let result = status.last_run.as_ref().map_or_else(|| "has not run yet".to_owned(), run);
    format!("{}: {result}", status.schedule)
}

fn run(run: &RunSummary) -> String {
    let started = run.started_at.map(|time| format!(", started {}", time_and_age(time))).unwrap_or_default();
    let cause = run.message.as_deref().and_then(|message| message.lines().next());
    let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
    format!("{:?}{started}{cause}", run.result)
}

fn last_backup(status: &AppStatus) -> Option<String> {
    status.volume_claim.as_ref()?;
    Some(status.last_backup.map_or_else(|| "never".to_owned(), time_and_age))
}

fn restore(restore: &RestoreStatus) -> Vec<String> {
    let mut lines =
        vec![format!("{:?} (PersistentVolume {} on node {})", restore.phase, restore.volume, restore.node)];
    let previous = restore.previous_volume.as_ref();
    lines.extend(previous.map(|volume| format!("the previous data is in PersistentVolume {volume}")));
    lines
}

fn time_and_age(time: Timestamp) -> String {
    let age = Timestamp::now().duration_since(time).max(SignedDuration::ZERO);
    format!("{time:.0} ({} ago)", indicatif::HumanDuration(age.unsigned_abs()))
}

fn lines(text: &str) -> Vec<String> {
    text.lines().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn shows_nodes_crashes_hosts_schedules_and_restores() {
        let time = "2026-01-01T00:00:00Z";
        let conflict = json!({
            "type": "Routed", "status": "False", "reason": "HostConflict", "message": "taken",
            "observedGeneration": 1, "lastTransitionTime": time,
        });
        let status = json!({
            "type": "Service",
            "nodes": {"updated": 7, "failed": 1, "offline": 2},
            "restarts": 3,
            "messaging": {"degradedPods": 3, "pods": [{"pod": "a-1", "node": "n", "message": "delayed"}]},
            "lastCrash": {"pod": "a-1", "release": 2, "time": time, "exitCode": 137, "reason": "OOMKilled"},
            "hosts": [{"name": "a.test"}, {"name": "b.test", "conditions": [conflict]}],
            "schedules": [
                {"cron": "@daily", "path": "/a"},
                {"cron": "@hourly", "path": "/b", "lastRun": {"result": "Failed", "message": "404"}},
            ],
            "restore": {"phase": "Switching", "volume": "pv-2", "node": "n"},
        });
        let app = serde_json::from_value(json!({"status": status})).unwrap();
        let text = describe(&app, &Traffic::default());
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for expected in [
            "Type: Service",
            "Nodes: 7 updated, 0 pending, 1 failed, 2 offline Restarts: 3 Last crash: 2026-01-01T00:00:00Z",
            "pod a-1 of release 2 exited with code 137 (OOMKilled)",
            "Messaging: pod a-1 on node n: delayed and 2 more",
            "Hosts: a.test (Ready) b.test (HostConflict: taken)",
            "Schedules: @daily /a: has not run yet @hourly /b: Failed: 404",
            "Restore: Switching (PersistentVolume pv-2 on node n)",
        ] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
    }
}
