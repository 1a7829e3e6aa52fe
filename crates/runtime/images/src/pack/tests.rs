//! Tests packing, and assembling both our images and those that Spin publishes.

mod embedded_layers;

use std::fs;

use coracle_spin::App;
use coracle_util::fair::Quota;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use super::*;
use crate::pull::assemble::assemble;
use crate::pull::blobs::Fetcher;
use crate::{Image, PullError, Purpose, Store};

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

async fn pack(dir: &tempfile::TempDir) -> Result<AppImage, PackError> {
    let bundle = Bundle::of_spin(&dir.path().join("spin.toml"), &[], &[]).await?;
    AppImage::from_body(bundle.into_body()?.into())
}

fn describe(config: (&str, Bytes), layers: Vec<(&str, Bytes)>) -> (Bytes, Vec<(Digest, Bytes)>) {
    super::describe(hashed(config), layers.into_iter().map(hashed).collect())
}

/// Stores an artifact as `app`, as a pull does after its downloads.
async fn import(store: &Store, manifest: Bytes, blobs: &[(Digest, Bytes)]) -> Result<ImageInfo, PullError> {
    for (digest, blob) in blobs {
        fs::write(store.ingest_dir().unwrap().join(digest.to_hex()), blob).unwrap();
    }
    let puller = Puller::from(store.clone());
    let progress = Progress::default();
    let fetcher = Fetcher {
        inner: puller.inner(),
        account: store.account("").unwrap(),
        session: None,
        progress: &progress,
        purpose: Purpose::Run,
        name: None,
        scope: None,
        earlier: None,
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
        &["index.html", "one.txt", "other.txt", "assets/css/a.css", "assets/tls.key", "assets/.env"],
    );
    let artifact = pack(&project).await.unwrap();
    assert_eq!(artifact.digest(), pack(&project).await.unwrap().digest());
    assert!(matches!(
        artifact.kind,
        AppKind::Spin(SpinSummary { has_routes: true, has_databases: false, .. })
    ));
    let app = App::from_json(&artifact.blobs.last().unwrap().1).unwrap();
    let names: Vec<&str> = app.components[0].files.keys().map(String::as_str).collect();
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
async fn corrupt_image_is_kept_until_it_can_be_rebuilt() {
    let artifact = pack(&project("source = 'web.wasm'\nfiles = ['one.txt']", &["one.txt"])).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Some(dir.path())).unwrap();
    let info = import(&store, artifact.manifest.clone(), &artifact.blobs).await.unwrap();
    drop(store);
    fs::remove_dir_all(dir.path().join("roots").join(info.id.to_hex())).unwrap();

    let store = Store::open(Some(dir.path())).unwrap();
    store.verify(&info, || crate::store::Repair::Postponed);
    assert!(store.resolve("app").is_some() && !store.is_verified(&info));
    crate::verify(&store, &info);
    assert_eq!(read(&store.image(&info).unwrap(), "one.txt"), "one.txt");
}

#[tokio::test]
async fn rejects_a_configuration_that_would_inflate_the_record() {
    let labels = json!({"large": "x".repeat(256 << 10)});
    let rootfs = json!({"type": "layers", "diff_ids": []});
    let config =
        json!({"architecture": "wasm", "os": "wasip1", "rootfs": rootfs, "config": {"Labels": labels}});
    let layers = vec![
        (media::SPIN_MODULE, Bytes::from_static(COMPONENT)),
        (media::SPIN_APPLICATION, locked("http", &json!([]))),
    ];
    let (manifest, blobs) = describe((media::CONFIG, Bytes::from(config.to_string())), layers);
    let error = import(&Store::open(None).unwrap(), manifest, &blobs).await.unwrap_err();
    assert!(matches!(error, PullError::TooLarge { what: "run configuration", .. }), "{error}");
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

// Threat model: Hostile layers
#[tokio::test]
async fn rejects_applications_that_reach_outside_their_artifact() {
    let store = Store::open(None).unwrap();
    let other = b"\0asm\x01\0\0\0";
    store.load(other, "other").unwrap();
    for (trigger_type, files, message) in [
        ("http", json!([{"path": "../../x", "inline": ""}]), "invalid file path"),
        ("http", json!([{"path": "x", "digest": Digest::of(other)}]), "no layer contains"),
        ("redis", json!([]), "expected http, mqtt or cron"),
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
            let mut stream = BufReader::new(stream);
            let mut request = String::new();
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

/// An archive of files that contain their names, except for modules and `spin.toml`, which has this component.
fn archive(names: &str, component: &str) -> Vec<u8> {
    let content = |name: &str| match name {
        FILE_NAME => Bytes::from(fs::read(project(component, &[]).path().join(FILE_NAME)).unwrap()),
        _ if name.ends_with(".wasm") => Bytes::from_static(COMPONENT),
        _ => Bytes::from(name.to_owned()),
    };
    to_tar(names.split(' ').map(|name| (name.to_owned(), content(name))).collect()).unwrap()
}

#[tokio::test]
async fn builds_images_from_plain_archives() {
    let site = "usr/share/nginx/html/";
    let spin = "source = './web.wasm'\nfiles = ['a/**/*']";
    for (names, dir, present, absent) in [
        ("web.wasm index.html a/b.wasm .env", "", "index.html a/b.wasm", ".env web.wasm"),
        ("app.wasm .rc .coracle/keep-hidden", "", ".rc", ".coracle"),
        ("d/index.html d/.well-known/a d/.git/a ._d", site, "index.html .well-known/a", ".git"),
        ("app.wasm .env .coracle/static", site, "app.wasm", ".env .coracle"),
        (
            "spin.toml web.wasm a/b a/.env m/1.sql",
            "",
            "components/web/a/b m/1.sql",
            "a components/web/a/.env",
        ),
    ] {
        let tar = archive(names, spin);
        let app = AppImage::from_body(gzip(&tar).unwrap().into()).unwrap();
        assert_eq!(app.digest(), AppImage::from_body(tar.into()).unwrap().digest());
        assert_eq!(app.has_directory("/./m/"), names.ends_with(".sql"));
        let store = Store::open(None).unwrap();
        let image = store.image(&import(&store, app.manifest, &app.blobs).await.unwrap()).unwrap();
        let exists = |name: &str| image.root.as_ref().unwrap().path().join(dir).join(name).exists();
        assert!(present.split(' ').all(exists) && !absent.split(' ').any(exists), "{names}");
    }
}

#[tokio::test]
async fn rejects_sensitive_files_that_are_not_listed() {
    for names in ["index.html a/tls.key", "d/app.wasm d/db.sqlite3", "app.wasm .env .coracle/keep-hidden"] {
        let packed = AppImage::from_body(archive(names, "").into());
        assert!(matches!(packed, Err(PackError::Sensitive(..))), "{names}");
    }

    let dir = project("source = 'web.wasm'\nfiles = ['a/*']", &["a/b.db"]);
    assert!(matches!(pack(&dir).await, Err(PackError::Sensitive(..))));
    let dir = project("source = 'web.wasm'\nfiles = ['a/*', 'a/b.db']", &["a/b.db"]);
    pack(&dir).await.unwrap();
}

// Threat model: Hostile uploads
#[test]
fn rejects_hostile_and_ambiguous_archives() {
    let entry = |name: &str, kind| {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_cksum();
        header.as_bytes().to_vec()
    };
    for (body, message) in [
        (entry("../a", tar::EntryType::Regular), "expected a relative path"),
        (entry("/a", tar::EntryType::Regular), "expected a relative path"),
        (entry("a", tar::EntryType::Symlink), "links"),
        (entry("a", tar::EntryType::Link), "links"),
        (entry("index.html", tar::EntryType::Regular), "unexpected end"),
        (entry("a", tar::EntryType::Directory).repeat(bundle::ENTRIES_MAX + 1), "50000 files"),
        (archive("app.wasm a a.b a/b", ""), "both a file and a directory"),
        (archive("index.html app.py", ""), "expected app.wasm"),
        (archive("index.html a.wasm b.wasm", ""), "expected app.wasm"),
        (archive("spin.toml", "source = '/etc/passwd'"), "not in the archive"),
        (archive("spin.toml", "source = { url = 'http://a.test', digest = '' }"), "is a URL"),
    ] {
        let error = AppImage::from_body(body.into()).unwrap_err().to_string();
        assert!(error.contains(message), "{message}: {error}");
    }
    let bomb = gzip(&to_tar([("a".to_owned(), vec![0_u8; 1 << 16].into())].into()).unwrap()).unwrap();
    assert!(matches!(Bundle::from_archive(&bomb, 1 << 15), Err(PackError::TooLarge { .. })));
}

#[tokio::test]
async fn uploads_give_the_same_image_and_archives_take_a_share() {
    let site = Bytes::from(archive("index.html", ""));
    for (body, capacity, expected) in [
        (Bytes::from_static(COMPONENT), 0, Some(false)),
        (site.clone(), 64 << 20, Some(true)),
        (site, 1000, None),
    ] {
        let local = AppImage::from_body(body.clone()).unwrap();
        match AppImage::from_upload(body, &Quota::new(capacity), "a").await {
            Ok((packed, share)) => {
                assert!(packed.manifest == local.manifest && packed.blobs == local.blobs);
                assert_eq!(Some(share.is_some()), expected);
            }
            Err(error) => assert!(matches!(error, UploadError::Busy) && expected.is_none(), "{error}"),
        }
    }
}

// Threat model: Image integrity
#[tokio::test]
async fn declared_sizes_are_verified_for_cached_blobs() {
    let store = Store::open(None).unwrap();
    let layers = vec![(media::WASM, Bytes::from_static(COMPONENT))];
    let (manifest, blobs) = describe((media::CONFIG, Bytes::from_static(b"{}")), layers);
    import(&store, manifest.clone(), &blobs).await.unwrap();
    for size in ["\"size\":2", "\"size\":8"] {
        let understated = String::from_utf8_lossy(&manifest).replace(size, "\"size\":1");
        let error = import(&store, understated.into(), &[]).await.unwrap_err();
        assert!(matches!(error, PullError::WrongSize { declared: 1, .. }), "{error}");
    }
}
