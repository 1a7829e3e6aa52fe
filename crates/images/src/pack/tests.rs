//! Tests Spin artifacts: packing, and assembling both our artifacts and those that Spin publishes.

use std::collections::HashSet;
use std::fs;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use super::*;
use crate::pull::assemble::assemble;
use crate::pull::blobs::Fetcher;
use crate::{Image, ImageInfo, PullError, Purpose, Store};

/// The smallest valid component.
const COMPONENT: &[u8] = b"\0asm\x0d\0\x01\0";
const DATA: &str = "application/vnd.wasm.content.layer.v1+data";

/// Writes an application with one component, `web`, whose table is `component`.
fn project(component: &str, files: &[&str]) -> tempfile::TempDir {
    // The directory's name must not be taken as a pattern.
    let dir = tempfile::Builder::new().prefix("app[1]").tempdir().unwrap();
    let manifest = format!(
        "spin_manifest_version = 2\napplication.name = 'app'\n\
         [[trigger.http]]\nroute = '/...'\ncomponent = 'web'\n[component.web]\n{component}"
    );
    fs::write(dir.path().join("spin.toml"), manifest).unwrap();
    fs::write(dir.path().join("web.wasm"), COMPONENT).unwrap();
    for name in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, name).unwrap();
    }
    dir
}

async fn pack(dir: &tempfile::TempDir) -> Result<SpinArtifact, PackError> {
    SpinArtifact::pack(&dir.path().join("spin.toml")).await
}

/// Stores an artifact as `app`, as a pull does after its downloads.
async fn import(store: &Store, manifest: Bytes, blobs: &[(Digest, Bytes)]) -> Result<ImageInfo, PullError> {
    for (digest, blob) in blobs {
        fs::write(store.ingest_dir().unwrap().join(digest.to_hex()), blob).unwrap();
    }
    let (puller, progress) = (Puller::from(store.clone()), Progress::default());
    let fetcher = Fetcher {
        inner: puller.inner(),
        session: None,
        progress: &progress,
        purpose: Purpose::Run,
        reusable: HashSet::new(),
        scope: None,
    };
    let id = Digest::of(&manifest);
    assemble(&fetcher, manifest, id, vec!["app".parse().unwrap()]).await
}

fn read(image: &Image, name: &str) -> String {
    fs::read_to_string(image.root.as_ref().unwrap().path().join("components/web").join(name)).unwrap()
}

fn locked(trigger_type: &str, files: &Value) -> Bytes {
    let source = json!({"content_type": "application/wasm", "digest": Digest::of(COMPONENT)});
    let config = json!({"route": "/...", "component": "web"});
    let locked = json!({
        "spin_lock_version": 0,
        "triggers": [{"id": "t", "trigger_type": trigger_type, "trigger_config": config}],
        "components": [{"id": "web", "source": source, "files": files}],
    });
    Bytes::from(locked.to_string())
}

#[tokio::test]
async fn packed_application_survives_restart_and_is_removed_completely() {
    let project = project(
        "source = 'web.wasm'\nexclude_files = ['**/*.key']\nfiles = ['./*.html', 'one.txt', \
         { source = 'assets/', destination = '/static' }, { source = 'one.txt', destination = '/b/two.txt' }]",
        &["index.html", "one.txt", "other.txt", "assets/css/a.css", "assets/tls.key"],
    );
    let artifact = pack(&project).await.unwrap();
    assert_eq!(artifact.digest(), pack(&project).await.unwrap().digest());
    let names: Vec<&str> = artifact.app.components[0].files.keys().map(String::as_str).collect();
    assert_eq!(names, ["b/two.txt", "index.html", "one.txt", "static/css/a.css"]);

    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Some(dir.path())).unwrap();
    let info = import(&store, artifact.manifest.clone(), &artifact.blobs).await.unwrap();
    drop(store);
    fs::remove_file(dir.path().join("roots").join(info.id.to_hex()).join("components/web/one.txt")).unwrap();
    let store = Store::open(Some(dir.path())).unwrap();
    crate::verify(&store, &info);
    let image = store.image(&info).unwrap();
    assert_eq!(App::from_json(&store.module(&image.spin.unwrap()).unwrap()).unwrap().name, "app");
    assert_eq!(image.modules, [crate::Module { path: "web".to_owned(), digest: Digest::of(COMPONENT) }]);
    assert_eq!(read(&image, "static/css/a.css"), "assets/css/a.css");
    assert_eq!([read(&image, "one.txt"), read(&image, "b/two.txt")], ["one.txt", "one.txt"]);

    drop(image);
    assert!(store.remove("app").unwrap());
    assert_eq!(fs::read_dir(dir.path().join("blobs/sha256")).unwrap().count(), 0);
}

#[tokio::test]
async fn accepts_both_of_spins_layouts_with_a_layer_per_file() {
    let contents: Vec<String> = (0..200).map(|n| format!("file {n}")).collect();
    let mut files = vec![json!({"path": "inline", "inline": "aGk", "digest": Digest::of(b"hi")})];
    let mut layers = vec![(media::SPIN_MODULE, Bytes::from_static(COMPONENT))];
    for content in contents {
        files.push(json!({"path": content, "digest": Digest::of(content.as_bytes())}));
        layers.push((DATA, Bytes::from(content)));
    }
    let application = (media::SPIN_APPLICATION, locked("http", &Value::Array(files)));
    let older = describe(application.clone(), layers.clone());
    layers.push(application);
    for (manifest, blobs) in [older, describe((media::CONFIG, Bytes::from_static(b"{}")), layers)] {
        let store = Store::open(None).unwrap();
        let image = store.image(&import(&store, manifest, &blobs).await.unwrap()).unwrap();
        assert!(image.spin.is_some());
        assert_eq!([read(&image, "inline"), read(&image, "file 199")], ["hi", "file 199"]);
    }
}

#[tokio::test]
async fn rejects_applications_that_reach_outside_their_artifact() {
    let store = Store::open(None).unwrap();
    let other = b"\0asm\x01\0\0\0";
    store.load(other, "other").unwrap();
    for (trigger_type, files, message) in [
        ("http", json!([{"path": "../../x", "inline": ""}]), "invalid file path"),
        ("http", json!([{"path": "x", "digest": Digest::of(other)}]), "no layer contains"),
        ("redis", json!([]), "only HTTP triggers"),
    ] {
        let layers = vec![(media::SPIN_MODULE, Bytes::from_static(COMPONENT))];
        let (manifest, blobs) = describe((media::SPIN_APPLICATION, locked(trigger_type, &files)), layers);
        let error = import(&store, manifest, &blobs).await.unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
        assert_eq!(store.resolve("app"), None);
    }
}

#[tokio::test]
async fn reports_missing_and_invalid_inputs() {
    for (component, message) in [
        ("source = 'missing.wasm'", "build the application first"),
        ("source = 'spin.toml'", "not a WebAssembly module"),
        ("source = 'web.wasm'\nfiles = ['missing']", "no such file"),
        ("source = 'web.wasm'\nfiles = ['/etc/*']", "relative to the manifest"),
        ("source = 'web.wasm'\nfiles = [{ source = 'web.wasm', destination = '../x' }]", "invalid file path"),
    ] {
        let error = pack(&project(component, &[])).await.unwrap_err();
        let error = coracle_hint::Message::from_error(&error).to_string();
        assert!(error.contains(message), "{component}: {error}");
    }
}

#[tokio::test]
async fn verifies_downloaded_sources() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut request) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut request).await.unwrap() > "\r\n".len() {}
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", COMPONENT.len());
            stream.write_all(&[head.as_bytes(), COMPONENT].concat()).await.unwrap();
        }
    });
    for (digest, is_valid) in [(Digest::of(COMPONENT), true), (Digest::of(b""), false)] {
        let project =
            project(&format!("source = {{ url = 'http://{address}/a', digest = '{digest}' }}"), &[]);
        let packed = pack(&project).await;
        assert_eq!(packed.is_ok(), is_valid, "{packed:?}");
    }
}
