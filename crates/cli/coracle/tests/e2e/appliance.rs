//! A server and an autonomous device whose workload depends on every kind of file that they store.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use coracle_images::{CodeCache, Digest};
use coracle_pki::{CertRequest, Pki, Usage, tls};
use coracle_test_support::code_cache_dir;
use coracle_testkit::eventually;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::harness::{Cluster, Process, coracle, get_web, send_json, try_stdout};

pub(crate) const NAMESPACE: &str = "/api/v1/namespaces/default";
const HTTP_PORT: u16 = 18080;
const HTTPS_PORT: u16 = 18443;
const NODE_PORT: u16 = 30080;
const HOST: &str = "shop.test";

/// `web` is published even while it is not ready, so that every checkpoint has a route to it.
const WORKLOAD: &str = r"
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {version: '0', word: of-the-map}}
---
{apiVersion: v1, kind: Secret, metadata: {name: password}, stringData: {a: of-the-secret}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, publishNotReadyAddresses: true, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, annotations: {nginx.ingress.kubernetes.io/ssl-redirect: 'false'}}
spec:
  tls: [{hosts: [shop.test], secretName: shop}]
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
  - http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {containers: [{name: c, image: coracle.local/default/web, imagePullPolicy: Always}]}
---
apiVersion: v1
kind: Pod
metadata: {name: reader}
spec:
  volumes: [{name: map, configMap: {name: settings}}, {name: secret, secret: {secretName: password}}]
  containers:
  - name: c
    image: coracle.local/default/reader:1
    env: [{name: WORD, valueFrom: {configMapKeyRef: {name: settings, key: word}}}]
    volumeMounts: [{name: map, mountPath: /map}, {name: secret, mountPath: /secret}]
    args: ['echo:version', 'cat:/map/version', 'echo:;', 'cat:/secret/a', 'cat:/greeting', env, 'echo:done', 'sleep:36000000']
";

pub(crate) struct Appliance {
    pub(crate) cluster: Cluster,
    /// The CA of the Ingress certificate.
    shop_ca_pem: String,
}

impl Appliance {
    /// Returns the appliance with its running server and agent, once the workload works.
    pub(crate) async fn set_up() -> Result<(Self, Process, Process)> {
        Self::set_up_with_code(&[sample("hello"), sample("cli")]).await
    }

    /// Like [`Appliance::set_up`], but the agent compiles the workload, so it stores no code that it does not use.
    pub(crate) async fn set_up_cold() -> Result<(Self, Process, Process)> {
        Self::set_up_with_code(&[]).await
    }

    async fn set_up_with_code(modules: &[PathBuf]) -> Result<(Self, Process, Process)> {
        let cluster = Cluster::machines().with_cold_caches();
        let shop_ca = Pki::load_or_create(None)?;
        let appliance = Self { cluster, shop_ca_pem: shop_ca.ca_pem().to_owned() };
        let cluster = &appliance.cluster;
        let server = cluster.launch_server(&[]);
        let join = ["--server", &cluster.url(), "--token", &cluster.device_token(&[])];
        let agent = Process::try_start(appliance.agent_command().args(join))?;
        appliance.copy_code(modules)?;
        cluster.untaint("edge").await?;
        let label =
            json!({"metadata": {"labels": {"node-restriction.kubernetes.io/gateway-certificates": "true"}}});
        appliance.patch("/api/v1/nodes/edge", &label).await?;
        appliance.push(&sample("hello"), "default/web:latest")?;
        appliance.push_reader()?;
        let shop = shop_ca.issue(&CertRequest {
            cn: HOST.into(),
            org: None,
            sans: vec![HOST.into()],
            usage: Usage::Server,
        })?;
        let data = json!({"tls.crt": shop.cert_pem, "tls.key": shop.key_pem});
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "shop"}, "stringData": data});
        cluster.apply_eventually(&format!("{secret}\n---{WORKLOAD}")).await?;
        appliance.wait_until_working().await.with_context(|| agent.output())?;
        for pod in ["web", "reader"] {
            cluster.ready(&format!("{NAMESPACE}/pods/{pod}")).await?;
        }
        eventually("the routes to be checkpointed", || async {
            let saved = fs::read_to_string(cluster.data("edge").join("edge/gateway.json"))?;
            ensure!(saved.contains("tls.key") && saved.contains(r#""app":"web""#), "{saved}");
            Ok(())
        })
        .await?;
        Ok((appliance, server, agent))
    }

    /// The agent, which has neither a token nor the address of a server on its command line.
    pub(crate) fn agent_command(&self) -> Command {
        let http = format!("--gateway-http-port={HTTP_PORT}");
        let https = format!("--gateway-https-port={HTTPS_PORT}");
        self.cluster.agent_command("edge", &["--autonomous", &http, &https])
    }

    /// Copies the code of module files to the agent's data directory, if the cache that tests share has it.
    pub(crate) fn copy_code(&self, modules: &[PathBuf]) -> Result<()> {
        let mut digests = Vec::new();
        for module in modules {
            digests.push(Digest::of(&fs::read(module)?));
        }

        let shared = CodeCache::open(Some(code_cache_dir()))?;
        let own = CodeCache::open(Some(&self.cluster.data("edge").join("images/code")))?;
        Ok(shared.copy_to(&own, |module| digests.contains(module))?)
    }

    pub(crate) async fn patch(&self, path: &str, patch: &Value) -> Result<()> {
        let (code, body) = send_json(&self.cluster.client(), "PATCH", path, patch).await?;
        ensure!(code == 200, "{body}");
        Ok(())
    }

    /// Pushes a module file or a loaded image to the cluster's registry.
    pub(crate) fn push(&self, source: &Path, name: &str) -> Result<()> {
        try_stdout(self.workstation(&["image", "push"]).arg(source).arg(name)).map(drop)
    }

    fn workstation(&self, arguments: &[&str]) -> Command {
        let mut command = coracle(&self.cluster.path("workstation"), arguments);
        command.env("KUBECONFIG", self.cluster.kubeconfig());
        command
    }

    /// Pushes an image that has a root file system.
    fn push_reader(&self) -> Result<()> {
        let layer = tar_of(&[
            ("cli.wasm".into(), fs::read(sample("cli"))?),
            ("greeting".into(), b"of-the-image".to_vec()),
        ])?;
        let config = json!({"architecture": "wasm", "os": "wasip1", "config": {"Entrypoint": ["/cli.wasm"]},
            "rootfs": {"type": "layers", "diff_ids": [Digest::of(&layer)]}});
        let describe = |kind: &str, blob: &[u8]| json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "digest": Digest::of(blob), "size": blob.len()});
        let config = config.to_string().into_bytes();
        let manifest = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": describe("config.v1+json", &config), "layers": [describe("layer.v1.tar", &layer)]});
        let manifest = manifest.to_string().into_bytes();
        let index = json!({"schemaVersion": 2, "manifests": [describe("manifest.v1+json", &manifest)]});
        let mut files = vec![("index.json".to_owned(), index.to_string().into_bytes())];
        files.extend(
            [layer, config, manifest]
                .map(|blob| (format!("blobs/sha256/{}", Digest::of(&blob).to_hex()), blob)),
        );
        let archive = self.cluster.path("reader.tar");
        fs::write(&archive, tar_of(&files)?)?;
        try_stdout(self.workstation(&["image", "load"]).arg(archive).arg("reader:1"))?;
        self.push(Path::new("reader:1"), "default/reader:1")
    }

    /// Removes the container logs of a stopped agent, so that later checks see only the next run.
    pub(crate) fn clear_logs(&self) -> Result<()> {
        let logs = self.cluster.data("edge").join("edge/logs");
        for file in files_below(&logs) {
            fs::remove_file(logs.join(file))?;
        }
        Ok(())
    }

    /// What the containers of a pod have printed.
    pub(crate) fn log(&self, pod: &str) -> String {
        let logs = self.cluster.data("edge").join("edge/logs");
        let prefix = format!("default_{pod}_");
        let files = files_below(&logs).into_iter().filter(|file| file.to_string_lossy().starts_with(&prefix));
        let text: String = files.filter_map(|file| fs::read_to_string(logs.join(file)).ok()).collect();
        // Each line starts with the time, the stream and a flag.
        text.lines().filter_map(|line| line.splitn(4, ' ').nth(3)).collect::<Vec<_>>().join("\n")
    }

    /// The version of the ConfigMap that the reader started with; `None` if it has not finished reading.
    /// Fails if it saw wrong data.
    pub(crate) fn reader_version(&self) -> Result<Option<u64>> {
        let log = self.log("reader");
        if !log.contains("done") {
            return Ok(None);
        }
        let expected =
            ["of-the-secret", "of-the-image", "WORD=of-the-map", "KUBERNETES_SERVICE_HOST=10.47.0.1"];
        let version =
            log.split_once("version\n").and_then(|(_, rest)| rest.split_once(';')?.0.trim().parse().ok());
        ensure!(version.is_some() && expected.iter().all(|text| log.contains(text)), "wrong data: {log}");
        Ok(version)
    }

    /// Checks that `web` responds at its node port, and through the gateway with and without TLS.
    pub(crate) async fn check_routes(&self) -> Result<()> {
        let connect = |port| TcpStream::connect((self.cluster.ip("edge"), port));
        get_web(connect(NODE_PORT).await?, "other.test").await.context("node port")?;
        get_web(connect(HTTP_PORT).await?, "other.test").await.context("HTTP")?;
        let connector = tokio_rustls::TlsConnector::from(Arc::new(tls::client(None, &self.shop_ca_pem)?));
        get_web(connector.connect(HOST.try_into()?, connect(HTTPS_PORT).await?).await?, HOST)
            .await
            .context("HTTPS")
    }

    /// Waits until the workload works, and returns the reader's version of the ConfigMap.
    pub(crate) async fn wait_until_working(&self) -> Result<u64> {
        // Wrong data is not retried.
        eventually("the workload to work", || async {
            let Some(version) = self.reader_version().transpose() else {
                anyhow::bail!("the reader has printed {:?}", self.log("reader"))
            };
            self.check_routes().await?;
            Ok(version)
        })
        .await?
    }
}

/// The regular files below `root`, relative to it and sorted.
pub(crate) fn files_below(root: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        let name = PathBuf::from(entry.file_name());
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => {
                files.extend(files_below(&entry.path()).iter().map(|file| name.join(file)))
            }
            Ok(kind) if kind.is_file() => files.push(name),
            _ => {}
        }
    }
    files.sort();
    files
}

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CORACLE_ROOT")).join(format!("wasm-samples/prebuilt/{name}.wasm"))
}

fn tar_of(files: &[(String, Vec<u8>)]) -> Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        archive.append_data(&mut header, name, &content[..])?;
    }
    Ok(archive.into_inner()?)
}
