//! Loads the images and applies the manifests that `coracle cluster` is given.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use coracle_named_clusters::launch::Ready;
use tokio::process::Command;

use super::job::Job;
use crate::cli::StartArgs;
use crate::commands::image;
use crate::terminal;

/// Prints the namespace, the kind and name, and the update strategy of each workload.
const WORKLOADS: &str = r#"-o=jsonpath={range .items[*]}{.metadata.namespace} {.kind}/{.metadata.name} {.spec.updateStrategy.type}{"\n"}{end}"#;

/// Prints the name of each pod, and why its containers are waiting.
const WAITING: &str = r#"-o=jsonpath={range .items[*]}{.metadata.name}{"\t"}{..waiting.reason}{"\t"}{..waiting.message}{"\n"}{end}"#;
/// Maximum pods that an error describes.
const PODS_MAX: usize = 5;

pub(super) async fn run(start: &StartArgs, ready: &Ready, job: Option<&Job>) -> Result<()> {
    // Images come first, to avoid image pull backoff.
    for image in &start.images {
        let (file, name) = image.rsplit_once('=').map_or((&**image, None), |(file, name)| (file, Some(name)));
        for name in image::load_into(&ready.data_dir, Path::new(file), name.map(str::to_owned)).await? {
            terminal::note(format!("loaded image {name}"));
        }
    }
    if start.manifests.is_empty() {
        return Ok(());
    }
    let kubectl = Kubectl { ready, job };
    let timeout = format!("--timeout={}s", start.timeout);
    for manifest in &start.manifests {
        let flags = ["apply", "--server-side", "-o=name", "-f"].map(OsStr::new);
        let applied = kubectl.run(&[&flags[..], &[manifest.as_os_str()]].concat()).await?;
        // Later manifests may use these CRDs.
        let definitions: Vec<_> =
            applied.lines().filter(|line| line.starts_with("customresourcedefinition.")).collect();
        if !definitions.is_empty() {
            kubectl
                .run(&[&["wait", "--for=condition=Established", &timeout], &definitions[..]].concat())
                .await?;
        }
    }
    for line in kubectl.run(&["get", "deployments,statefulsets,daemonsets", "-A", WORKLOADS]).await?.lines() {
        // Workloads with the OnDelete strategy have no rollout to wait for.
        if let [namespace, workload] | [namespace, workload, "RollingUpdate"] =
            line.split_whitespace().collect::<Vec<_>>()[..]
        {
            terminal::note(format!("waiting for {workload} in namespace {namespace}"));
            if let Err(error) = kubectl.run(&["rollout", "status", "-n", namespace, workload, &timeout]).await
            {
                report_waiting_pods(&kubectl, namespace).await;
                return Err(error);
            }
        }
    }
    Ok(())
}

async fn report_waiting_pods(kubectl: &Kubectl<'_>, namespace: &str) {
    // kubectl prints its own error.
    let Ok(pods) = kubectl.run(&["get", "pods", "-n", namespace, "--request-timeout=10s", WAITING]).await
    else {
        return;
    };
    let waiting = pods.lines().filter_map(|line| line.trim_end().split_once('\t'));
    for (pod, cause) in waiting.take(PODS_MAX) {
        terminal::warning(format!("pod {pod} is waiting: {}", cause.replace('\t', ": ")));
    }
}

struct Kubectl<'a> {
    ready: &'a Ready,
    job: Option<&'a Job>,
}

impl Kubectl<'_> {
    /// Returns kubectl's standard output.
    async fn run(&self, arguments: &[impl AsRef<OsStr>]) -> Result<String> {
        let mut command =
            self.job.map_or_else(|| Command::new("kubectl"), |job| job.command("kubectl".as_ref()));
        command.args(arguments).env("KUBECONFIG", &self.ready.kubeconfig).stdout(Stdio::piped());
        let child = command.spawn().context("failed to run kubectl, which --manifest requires")?;
        let output = child.wait_with_output().await?;
        let line: Vec<_> = arguments.iter().map(|argument| argument.as_ref().to_string_lossy()).collect();
        ensure!(output.status.success(), "failed to run kubectl {}: {}", line.join(" "), output.status);
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}
