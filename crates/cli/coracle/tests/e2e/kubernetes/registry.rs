//! Image pulls from a password-protected `docker-registry` and from the built-in registry.

mod deltas;
mod docker;
mod namespaces;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_bootstrap::kubeconfig::CurrentContext;
use coracle_bootstrap::registry::registry_of;
use coracle_images::{
    ClusterRegistry, Credentials, Digest, Progress, PullError, Puller, RegistryError, Store,
};
use coracle_testkit::eventually;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::Api;
use kube::api::{ListParams, LogParams};
use serde_json::{Value, json};

use crate::harness::Cluster;
use docker::{DockerRegistry, USER};

const CLI: &[u8] = include_bytes!(concat!(env!("CORACLE_ROOT"), "wasm-samples/prebuilt/cli.wasm"));
const HELLO: &[u8] = include_bytes!(concat!(env!("CORACLE_ROOT"), "wasm-samples/prebuilt/hello.wasm"));

pub(crate) const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
pub(crate) const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";

/// Builds an image archive for `coracle image load`, as any build tool might.
pub(crate) struct Archive {
    blobs: BTreeMap<String, Vec<u8>>,
    manifests: Vec<Value>,
}

impl Archive {
    pub(crate) fn new() -> Self {
        Self { blobs: BTreeMap::new(), manifests: Vec::new() }
    }

    fn blob(&mut self, media_type: &str, bytes: &[u8]) -> Value {
        let digest = Digest::of(bytes);
        self.blobs.insert(digest.to_hex(), bytes.to_vec());
        json!({"mediaType": media_type, "digest": digest, "size": bytes.len()})
    }

    pub(crate) fn image(&mut self, name: &str, config: (&str, &Value), layers: &[(&str, Vec<u8>)]) {
        let config = self.blob(config.0, config.1.to_string().as_bytes());
        let layers: Vec<Value> = layers.iter().map(|(kind, bytes)| self.blob(kind, bytes)).collect();
        let manifest = json!({"schemaVersion": 2, "config": config, "layers": layers});
        let kind = "application/vnd.oci.image.manifest.v1+json";
        let mut entry = self.blob(kind, manifest.to_string().as_bytes());
        entry["annotations"] = json!({"io.containerd.image.name": name});
        self.manifests.push(entry);
    }

    pub(crate) fn write(&self, path: &Path) -> Result<()> {
        let index = json!({"schemaVersion": 2, "manifests": self.manifests}).to_string();
        let blobs = self.blobs.iter().map(|(hex, bytes)| (format!("blobs/sha256/{hex}"), bytes.as_slice()));
        let files: Vec<(String, &[u8])> =
            blobs.chain([("index.json".to_owned(), index.as_bytes())]).collect();
        Ok(std::fs::write(path, tar(&files)?)?)
    }
}

pub(crate) fn tar(files: &[(String, &[u8])]) -> Result<Vec<u8>> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        tar.append_data(&mut header, name, *content)?;
    }
    Ok(tar.into_inner()?)
}

fn pod(name: &str, image: &str, more: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  restartPolicy: Never
  {more}
  containers: [{{name: c, image: '{image}', args: ['echo:from-{name}']}}]
"
    )
}

/// Creates a pull secret with the given registry credentials.
async fn create_pull_secret(
    cluster: &Cluster,
    name: &str,
    registry: &DockerRegistry,
    auth: Value,
) -> Result<()> {
    let login = json!({"auths": {&registry.host: auth}}).to_string();
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name},
        "type": "kubernetes.io/dockerconfigjson", "stringData": {".dockerconfigjson": login},
    });
    cluster.apply(&secret.to_string()).await
}

/// Returns a puller for one server's registry.
fn puller_of(server: &ClusterRegistry) -> Result<Puller> {
    let puller = Puller::from(Store::open(None)?);
    let servers = coracle_client::ApiServers::new(&[&server.url])?;
    puller.set_cluster_registry(servers.dialer(), server.tls.clone(), move || servers.urls());
    Ok(puller)
}

/// Returns the error of an operation that is expected to fail.
fn expect_error<T, E>(outcome: std::result::Result<T, E>) -> Result<E> {
    outcome.err().context("expected a rejection")
}

async fn wait_for_log(cluster: &Cluster, pod: &str, text: &str) -> Result<()> {
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually(&format!("{pod} to log {text}"), || async {
        let log = pods.logs(pod, &LogParams::default()).await?;
        ensure!(log.contains(text), "{log}");
        Ok(())
    })
    .await
}

/// Waits for an event about a pod and returns its message.
async fn event(cluster: &Cluster, pod: &str, reason: &str, text: &str) -> Result<String> {
    let events: Api<Event> = Api::default_namespaced(cluster.client());
    let params = ListParams::default().fields(&format!("involvedObject.name={pod}"));
    eventually(&format!("{pod} to have an event {reason} with {text:?}"), || async {
        let all = events.list(&params).await?.items;
        let messages = all.iter().filter(|event| event.reason.as_deref() == Some(reason));
        let found = messages.filter_map(|event| event.message.clone()).find(|m| m.contains(text));
        let reasons: Vec<_> = all.iter().map(|event| (&event.reason, &event.message)).collect();
        found.with_context(|| format!("{reasons:?}"))
    })
    .await
}

async fn waits_for(cluster: &Cluster, pod: &str, reason: &str) -> Result<()> {
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually(&format!("{pod} to wait with {reason}"), || async {
        let status = pods.get(pod).await?.status.unwrap_or_default();
        let waiting =
            status.container_statuses.iter().flatten().find_map(|c| c.state.as_ref()?.waiting.as_ref());
        let found = waiting.and_then(|waiting| waiting.reason.as_deref());
        ensure!(found == Some(reason), "{found:?}");
        Ok(())
    })
    .await
}

// Threat model: Private images
#[tokio::test]
async fn pulls_from_private_registry_with_pull_secret() -> Result<()> {
    let Some(registry) = DockerRegistry::start().await? else { return Ok(()) };
    let image = registry.image("team/tool:v1");
    let outside = Puller::from(Store::open(None)?);
    let progress = Progress::default();
    outside.push_module(CLI.into(), &image, &registry.login(), &progress).await?;

    let cluster = Cluster::start().await?;
    // The pull secret is missing at first and created later.
    let early = registry.image("team/early:v1");
    outside.push_module(CLI.into(), &early, &registry.login(), &progress).await?;
    cluster.apply(&pod("early", &early, "imagePullSecrets: [{name: login}]")).await?;
    event(&cluster, "early", "FailedToRetrieveImagePullSecret", "(login)").await?;
    cluster.apply(&pod("nobody", &image, "")).await?;
    event(&cluster, "nobody", "Pulling", &image).await?;
    event(&cluster, "nobody", "Failed", "denied access to team/tool").await?;
    event(&cluster, "nobody", "Failed", "Error: ErrImagePull").await?;
    event(&cluster, "nobody", "BackOff", "Back-off pulling image").await?;
    waits_for(&cluster, "nobody", "ImagePullBackOff").await?;

    let auth = STANDARD.encode(format!("{}:{}", USER.0, USER.1));
    create_pull_secret(&cluster, "login", &registry, json!({"auth": auth})).await?;
    // Pull secrets from the pod, and from its ServiceAccount.
    cluster.apply(&pod("own", &image, "imagePullSecrets: [{name: login}]")).await?;
    let pulled = event(&cluster, "own", "Pulled", "Successfully pulled image").await?;
    ensure!(pulled.contains("Image size: ") && !pulled.contains("size: 0 "), "{pulled}");
    wait_for_log(&cluster, "own", "from-own").await?;
    // A cached private image is available only to pods that also have credentials.
    cluster.apply(&pod("friend", &image, "imagePullSecrets: [{name: login}]")).await?;
    event(&cluster, "friend", "Pulled", "already present on machine and can be accessed").await?;
    cluster.apply(&pod("stranger", &image, "")).await?;
    event(&cluster, "stranger", "Failed", "denied access to team/tool").await?;
    cluster.apply(&pod("curious", &image, "").replace("args:", "imagePullPolicy: Never, args:")).await?;
    waits_for(&cluster, "curious", "ErrImageNeverPull").await?;
    // The same holds for its id, which is not a name that any registry knows.
    let id = outside.pull(&image, &registry.login()).await.map_err(anyhow::Error::msg)?.id.to_string();
    ensure!(outside.store().resolve_local(&id).is_none(), "pulling by id would skip the registry");
    cluster.apply(&pod("by-id", &id, "").replace("args:", "imagePullPolicy: Never, args:")).await?;
    waits_for(&cluster, "by-id", "ErrImageNeverPull").await?;
    let account =
        "{apiVersion: v1, kind: ServiceAccount, metadata: {name: puller}, imagePullSecrets: [{name: login}]}";
    cluster.apply(account).await?;
    let latest = registry.image("team/tool:latest");
    outside.push_module(CLI.into(), &latest, &registry.login(), &progress).await?;
    cluster.apply(&pod("account", &latest, "serviceAccountName: puller")).await?;
    wait_for_log(&cluster, "account", "from-account").await?;

    wait_for_log(&cluster, "early", "from-early").await?;

    let never =
        pod("never", &registry.image("team/other:v1"), "").replace("args:", "imagePullPolicy: Never, args:");
    cluster.apply(&never).await?;
    waits_for(&cluster, "never", "ErrImageNeverPull").await?;
    Ok(())
}

// Threat model: Private images
#[tokio::test]
async fn another_registry_cannot_claim_a_cached_private_layer() -> Result<()> {
    let Some(private) = DockerRegistry::start().await? else { return Ok(()) };
    let hostile = DockerRegistry::start().await?.context("docker-registry is not installed")?;
    let cluster = Cluster::start().await?;
    let outside = Puller::from(Store::open(None)?);
    for (name, registry) in [("private", &private), ("hostile", &hostile)] {
        let image = registry.image("team/tool:v1");
        outside.push_module(CLI.into(), &image, &registry.login(), &Progress::default()).await?;
        create_pull_secret(&cluster, name, registry, json!({"username": USER.0, "password": USER.1})).await?;
    }
    cluster
        .apply(&pod("owner", &private.image("team/tool:v1"), "imagePullSecrets: [{name: private}]"))
        .await?;
    wait_for_log(&cluster, "owner", "from-owner").await?;

    // The attacker has a copy of the manifest, and a different one with the same layer, but not the layer.
    hostile.tag_altered_manifest("team/tool", "v1", "v2")?;
    let layer = hostile.blob_file(&Digest::of(CLI).to_hex());
    let login = "imagePullSecrets: [{name: hostile}]";
    std::fs::remove_file(&layer)?;
    for tag in ["v1", "v2"] {
        cluster.apply(&pod(tag, &hostile.image(&format!("team/tool:{tag}")), login)).await?;
        let message = event(&cluster, tag, "Failed", "Failed to pull image").await?;
        ensure!(message.contains(&Digest::of(CLI).to_hex()), "{message}");
    }
    // A registry that really has the layer may serve it.
    std::fs::write(&layer, CLI)?;
    cluster.apply(&pod("honest", &hostile.image("team/tool:v2"), login)).await?;
    wait_for_log(&cluster, "honest", "from-honest").await?;
    Ok(())
}

#[tokio::test]
async fn archive_is_loaded_past_a_linux_image() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut archive = Archive::new();
    let config = json!({"os": "linux", "architecture": "amd64", "config": {"Cmd": ["/bin/sh"]}});
    let shell = tar(&[("bin/sh".to_owned(), b"\x7fELF")])?;
    archive.image("a.test/linux:v1", (CONFIG, &config), &[(LAYER, shell)]);
    let config = json!({"os": "wasip1", "architecture": "wasm", "config": {"Entrypoint": ["/app.wasm"]}});
    let module = tar(&[("app.wasm".to_owned(), CLI)])?;
    archive.image("a.test/wasm:v1", (CONFIG, &config), &[(LAYER, module)]);
    let path = dir.path().join("mixed.tar");
    archive.write(&path)?;

    let puller = Puller::from(Store::open(None)?);
    let error = puller.load_archive(&path, None).await.err().context("a Linux image was accepted")?;
    ensure!(error.is_linux_image(), "{error}");
    ensure!(puller.store().resolve("a.test/wasm:v1").is_some());
    Ok(())
}

#[tokio::test]
async fn runs_layered_images_and_rejects_linux_images() -> Result<()> {
    let Some(registry) = DockerRegistry::start().await? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let mut archive = Archive::new();
    let wasm = registry.image("app:v1");
    let linux = registry.image("alpine:3");
    let files = tar(&[
        ("./app.wasm".to_owned(), CLI),
        ("./etc/greeting".to_owned(), b"hello from a layer\n"),
        ("./etc/old".to_owned(), b"x"),
    ])?;
    let upper = tar(&[("etc/.wh.old".to_owned(), b""), ("etc/new".to_owned(), b"y")])?;
    let config = json!({
        "os": "wasip1", "architecture": "wasm",
        "config": {"Entrypoint": ["/app.wasm"], "Cmd": ["cat:/etc/greeting"], "Env": ["COLOUR=green"],
            "WorkingDir": "/etc", "User": "1000"},
    });
    archive.image(&wasm, (CONFIG, &config), &[(LAYER, files), (LAYER, upper)]);
    let config = json!({"os": "linux", "architecture": "amd64", "config": {"Cmd": ["/bin/sh"]}});
    let shell = tar(&[("bin/sh".to_owned(), b"\x7fELF")])?;
    // This image cannot be loaded, so push it to the registry directly.
    let mut foreign = Archive::new();
    foreign.image(&linux, (CONFIG, &config), &[(LAYER, shell)]);
    let good = dir.path().join("good.tar");
    let bad = dir.path().join("bad.tar");
    archive.write(&good)?;
    foreign.write(&bad)?;

    let outside = Puller::from(Store::open(None)?);
    let refused = outside.load_archive(&bad, None).await.err().context("a Linux image was accepted")?;
    ensure!(refused.to_string().contains("linux/amd64"), "{refused}");
    let loaded = outside.load_archive(&good, None).await?;
    let image = outside.store().image(&loaded[0].1)?;
    let root = image.root.as_ref().context("the image should have files")?.path().to_owned();
    ensure!(root.join("etc/new").exists() && !root.join("etc/old").exists());
    outside.push(&wasm, &wasm, &registry.login(), &Progress::default()).await?;

    let cluster = Cluster::shared();
    create_pull_secret(&cluster, "login", &registry, json!({"username": USER.0, "password": USER.1})).await?;
    let secrets = "imagePullSecrets: [{name: login}]";
    cluster.apply(&pod("files", &wasm, secrets).replace("args: ['echo:from-files']", "env: []")).await?;
    wait_for_log(&cluster, "files", "hello from a layer").await?;

    push_raw(&registry, "alpine", "3", &foreign).await?;
    cluster.apply(&pod("linux", &linux, secrets)).await?;
    let why = event(&cluster, "linux", "Failed", "linux/amd64").await?;
    ensure!(why.contains("WebAssembly only"), "{why}");
    Ok(())
}

/// An image volume exposes the image's files, regardless of its platform.
#[tokio::test]
async fn mounts_image_volume() -> Result<()> {
    let Some(registry) = DockerRegistry::start().await? else { return Ok(()) };
    let data = registry.image("data:v1");
    let mut archive = Archive::new();
    let config = json!({"os": "linux", "architecture": "amd64", "config": {}});
    let below = tar(&[("model/weights".to_owned(), b"1 2 3\n"), ("model/old".to_owned(), b"x")])?;
    let above = tar(&[("model/.wh.old".to_owned(), b"")])?;
    archive.image(&data, (CONFIG, &config), &[(LAYER, below), (LAYER, above)]);
    push_raw(&registry, "data", "v1", &archive).await?;

    let cluster = Cluster::shared();
    create_pull_secret(&cluster, "login", &registry, json!({"username": USER.0, "password": USER.1})).await?;
    let pod = |name: &str, image: &str, mount: &str, steps: &[&str]| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
            "restartPolicy": "Never", "imagePullSecrets": [{"name": "login"}],
            "containers": [{"name": "c", "image": "coracle.local/samples/cli:latest", "args": steps,
                "volumeMounts": [{"name": "data", "mountPath": "/data", "subPath": mount}]}],
            "volumes": [{"name": "data", "image": {"reference": image}}]}})
        .to_string()
    };
    cluster.apply(&pod("reads", &data, "", &["cat:/data/model/weights", "ls:/data/model"])).await?;
    wait_for_log(&cluster, "reads", "1 2 3\n").await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let log = pods.logs("reads", &LogParams::default()).await?;
    ensure!(log.contains("weights") && !log.contains("old"), "{log}");
    cluster.apply(&pod("part", &data, "model", &["cat:/data/weights", "write:/data/weights=4"])).await?;
    wait_for_log(&cluster, "part", "1 2 3\n").await?;
    wait_for_log(&cluster, "part", "Read-only").await?;
    cluster.apply(&pod("absent", &registry.image("nobody:v1"), "", &[])).await?;
    event(&cluster, "absent", "Failed", "nobody:v1").await?;
    Ok(())
}

/// Pushes through the registry API as `docker push` does, for images that Coracle would reject.
async fn push_raw(registry: &DockerRegistry, repository: &str, tag: &str, archive: &Archive) -> Result<()> {
    let manifest =
        archive.manifests[0]["digest"].as_str().context("no digest")?.trim_start_matches("sha256:");
    for (hex, bytes) in archive.blobs.iter().filter(|(hex, _)| *hex != manifest) {
        let started_at =
            http(&registry.host, "POST", &format!("/v2/{repository}/blobs/uploads/"), None, b"").await?;
        let location =
            started_at.lines().find_map(|line| line.strip_prefix("Location: ")).context("no location")?;
        let path = location.trim().splitn(4, '/').last().context("no path")?;
        let put = http(&registry.host, "PUT", &format!("/{path}&digest=sha256:{hex}"), None, bytes).await?;
        ensure!(put.starts_with("HTTP/1.1 201"), "{put}");
    }
    let kind = "application/vnd.oci.image.manifest.v1+json";
    let path = format!("/v2/{repository}/manifests/{tag}");
    let put = http(&registry.host, "PUT", &path, Some(kind), &archive.blobs[manifest]).await?;
    ensure!(put.starts_with("HTTP/1.1 201"), "{put}");
    Ok(())
}

async fn http(host: &str, method: &str, path: &str, kind: Option<&str>, body: &[u8]) -> Result<String> {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let auth = STANDARD.encode(format!("{}:{}", USER.0, USER.1));
    let kind = kind.unwrap_or("application/octet-stream");
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\nAuthorization: Basic {auth}\r\nContent-Type: {kind}\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    let mut stream = tokio::net::TcpStream::connect(host).await?;
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

// Threat model: Image integrity
#[tokio::test]
async fn pulls_are_deduplicated_resumed_and_verified() -> Result<()> {
    let Some(registry) = DockerRegistry::start().await? else { return Ok(()) };
    let image = registry.image("big:v1");
    // A module with a custom section of some megabytes.
    let mut module = HELLO.to_vec();
    let filling: Vec<u8> = (0..3_000_000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    module.push(0);
    let mut length = filling.len() + 2;
    while length >= 0x80 {
        module.push((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    module.extend([length as u8, 1, b'x']);
    module.extend(&filling);
    let digest = Digest::of(&module);
    let outside = Puller::from(Store::open(None)?);
    outside.push_module(module.clone().into(), &image, &registry.login(), &Progress::default()).await?;

    // Simulate a half-finished earlier download.
    let scope = Digest::of(image.parse::<coracle_images::Reference>()?.repository().as_bytes()).to_hex();
    let dir = tempfile::tempdir()?;
    let store = Store::open(Some(dir.path()))?;
    std::fs::create_dir_all(dir.path().join("ingest"))?;
    std::fs::write(
        dir.path().join("ingest").join(format!("{}-{scope}.part", digest.to_hex())),
        &module[..2_000_000],
    )?;
    let puller = Puller::from(store.clone());
    let pulls = (0..5).map(|_| puller.start(&image, &registry.login()));
    let pulls: Vec<_> = pulls.collect();
    let progress = pulls[0].progress.clone();
    for pulled in join_all(pulls.into_iter().map(coracle_images::Pull::wait)).await {
        ensure!(
            store
                .module(&pulled.map_err(|error| error.with_causes()).map_err(anyhow::Error::msg)?.id)
                .is_ok()
        );
    }
    ensure!(
        registry.requests("GET", &format!("blobs/{digest}"))? == 1,
        "concurrent pulls fetched the blob more than once"
    );
    ensure!(registry.requests("GET", "206")? >= 1, "the download was not resumed");
    let (done, total) = progress.done_and_total_bytes();
    ensure!(done == total && total > 3_000_000, "{done} of {total}");

    let wrong = Credentials::basic(USER.0, "wrong");
    let refused = expect_error(Puller::from(Store::open(None)?).pull(&image, &wrong).await)?;
    ensure!(matches!(&*refused, PullError::Registry(RegistryError::Unauthorized { .. })), "{refused}");
    let absent = Puller::from(Store::open(None)?).pull(&registry.image("none:v1"), &registry.login()).await;
    let absent = expect_error(absent)?;
    ensure!(matches!(&*absent, PullError::Registry(RegistryError::NotFound { .. })), "{absent}");

    // Corrupt the blob on the registry's disk.
    let hex = digest.to_hex();
    let blob = registry.data().join(format!("docker/registry/v2/blobs/sha256/{}/{hex}/data", &hex[..2]));
    let mut changed = std::fs::read(&blob)?;
    *changed.last_mut().context("the blob is empty")? ^= 1;
    std::fs::write(&blob, changed)?;
    let corrupt = expect_error(Puller::from(Store::open(None)?).pull(&image, &registry.login()).await)?;
    ensure!(matches!(&*corrupt, PullError::Corrupt { .. }), "{corrupt}");
    Ok(())
}

// Threat model: Registry access
#[tokio::test]
async fn image_pushed_to_builtin_registry_runs_on_every_node() -> Result<()> {
    let cluster = Cluster::start().agents(2).await?;
    let (own, credentials) = registry_of(&CurrentContext::read(&cluster.kubeconfig())?)?;
    let puller = puller_of(&own)?;
    let image = "coracle.local/team/app:v1";
    let shared = "coracle.local/app:v1";
    for name in [image, shared] {
        puller.push_module(CLI.into(), name, &credentials, &Progress::default()).await?;
    }
    for node in ["node-1", "node-2"] {
        cluster.apply(&pod(node, shared, &format!("nodeName: {node}"))).await?;
        wait_for_log(&cluster, node, &format!("from-{node}")).await?;
    }

    // A ServiceAccount has no registry access until a role grants it.
    cluster
        .apply(
            "apiVersion: v1
kind: Namespace
metadata: {name: team}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: ci, namespace: team}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: images, namespace: team}
rules: [{apiGroups: [registry.coracle.dev], resources: [repositories], verbs: [get, update]}]
",
        )
        .await?;
    let accounts: Api<k8s_openapi::api::core::v1::ServiceAccount> = Api::namespaced(cluster.client(), "team");
    let request = serde_json::from_value(json!({"spec": {"audiences": []}}))?;
    let token = accounts.create_token_request("ci", &Default::default(), &request).await?;
    let token = token.status.and_then(|status| status.token).context("no token")?;
    // No client certificate; the token is sent as a password, as registry tools do.
    let ca_pem = std::fs::read_to_string(cluster.kubeconfig())?;
    let ca_pem = ca_pem.lines().find_map(|line| line.trim().strip_prefix("certificate-authority-data: "));
    let ca_pem = String::from_utf8(STANDARD.decode(ca_pem.context("a CA")?.trim_matches('"'))?)?;
    let tls = coracle_pki::tls::client(None, &ca_pem)?;
    let as_account = || puller_of(&ClusterRegistry { url: own.url.clone(), tls: tls.clone() });
    let login = Credentials::basic("any", &token);
    let denied = expect_error(as_account()?.pull(image, &login).await)?;
    ensure!(denied.to_string().contains("cannot get resource \"repositories\""), "{denied}");
    let anonymous = expect_error(as_account()?.pull(image, &Credentials::default()).await)?;
    ensure!(anonymous.to_string().contains("authentication required"), "{anonymous}");
    cluster
        .apply(
            "apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ci, namespace: team}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: images}
subjects: [{kind: ServiceAccount, name: ci, namespace: team}]
",
        )
        .await?;
    let account = as_account()?;
    eventually("the role to count", || async {
        match account.pull(image, &login).await {
            Ok(_) => Ok(()),
            Err(error) => bail!("{error}"),
        }
    })
    .await?;
    account.push_module(HELLO.into(), "coracle.local/team/new:v1", &login, &Progress::default()).await?;
    let elsewhere = "coracle.local/other/new:v1";
    let pushed = account.push_module(HELLO.into(), elsewhere, &login, &Progress::default()).await;
    ensure!(pushed.is_err(), "a role granted access to another namespace");
    Ok(())
}

#[tokio::test]
async fn server_fetches_blobs_from_peer() -> Result<()> {
    let cluster = Cluster::start().servers(2).agents(0).await?;
    let (first, credentials) = registry_of(&CurrentContext::read(&cluster.kubeconfig())?)?;
    let second = ClusterRegistry { url: cluster.url_of(1), tls: first.tls.clone() };
    let image = "coracle.local/app:v1";
    puller_of(&first)?.push_module(CLI.into(), image, &credentials, &Progress::default()).await?;
    let pulled = puller_of(&second)?;
    let found = eventually("the second server to serve the image", || async {
        pulled.pull(image, &credentials).await.map_err(|error| anyhow::Error::msg(error.with_causes()))
    })
    .await?;
    let module = pulled.store().image(&found)?.modules[0].digest;
    ensure!(pulled.store().module(&module)? == CLI);
    Ok(())
}

/// The beginning of a SubjectPublicKeyInfo with a P-256 key (RFC 5480).
const P256_PREFIX: &[u8] =
    b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";

// Threat model: Image integrity
#[tokio::test]
async fn mirrors_and_signatures_are_configured_by_files() -> Result<()> {
    use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
    let Some(registry) = DockerRegistry::start().await? else { return Ok(()) };
    let outside = Puller::from(Store::open(None)?);
    let login = registry.login();
    let progress = Progress::default();
    let digest =
        outside.push_module(CLI.into(), &registry.image("library/tool:v1"), &login, &progress).await?;

    let dir = tempfile::tempdir()?;
    let hosts = dir.path().join("certs.d/docker.io");
    std::fs::create_dir_all(&hosts)?;
    let auth = STANDARD.encode(format!("{}:{}", USER.0, USER.1));
    let mirror = format!(
        "server = 'http://127.0.0.1:1'\n[host.'http://{0}']\ncapabilities = ['pull', 'resolve']\n\
         [host.'http://{0}'.header]\nauthorization = 'Basic {auth}'\n",
        registry.host
    );
    std::fs::write(hosts.join("hosts.toml"), mirror)?;
    let policy = dir.path().join("policy.json");
    let pull = async || {
        let puller = coracle_images::local::puller(Store::open(None)?, dir.path());
        let pulled = puller.pull("tool:v1", &Credentials::default()).await;
        pulled.map(|image| image.repo_tags).map_err(|error| anyhow::Error::msg(error.with_causes()))
    };
    ensure!(pull().await? == ["docker.io/library/tool:v1"]);

    std::fs::write(&policy, r#"{"default":[{"type":"reject"}]}"#)?;
    ensure!(expect_error(pull().await)?.to_string().contains("rejects"));
    let random = ring::rand::SystemRandom::new();
    let generated = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &random).and_then(|key| {
        Ok(EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, key.as_ref(), &random)?)
    });
    let key = generated.map_err(|_| anyhow::anyhow!("no key"))?;
    let public = STANDARD.encode([P256_PREFIX, key.public_key().as_ref()].concat());
    std::fs::write(
        dir.path().join("cosign.pub"),
        format!("-----BEGIN PUBLIC KEY-----\n{public}\n-----END PUBLIC KEY-----\n"),
    )?;
    let signed = json!({
        "default": [{"type": "reject"}],
        "transports": {"docker": {"docker.io/library": [{
            "type": "sigstoreSigned", "keyPath": "cosign.pub", "signedIdentity": {"type": "matchRepository"},
        }]}},
    });
    std::fs::write(&policy, signed.to_string())?;
    ensure!(expect_error(pull().await)?.to_string().contains("no cosign signature"));

    // The signature, in the layout that `cosign sign --key` uses.
    let payload = json!({"critical": {
        "identity": {"docker-reference": "docker.io/library/tool"},
        "image": {"docker-manifest-digest": digest},
        "type": "cosign container image signature",
    }, "optional": null});
    let payload = payload.to_string().into_bytes();
    let signature = key.sign(&random, &payload).map_err(|_| anyhow::anyhow!("no signature"))?;
    let mut beside = Archive::new();
    let mut layer = beside.blob("application/vnd.dev.cosign.simplesigning.v1+json", &payload);
    layer["annotations"] = json!({"dev.cosignproject.cosign/signature": STANDARD.encode(signature.as_ref())});
    let config = beside.blob(CONFIG, b"{}");
    let manifest = json!({"schemaVersion": 2, "config": config, "layers": [layer]}).to_string();
    let entry = beside.blob("application/vnd.oci.image.manifest.v1+json", manifest.as_bytes());
    beside.manifests.push(entry);
    push_raw(&registry, "library/tool", &format!("sha256-{}.sig", digest.to_hex()), &beside).await?;
    pull().await.context("failed to pull the signed image")?;
    Ok(())
}

#[tokio::test]
async fn collects_unused_images_when_disk_is_full() -> Result<()> {
    let always_full = ["--image-gc-high-threshold=0", "--image-gc-low-threshold=0"];
    let cluster = Cluster::start().flags(&always_full).flag("--minimum-image-ttl-seconds=1").await?;
    let (own, credentials) = registry_of(&CurrentContext::read(&cluster.kubeconfig())?)?;
    let puller = puller_of(&own)?;
    for name in ["used", "idle"] {
        let image = format!("coracle.local/{name}:v1");
        let module = if name == "used" { CLI } else { HELLO };
        puller.push_module(module.into(), &image, &credentials, &Progress::default()).await?;
        cluster.apply(&pod(name, &image, "")).await?;
        event(&cluster, name, "Pulled", "Successfully pulled").await?;
    }
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    pods.delete("idle", &kube::api::DeleteParams::default().grace_period(0)).await?;
    // A pod with `imagePullPolicy: Never` reveals whether the image is still on the node.
    let left = async |name: &str| -> Result<bool> {
        let probe = format!("{name}-probe");
        let image = format!("coracle.local/{name}:v1");
        cluster.apply(&pod(&probe, &image, "").replace("args:", "imagePullPolicy: Never, args:")).await?;
        let found = eventually("the pod to reveal whether the image is present", || async {
            let status = pods.get(&probe).await?.status.unwrap_or_default();
            let state = status.container_statuses.into_iter().flatten().find_map(|c| c.state);
            let state = state.context("no state")?;
            match state.waiting.and_then(|waiting| waiting.reason).as_deref() {
                Some("ErrImageNeverPull") => Ok(false),
                Some(other) => bail!("{other}"),
                None => Ok(true),
            }
        })
        .await?;
        pods.delete(&probe, &kube::api::DeleteParams::default().grace_period(0)).await?;
        Ok(found)
    };
    eventually("the idle image to be removed", || async {
        ensure!(!left("idle").await?);
        Ok(())
    })
    .await?;
    ensure!(left("used").await?, "an image in use was removed");
    Ok(())
}
