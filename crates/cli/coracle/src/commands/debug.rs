//! `coracle debug dump`: saves a cluster's state, for example after a failed CI job. It uses only the API,
//! with the user's permissions. Read failures go to `errors.txt` and do not abort the dump, since the cluster
//! is likely to be broken.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_api::meta::{self, text};
use coracle_hint::WithHint as _;
use coracle_util::datadir::create_private_dir;
use kube::api::ListParams;
use kube::core::Request;
use serde_json::Value;

use super::target::Target;
use crate::cli::DebugCommand;
use crate::terminal;

/// Page size of list requests.
const PAGE_SIZE: u32 = 500;
/// Limits on the tail saved from each log.
const LOG_LINES_MAX: usize = 10_000;
const LOG_BYTES_MAX: usize = 8 << 20;
/// Per-request timeout, since a node or an aggregated API server may hang.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Endpoints that are saved verbatim, and their file names.
const RAW_ENDPOINTS: [(&str, &str); 3] =
    [("/version", "version.json"), ("/readyz?verbose", "readyz.txt"), ("/metrics", "metrics.txt")];

pub(super) async fn run(command: DebugCommand) -> Result<()> {
    match command {
        DebugCommand::Dump { cluster, output } => {
            dump(Target::resolve(&cluster)?.check("debug").await?, output.clone()).await?;
            println!("{}", output.display());
            Ok(())
        }
        DebugCommand::Profile(arguments) => super::profile::run(arguments).await,
    }
}

/// Writes the dump to `output`, which must be new or empty.
pub(super) async fn dump(client: kube::Client, output: PathBuf) -> Result<()> {
    let is_new = fs::read_dir(&output).map_or(true, |mut entries| entries.next().is_none());
    ensure!(
        is_new,
        anyhow!("output directory {} is not empty", output.display())
            .hint("choose another directory with --output")
    );
    let mut dump = Dump { client, dir: output, events: Vec::new(), logs: Vec::new(), errors: String::new() };
    let groups = dump.get_json("/apis").await.context("failed to query the API server")?;
    create_private_dir(&dump.dir)?;
    let preferred = items(&groups["groups"]).map(|group| text(&group["preferredVersion"], "groupVersion"));
    for root in ["/api/v1".to_owned()].into_iter().chain(preferred.map(|version| format!("/apis/{version}")))
    {
        let outcome = dump.write_group(&root).await;
        dump.record_error(&root, outcome);
    }
    let pages = RAW_ENDPOINTS.map(|(path, file)| (path.to_owned(), PathBuf::from(file)));
    for (path, file) in pages.into_iter().chain(std::mem::take(&mut dump.logs)) {
        let outcome = async { dump.write(&file, &dump.get(&path).await?) }.await;
        dump.record_error(&path, outcome);
    }
    dump.events.sort();
    dump.write("events.txt".as_ref(), &dump.events.concat())?;
    if !dump.errors.is_empty() {
        dump.write("errors.txt".as_ref(), &dump.errors)?;
        terminal::warning(format!(
            "{} requests failed; see errors.txt for details",
            dump.errors.lines().count()
        ));
    }
    Ok(())
}

struct Dump {
    client: kube::Client,
    dir: PathBuf,
    /// One line per Event, starting with its timestamp.
    events: Vec<String>,
    /// The API path and output file of each log.
    logs: Vec<(String, PathBuf)>,
    errors: String,
}

impl Dump {
    async fn write_group(&mut self, root: &str) -> Result<()> {
        let discovery = self.get_json(root).await?;
        let group = text(&discovery, "groupVersion").rsplit_once('/').map_or("core", |(group, _)| group);
        for resource in items(&discovery["resources"]) {
            let plural = text(resource, "name");
            // Runs have their input and output. Events are served by two API groups.
            let is_skipped = matches!(
                (group, plural),
                ("core", "secrets") | ("apps.coracle.dev", "runs") | ("events.k8s.io", _)
            );
            if !is_skipped && items(&resource["verbs"]).any(|verb| verb == "list") {
                let path = format!("{root}/{plural}");
                let file = safe_path(&["objects", group, plural], "yaml");
                let outcome =
                    self.write_resource(&path, text(&discovery, "groupVersion"), resource, &file).await;
                self.record_error(&path, outcome);
            }
        }
        Ok(())
    }

    /// Writes all objects of a resource to `file`, which is not created if there are none.
    async fn write_resource(
        &mut self,
        path: &str,
        version: &str,
        resource: &Value,
        file: &Path,
    ) -> Result<()> {
        let mut params = ListParams::default().limit(PAGE_SIZE);
        let mut written = None;
        loop {
            let mut page = self.get_json(&Request::new(path).list(&params)?.uri().to_string()).await?;
            for object in
                page["items"].as_array_mut().into_iter().flatten().filter(|object| object.is_object())
            {
                object["apiVersion"] = version.into();
                object["kind"] = resource["kind"].clone();
                object["metadata"].as_object_mut().map(|metadata| metadata.remove("managedFields"));
                match path {
                    "/api/v1/pods" => self.logs.extend(log_paths(object)),
                    "/api/v1/events" => self.events.push(event_line(object)),
                    _ => {}
                }
                let out = match &mut written {
                    Some(out) => out,
                    None => written.insert(self.create(file)?),
                };
                out.write_all(format!("---\n{}", coracle_json::yaml::to_string(object)?).as_bytes())?;
            }
            match text(&page["metadata"], "continue") {
                "" => return Ok(()),
                token => params.continue_token = Some(token.to_owned()),
            }
        }
    }

    async fn get(&self, path: &str) -> Result<String> {
        let request = http::Request::get(path).body(kube::client::Body::empty())?;
        let exchange = async {
            let (head, body) = self.client.send(request).await?.into_parts();
            // Logs need not be valid UTF-8.
            let body = String::from_utf8_lossy(&body.collect_bytes().await?).into_owned();
            ensure!(head.status.is_success(), "{}: {}", head.status, body.replace('\n', " "));
            Ok(body)
        };
        tokio::time::timeout(REQUEST_TIMEOUT, exchange).await.context("request timed out")?
    }

    async fn get_json(&self, path: &str) -> Result<Value> {
        let value: Value = serde_json::from_str(&self.get(path).await?)?;
        ensure!(value.is_object(), "invalid response: expected a JSON object");
        Ok(value)
    }

    fn write(&self, file: &Path, text: &str) -> Result<()> {
        self.create(file)?
            .write_all(text.as_bytes())
            .with_context(|| format!("failed to write {}", file.display()))
    }

    fn create(&self, file: &Path) -> Result<File> {
        let path = self.dir.join(file);
        // Whatever is there already may be a link, or held open by another user.
        let _ = fs::remove_file(&path);
        let created = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| File::create_new(&path));
        created.with_context(|| format!("failed to create {}", path.display()))
    }

    fn record_error(&mut self, path: &str, outcome: Result<()>) {
        if let Err(error) = outcome {
            // Writing to a string cannot fail.
            let _ = writeln!(self.errors, "{path}: {error:#}");
        }
    }
}

/// Returns the API path and output file of the current and previous log of each container that has run.
fn log_paths(pod: &Value) -> Vec<(String, PathBuf)> {
    let namespace = text(&pod["metadata"], "namespace");
    let name = meta::name(pod);
    let lists = ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"];
    let mut logs = Vec::new();
    for status in lists.iter().flat_map(|list| items(&pod["status"][list])) {
        let container = text(status, "name");
        let runs = [
            (status["state"]["waiting"].is_null(), false, "log"),
            (status["lastState"]["terminated"].is_object(), true, "previous.log"),
        ];
        for (_, previous, extension) in runs.into_iter().filter(|(has_run, ..)| *has_run) {
            let bounds = format!("tailLines={LOG_LINES_MAX}&limitBytes={LOG_BYTES_MAX}");
            let query = format!("container={container}&previous={previous}&timestamps=true&{bounds}");
            let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/log?{query}");
            logs.push((path, safe_path(&["logs", namespace, name, container], extension)));
        }
    }
    logs
}

fn event_line(event: &Value) -> String {
    let times = [&event["lastTimestamp"], &event["eventTime"], &event["metadata"]["creationTimestamp"]];
    let time = times.into_iter().find_map(Value::as_str).unwrap_or_default();
    let [kind, namespace, name] =
        ["kind", "namespace", "name"].map(|key| text(&event["involvedObject"], key));
    let [type_, reason, message] = ["type", "reason", "message"].map(|key| text(event, key));
    format!("{time} {type_} {reason} {kind} {namespace}/{name}: {}\n", message.replace('\n', " "))
}

/// Builds a path from server-supplied names, sanitized so that it stays inside the dump.
fn safe_path(names: &[&str], extension: &str) -> PathBuf {
    let safe =
        |name: &&str| format!("{}{}", if name.starts_with('.') { "_" } else { "" }, name.replace('/', "_"));
    names.iter().map(safe).collect::<PathBuf>().with_added_extension(extension)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prevents_path_traversal_in_dump() {
        assert_eq!(safe_path(&["logs", "..", "/etc", "a.b"], "log"), Path::new("logs/_../_etc/a.b.log"));
    }
}
