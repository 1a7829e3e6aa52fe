//! `coracle backup volume create|restore`. The archive goes through the API server's proxy to the volume's node, so this works
//! from anywhere, and for nodes that only dial out.

use std::io::{BufReader, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_client::{Api, ObjectKey, api_message, await_condition};
use coracle_dialer::http_client::{Body, Incoming};
use coracle_hint::WithHint as _;
use coracle_objects::pod::reason;
use coracle_objects::storage::SELECTED_NODE;
use coracle_objects::storage::local_path;
use coracle_util::durable;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

use super::connection::{Connection, file_body, status_of};
use super::target::Target;
use crate::cli::{VolumeArgs, VolumeCommand};
use crate::terminal;

/// How long to wait for a claim to be bound.
const BINDING_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an archive download may stall.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn run(command: VolumeCommand) -> Result<()> {
    let done = match &command {
        VolumeCommand::Create { volume, overwrite } => {
            super::overwrite::check(&volume.file, *overwrite)?;
            Claim::open(volume, false).await?.save(&volume.file, *overwrite).await
        }
        VolumeCommand::Restore { volume, node, overwrite } => {
            Claim::open(volume, true).await?.restore(&volume.file, node.as_deref(), *overwrite).await
        }
    };
    done.map_err(|error| error.downcast_ref().map(|error| anyhow!(api_message(error))).unwrap_or(error))
}

/// A PersistentVolumeClaim in a cluster.
struct Claim<'a> {
    client: kube::Client,
    connection: Connection,
    namespace: String,
    name: &'a str,
}

impl<'a> Claim<'a> {
    async fn open(arguments: &'a VolumeArgs, is_change: bool) -> Result<Self> {
        let target = Target::resolve(&arguments.cluster)?;
        let client =
            if is_change { target.announce("volume").await? } else { target.check("volume").await? };
        let connection = Connection::new(target.config().await?, "volume")?;
        let namespace = arguments.namespace.as_deref().unwrap_or(client.default_namespace()).to_owned();
        Ok(Self { client, connection, namespace, name: &arguments.claim })
    }

    /// Downloads the archive. `file` is created only once it is complete and verified.
    async fn save(&self, file: &Path, overwrite: bool) -> Result<()> {
        let (node, path) = self.volume().await?;
        if let Some(pod) = self.mounting_pod(false).await? {
            terminal::warning(format!(
                "the volume is in use by pod {pod}, so files other than SQLite databases may be inconsistent"
            ));
        }
        let directory = durable::parent(file);
        let mut partial = tempfile::NamedTempFile::new_in(directory)
            .with_context(|| format!("failed to create a file in {}", directory.display()))?;
        let mut body = self.send(Request::get(path).body(Body::default())?).await?.into_body();
        let interrupted = |error: anyhow::Error| {
            error.context("failed to download the archive").hint(format!("check the logs of node {node}"))
        };
        while let Some(frame) = tokio::time::timeout(STALL_TIMEOUT, body.frame())
            .await
            .map_err(|error| interrupted(error.into()))?
        {
            let frame = frame.map_err(|error| interrupted(error.into()))?;
            partial.write_all(&frame.into_data().unwrap_or_default())?;
        }
        let bytes = verify_gzip(partial.path()).map_err(interrupted)?;
        super::overwrite::persist(partial, file, overwrite)?;
        println!(
            "saved {}/{} from node {node}: wrote {bytes} bytes to {}",
            self.namespace,
            self.name,
            file.display()
        );
        Ok(())
    }

    async fn restore(&self, file: &Path, requested_node: Option<&str>, overwrite: bool) -> Result<()> {
        verify_gzip(file).with_context(|| format!("failed to verify .tar.gz archive {}", file.display()))?;
        // A pod that waits for a missing volume starts once the directory appears, with all of its contents.
        if let Some(pod) = self.mounting_pod(!overwrite).await? {
            bail!(
                anyhow!("the volume is in use by pod {pod}")
                    .hint("delete the pod, or scale its workload to zero")
            );
        }
        if let Some(node) = requested_node {
            self.bind(node).await?;
        }
        let (node, path) = self.volume().await?;
        ensure!(
            requested_node.is_none_or(|requested| requested == node),
            "the PersistentVolumeClaim is already bound to a volume on node {node}"
        );
        let path = format!("{path}?overwrite={overwrite}");
        self.send(Request::put(format!("{path}&dryRun=All")).body(Body::default())?).await?;
        let archive = tokio::fs::File::open(file)
            .await
            .with_context(|| format!("failed to open {}", file.display()))?;
        self.send(Request::put(path).body(file_body(archive))?).await?;
        println!("restored {}/{} on node {node}", self.namespace, self.name);
        Ok(())
    }

    fn claims(&self) -> Api<PersistentVolumeClaim> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Returns the volume's node and the API path of its archive.
    async fn volume(&self) -> Result<(String, String)> {
        let name = volume_name(&self.claims().get(self.name).await?);
        let name = name
            .context("the claim is not bound to a volume")
            .hint("to provision one when restoring, pass --node")?;
        let volume = Api::<PersistentVolume>::all(self.client.clone()).get(&name).await?;
        let node =
            local_path::node_of(&volume).with_context(|| format!("{name} is not a local-path volume"))?;
        Ok((node.to_owned(), format!("/api/v1/nodes/{node}/proxy/volumes/{name}")))
    }

    /// Sets the selected node of an unbound claim, as the scheduler would, and waits for the binding.
    async fn bind(&self, node: &str) -> Result<()> {
        if volume_name(&self.claims().get(self.name).await?).is_some() {
            return Ok(());
        }
        Api::<Node>::all(self.client.clone()).get(node).await?;
        let patch = Patch::Merge(json!({"metadata": {"annotations": {SELECTED_NODE: node}}}));
        self.claims().patch(self.name, &PatchParams::default(), &patch).await?;
        let is_bound = |claim: Option<&PersistentVolumeClaim>| claim.and_then(volume_name).is_some();
        let key = ObjectKey::new(&self.namespace, self.name);
        let bound =
            tokio::time::timeout(BINDING_TIMEOUT, await_condition(self.client.clone(), key, is_bound)).await;
        bound
            .context("timed out waiting for the claim to be bound")
            .hint(format!("run `kubectl describe pvc {}` for details", self.name))??;
        Ok(())
    }

    /// Returns a scheduled, non-terminal pod that mounts the claim. `skip_blocked` excludes pods that wait for a
    /// missing volume.
    async fn mounting_pod(&self, skip_blocked: bool) -> Result<Option<String>> {
        let live =
            ListParams::default().fields("spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed");
        let pods = Api::<Pod>::namespaced(self.client.clone(), &self.namespace).list(&live).await?;
        let mounts = |pod: &Pod| {
            let pod_name = pod.metadata.name.as_deref().unwrap_or_default();
            pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(|volume| {
                volume.persistent_volume_claim.as_ref().is_some_and(|claim| claim.claim_name == self.name)
                    || (volume.ephemeral.is_some() && format!("{pod_name}-{}", volume.name) == self.name)
            })
        };
        let found = pods.into_iter().filter(mounts).find(|pod| !(skip_blocked && is_blocked(pod)));
        Ok(found.and_then(|pod| pod.metadata.name))
    }

    async fn send(&self, request: Request<Body>) -> Result<Response<Incoming>> {
        self.connection.send(request).await.map_err(|error| {
            match status_of(&error).map(|status| status.code) {
                Some(409) => error.hint("use --overwrite to replace the contents of the volume"),
                _ => error,
            }
        })
    }
}

/// Whether a pod waits for a missing volume, and none of its containers is running.
fn is_blocked(pod: &Pod) -> bool {
    let Some(status) = &pod.status else { return false };
    let containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    let states: Vec<_> = containers.filter_map(|container| container.state.as_ref()).collect();
    let mut reasons = states.iter().filter_map(|state| state.waiting.as_ref()?.reason.as_deref());
    reasons.any(|reason| reason == reason::VOLUME_MISSING)
        && states.iter().all(|state| state.running.is_none())
}

fn volume_name(claim: &PersistentVolumeClaim) -> Option<String> {
    claim.spec.as_ref()?.volume_name.clone().filter(|name| !name.is_empty())
}

/// Verifies a file's gzip checksum and returns its size.
fn verify_gzip(file: &Path) -> Result<u64> {
    let mut unpacked = flate2::bufread::GzDecoder::new(BufReader::new(std::fs::File::open(file)?));
    std::io::copy(&mut unpacked, &mut std::io::sink())?;
    Ok(file.metadata()?.len())
}
