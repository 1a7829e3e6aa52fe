//! Hostile uploads, layers, modules and registries, and the requests that get them into a cluster.

use std::io::Write as _;
use std::sync::Arc;

use anyhow::{Result, ensure};
use axum::body::Body;
use coracle_images::{Digest, media};
use coracle_testkit::eventually;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{Request, Uri};
use serde_json::{Value, json};
use tar::{EntryType, Header};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use crate::harness::{Cluster, send, send_json};

/// An upload of a few hundred bytes whose Spin manifest takes hundreds of megabytes to evaluate.
pub(crate) fn memory_hungry_upload() -> Vec<u8> {
    let manifest = format!(
        "spin_manifest_version = 2\napplication.name = 'x'\n[[trigger.http]]\nroute = '/...'\ncomponent = 'c'\n\
         [component.c]\nsource = 'c.wasm'\nfiles = ['*.a']\nexclude_files = [{}]\n",
        "'?.a',".repeat(43_000)
    );
    let component = wat::parse_str("(component)").unwrap();
    archive(&[("spin.toml", manifest.as_bytes()), ("c.wasm", &component), ("file.a", b"x")])
}

/// A small layer that takes minutes to unpack, because each path leads through a long symbolic link many times.
pub(crate) fn slow_layer() -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    let mut link = header(EntryType::Symlink, 0);
    tar.append_link(&mut link, "l", "x/../".repeat(800)).unwrap();
    let mut directory = header(EntryType::Directory, 0);
    directory.set_path(format!("{}d", "l/".repeat(39))).unwrap();
    directory.set_cksum();
    let mut bytes = tar.get_ref().clone();
    bytes.extend(directory.as_bytes().repeat(50_000));
    gzip(&bytes)
}

/// A small layer with a module and a file of this many MiB. `seed` makes it unique.
pub(crate) fn expanding_layer(mebibytes: usize, seed: u8) -> Vec<u8> {
    let module = wat::parse_str(r#"(module (memory (export "memory") 1) (func (export "_start")))"#).unwrap();
    archive(&[("app.wasm", &module), ("filler", &vec![seed; mebibytes << 20])])
}

/// A command of about 500 bytes that runs forever. Each of its ten unused modules has two bytes of data that are 15 MB
/// apart. `seed` makes it unique.
pub(crate) fn sparse_component(seed: u8) -> Vec<u8> {
    let unused = format!(
        r#"(core module (memory 240) (data (i32.const 0) "{seed}") (data (i32.const 15000000) "x"))"#
    );
    let component = format!(
        r#"(component {}
            (core module $main (func (export "run") (result i32) (loop (br 0)) unreachable))
            (core instance $main (instantiate $main))
            (func $run (result (result)) (canon lift (core func $main "run")))
            (instance $cli (export "run" (func $run)))
            (export "wasi:cli/run@0.2.0" (instance $cli)))"#,
        unused.repeat(10)
    );
    wat::parse_str(component).unwrap()
}

/// A registry whose only image has the layer that all static sites share, and that never finishes sending it.
pub(crate) struct SlowRegistry {
    /// The image's name.
    pub(crate) image: String,
    stalled: Arc<Notify>,
    _server: AbortOnDropHandle<std::io::Result<()>>,
}

impl SlowRegistry {
    pub(crate) async fn start() -> Result<Self> {
        let site = coracle_images::AppImage::from_body(site("slow").into())?;
        let (config_digest, config) = site.blobs[0].clone();
        let manifest = site.manifest;
        let stalled = Arc::new(Notify::new());
        let notify = Arc::clone(&stalled);
        let respond = move |uri: Uri| {
            std::future::ready(if uri.path().contains("/manifests/") {
                Body::from(manifest.clone())
            } else if uri.path().ends_with(&config_digest.to_hex()) {
                Body::from(config.clone())
            } else {
                notify.notify_one();
                Body::from_stream(tokio_stream::pending::<std::io::Result<Vec<u8>>>())
            })
        };

        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let image = format!("localhost:{}/slow:1", listener.local_addr()?.port());
        let server = axum::serve(listener, axum::Router::new().fallback(respond));
        Ok(Self { image, stalled, _server: AbortOnDropHandle::new(tokio::spawn(server.into_future())) })
    }

    /// Waits until a node has requested a layer.
    pub(crate) async fn wait_until_stalled(&self) {
        self.stalled.notified().await;
    }
}

/// The upload of a static site with this index page.
pub(crate) fn site(page: &str) -> Vec<u8> {
    archive(&[("index.html", page.as_bytes())])
}

/// Sends requests for one namespace.
pub(crate) struct Tenant {
    pub(crate) client: kube::Client,
    pub(crate) namespace: &'static str,
}

impl Tenant {
    /// Creates the namespace.
    pub(crate) async fn create(cluster: &Cluster, namespace: &'static str) -> Result<Self> {
        let client = cluster.client();
        let object = json!({"metadata": {"name": namespace}});
        let (code, body) = send_json(&client, "POST", "/api/v1/namespaces", &object).await?;
        ensure!(code == 201, "{body}");
        Ok(Self { client, namespace })
    }

    /// Uploads an application. `path` is its name and the query.
    pub(crate) async fn upload(&self, path: &str, body: Vec<u8>) -> Result<(u16, String)> {
        let url = format!("/coracle/v1/namespaces/{}/apps/{path}", self.namespace);
        send(&self.client, Request::put(url).body(body)?).await
    }

    /// Deploys a static site, and waits until it serves.
    pub(crate) async fn deploy_site(&self, name: &str) -> Result<()> {
        let (code, body) = self.upload(&format!("{name}?wait=true&timeout=120s"), site(name)).await?;
        ensure!(code == 201, "{code}: {body}");
        Ok(())
    }

    /// Pushes a blob, and returns the status code and the body.
    pub(crate) async fn push_blob(&self, blob: Vec<u8>) -> Result<(u16, String)> {
        let url = format!("/v2/{}/x/blobs/uploads/?digest={}", self.namespace, Digest::of(&blob));
        send(&self.client, Request::post(url).body(blob)?).await
    }

    /// Leaves unfinished uploads of 8 MiB until the registry rejects one. Returns how many MiB it has accepted.
    pub(crate) async fn fill_registry(&self) -> Result<u64> {
        for count in 0..=u8::MAX {
            let url = format!("/v2/{}/x/blobs/uploads/", self.namespace);
            let upload = self.begin_upload(&url).await?;
            match send(&self.client, Request::patch(upload).body(vec![count; 8 << 20])?).await {
                Ok((202, _)) => {}
                // The server may close the connection while the body is being sent.
                Ok((507, _)) | Err(_) => return Ok(u64::from(count) * 8),
                Ok((code, body)) => anyhow::bail!("{code}: {body}"),
            }
        }
        anyhow::bail!("the registry has accepted 2 GiB")
    }

    async fn begin_upload(&self, url: &str) -> Result<String> {
        let response = self.client.send(Request::post(url).body(Vec::new().into())?).await?;
        ensure!(response.status() == 202, "{}", response.status());
        Ok(response.headers()["location"].to_str()?.to_owned())
    }

    /// Pushes an image with one layer of `media_type`, and returns its name.
    pub(crate) async fn push_image(&self, media_type: &str, layer: Vec<u8>) -> Result<String> {
        let config = br#"{"architecture":"wasm","os":"wasip1"}"#.to_vec();
        let describe =
            |kind, blob: &[u8]| json!({"mediaType": kind, "digest": Digest::of(blob), "size": blob.len()});
        let manifest = json!({
            "schemaVersion": 2,
            "config": describe(media::CONFIG, &config),
            "layers": [describe(media_type, &layer)],
        });
        let tag = Digest::of(&layer).to_hex();
        for blob in [config, layer] {
            let (code, body) = self.push_blob(blob).await?;
            ensure!(code == 201, "{body}");
        }

        let url = format!("/v2/{}/x/manifests/{tag}", self.namespace);
        let (code, body) = send_json(&self.client, "PUT", &url, &manifest).await?;
        ensure!(code == 201, "{body}");
        Ok(format!("coracle.local/{}/x:{tag}", self.namespace))
    }

    /// Creates a pod with small limits.
    pub(crate) async fn create_pod(&self, name: &str, image: &str) -> Result<()> {
        let container =
            json!({"name": "c", "image": image, "resources": {"limits": {"memory": "32Mi", "cpu": "10m"}}});
        let spec =
            json!({"containers": [container], "restartPolicy": "Never", "terminationGracePeriodSeconds": 0});
        let pod = json!({"metadata": {"name": name}, "spec": spec});
        let url = format!("/api/v1/namespaces/{}/pods", self.namespace);
        eventually("the namespace to accept pods", || async {
            let (code, body) = send_json(&self.client, "POST", &url, &pod).await?;
            ensure!(code == 201, "{body}");
            Ok(())
        })
        .await
    }

    /// Waits until the status of a pod contains `expected`.
    pub(crate) async fn wait_for_status(&self, pod: &str, expected: &str) -> Result<()> {
        let url = format!("/api/v1/namespaces/{}/pods/{pod}", self.namespace);
        eventually(&format!("{pod} to report {expected}"), || async {
            let (_, body) = send_json(&self.client, "GET", &url, &Value::Null).await?;
            let status = serde_json::from_str::<Value>(&body)?["status"].to_string();
            ensure!(status.contains(expected), "{status}");
            Ok(())
        })
        .await
    }
}

/// A gzip-compressed tar archive of regular files.
fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, content) in files {
        tar.append_data(&mut header(EntryType::Regular, content.len()), name, *content).unwrap();
    }
    gzip(&tar.into_inner().unwrap())
}

fn header(kind: EntryType, size: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size as u64);
    header.set_mode(0o755);
    header
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}
