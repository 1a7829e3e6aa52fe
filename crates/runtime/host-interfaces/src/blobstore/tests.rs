//! Runs the same calls against a directory and against SeaweedFS.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use coracle_test_support::tool;
use tempfile::TempDir;
use wasmtime::component::{Component, ResourceTable};
use wasmtime_wasi::p2::StreamError;

use super::upload::Upload;
use super::wasi::types::HostOutgoingValue;
use super::*;
use crate::testing::FakeContainer;
use crate::{Grants, View};

/// Less than the large objects below, but enough for one part of an S3 upload.
const MEMORY_BYTES: u64 = 7 << 20;

/// Returns a container with a volume at `/data`, and the volume's host directory.
fn with_volume() -> (Arc<Context>, PathBuf) {
    let container = FakeContainer::new("");
    let volume = container.root().join("data");
    fs::create_dir(&volume).unwrap();
    (Context::new(container), volume)
}

fn id(collection: &str, name: &str) -> ObjectId {
    ObjectId::new(collection.to_owned(), name.to_owned()).unwrap()
}

/// Writes `content` to a new upload and drops the stream.
async fn write(upload: &mut Upload, content: &[u8]) {
    let mut stream = upload.take_stream().unwrap();
    stream.blocking_write_and_flush(Bytes::copy_from_slice(content)).await.unwrap();
}

async fn put(context: &Arc<Context>, id: ObjectId, content: &[u8]) {
    let mut upload = Upload::new(context).unwrap();
    upload.set_destination(id).unwrap();
    write(&mut upload, content).await;
    upload.finish().await.unwrap();
}

async fn get(collection: &Collection, name: &str, first: u64, last: u64) -> Result<Vec<u8>> {
    collection.read(name.to_owned(), first, last).await?.read_all().await
}

async fn stream(collection: &Collection, name: &str) -> Vec<u8> {
    let mut stream = collection.read(name.to_owned(), 0, u64::MAX).await.unwrap().into_stream();
    let mut content = Vec::new();
    loop {
        match stream.blocking_read(50_000).await {
            Err(StreamError::Closed) => return content,
            chunk => content.extend_from_slice(&chunk.unwrap()),
        }
    }
}

async fn names(collection: &Collection) -> Vec<String> {
    let (mut names, is_done) = collection.list().await.unwrap().read(u64::MAX).await.unwrap();
    assert!(is_done);
    names.sort();
    names
}

async fn check_store(context: &Arc<Context>) {
    context.budget().set_limit(Resource::Memory, Some(MEMORY_BYTES));
    check_objects(context).await;
    check_names(context).await;
    check_large_objects(context).await;
    check_pages(context).await;
}

async fn check_objects(context: &Arc<Context>) {
    assert!(matches!(Collection::open(context, "a".into()).await, Err(Error::NoSuchCollection(_))));
    let collection = Collection::create(context, "a".into()).await.unwrap();
    assert!(Collection::exists(context, "a".into()).await.unwrap());
    put(context, id("a", "digits"), b"0123456789").await;
    put(context, id("a", "empty"), b"").await;
    for (first, last, expected) in [(0, u64::MAX, "0123456789"), (2, 4, "234"), (8, 10, "89"), (10, 20, "")] {
        assert_eq!(get(&collection, "digits", first, last).await.unwrap(), expected.as_bytes());
    }
    assert_eq!(get(&collection, "empty", 0, 0).await.unwrap(), b"");
    assert!(matches!(get(&collection, "missing", 0, 0).await, Err(Error::NoSuchObject(_))));
    assert_eq!(collection.object_info("digits".into()).await.unwrap().1.size, 10);

    assert!(transfer(context, id("a", "digits"), id("b", "copy"), false).await.is_err());
    let other = Collection::create(context, "b".into()).await.unwrap();
    transfer(context, id("a", "digits"), id("a", "digits"), true).await.unwrap();
    transfer(context, id("a", "digits"), id("b", "copy"), false).await.unwrap();
    transfer(context, id("a", "digits"), id("b", "moved"), true).await.unwrap();
    assert_eq!(names(&collection).await, ["empty"]);
    assert_eq!(stream(&other, "copy").await, b"0123456789");
    other.delete_objects(vec!["copy".into(), "missing".into()]).await.unwrap();
    assert_eq!(names(&other).await, ["moved"]);

    for _ in 0..2 {
        Collection::delete(context, "b".into()).await.unwrap();
        assert!(!Collection::exists(context, "b".into()).await.unwrap());
    }
}

/// No name reaches another collection or collides with another name.
async fn check_names(context: &Arc<Context>) {
    let collection = Collection::create(context, "..".into()).await.unwrap();
    let mut expected = ["../a/empty", "/x", "%%%2Fx", "%2Fx", ".", "dir/file.txt", "é ?#+&"];
    expected.sort_unstable();
    for name in expected {
        put(context, id("..", name), name.as_bytes()).await;
    }
    assert_eq!(names(&collection).await, expected);
    for name in expected {
        assert_eq!(stream(&collection, name).await, name.as_bytes());
    }
    collection.clear().await.unwrap();
    assert!(names(&collection).await.is_empty());
    assert_eq!(stream(&Collection::open(context, "a".into()).await.unwrap(), "empty").await, b"");
}

/// Objects larger than the memory limit are streamed, whenever they are named, and appear only when finished.
async fn check_large_objects(context: &Arc<Context>) {
    let collection = Collection::create(context, "large".into()).await.unwrap();
    let content = (0..=250).collect::<Vec<u8>>().repeat(44_000);
    for name in ["named-first", "named-last"] {
        let mut upload = Upload::new(context).unwrap();
        if name == "named-first" {
            upload.set_destination(id("large", name)).unwrap();
        }
        let mut body = upload.take_stream().unwrap();
        body.blocking_write_and_flush(content.clone().into()).await.unwrap();
        if name == "named-last" {
            upload.set_destination(id("large", name)).unwrap();
        }
        assert!(!collection.has_object(name.into()).await.unwrap());
        upload.finish().await.unwrap();
        assert!(matches!(body.check_write(), Err(StreamError::Closed)));
        assert!(stream(&collection, name).await == content);
    }
    assert!(matches!(get(&collection, "named-last", 0, u64::MAX).await, Err(Error::Exhausted(_))));
}

async fn check_pages(context: &Arc<Context>) {
    let collection = Collection::create(context, "many".into()).await.unwrap();
    for number in 0..NAMES_PER_PAGE + 2 {
        put(context, id("many", &number.to_string()), b"").await;
    }
    let mut listing = collection.list().await.unwrap();
    let count = NAMES_PER_PAGE as u64;
    assert_eq!(listing.advance(count, |_| Ok(())).await.unwrap(), (count, false));
    let (rest, is_done) = listing.read(2).await.unwrap();
    assert_eq!((rest.len(), is_done), (2, true));
    collection.clear().await.unwrap();
    assert!(names(&collection).await.is_empty());
}

// Threat model: Blobs
#[tokio::test]
async fn stores_objects_in_a_volume() {
    let (context, volume) = with_volume();
    check_store(&context).await;
    assert!(volume.join("blobs/a/empty").is_file());
}

// Threat model: Blobs
#[tokio::test]
async fn stores_objects_in_s3() {
    let Some(server) = SeaweedFs::start().await else { return };
    check_store(&server.context("blobs", "test-secret")).await;

    for (bucket, secret) in [("missing", "test-secret"), ("blobs", "wrong-secret")] {
        let error =
            Collection::exists(&server.context(bucket, secret), "a".into()).await.unwrap_err().to_string();
        assert!(!error.contains(secret) && !error.contains("test-id"), "{error}");
    }
    let context = server.context("blobs", "test-secret");
    let collection = Collection::open(&context, "a".into()).await.unwrap();
    drop(server);
    assert!(collection.has_object("empty".into()).await.is_err());
    assert!(collection.list().await.is_err());
}

#[tokio::test]
async fn explains_how_to_configure_a_store() {
    let error = Collection::create(&Context::new(FakeContainer::new("")), "a".into()).await.err().unwrap();
    assert!(error.to_string().contains("mount a volume at /data"), "{error}");

    let container = FakeContainer::new("[blob_store]\ntype = 'file_system'\npath = '/srv/objects/'");
    let context = Context::new(container.clone());
    Collection::create(&context, "a".into()).await.unwrap();
    assert!(container.root().join("srv/objects/a").is_dir());
}

#[tokio::test]
async fn unfinished_uploads_change_nothing() {
    let (context, volume) = with_volume();
    let staging = volume.join("blobs/.staging");
    fs::create_dir_all(&staging).unwrap();
    fs::File::create(staging.join("crashed")).unwrap().set_modified(UNIX_EPOCH).unwrap();
    let collection = Collection::create(&context, "a".into()).await.unwrap();
    put(&context, id("a", "x"), b"old").await;

    let mut dropped = Upload::new(&context).unwrap();
    dropped.set_destination(id("a", "x")).unwrap();
    write(&mut dropped, &vec![0; 1 << 20]).await;
    drop(dropped);

    context.budget().set_limit(Resource::Memory, Some(1 << 20));
    let mut failed = Upload::new(&context).unwrap();
    failed.set_destination(id("a", "x")).unwrap();
    assert!(failed.take_stream().unwrap().write(vec![0; 2 << 20].into()).is_err());
    assert!(failed.finish().await.is_err());

    assert_eq!(stream(&collection, "x").await, b"old");
    drop(collection);
    let cleaned = async {
        while fs::read_dir(&staging).unwrap().count() > 0 || context.budget().used(Resource::Memory) > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), cleaned).await.unwrap();
}

#[tokio::test]
async fn dropping_stores_a_value_only_for_components_that_never_finish() {
    let (context, _) = with_volume();
    let collection = Collection::create(&context, "a".into()).await.unwrap();
    let engine = wasmtime::Engine::default();
    for (function, is_stored) in [("finish", false), ("new-outgoing-value", true)] {
        let text = format!(
            r#"(component (import "wasi:blobstore/types@0.2.0-draft" (instance
                (export "outgoing-value" (type (sub resource)))
                (export "[static]outgoing-value.{function}" (func)))))"#
        );
        let component = Component::new(&engine, wat::parse_str(text).unwrap()).unwrap();
        let grants = Arc::<Grants>::default();
        let stores_dropped_blobs = never_finishes_blobs(&component);
        let mut upload = Upload::new(&context).unwrap();
        upload.set_destination(id("a", function)).unwrap();
        write(&mut upload, b"content").await;
        let mut table = ResourceTable::new();
        let handle = table.push(upload).unwrap();
        let mut view = View { context: &context, grants: &grants, stores_dropped_blobs, table: &mut table };
        HostOutgoingValue::drop(&mut view, handle).await.unwrap();
        assert_eq!(collection.has_object(function.into()).await.unwrap(), is_stored);
    }
}

/// A SeaweedFS server with the bucket `blobs`.
struct SeaweedFs {
    process: Child,
    endpoint: String,
    /// It creates these at fixed paths.
    sockets: Vec<String>,
    _directory: TempDir,
}

impl SeaweedFs {
    async fn start() -> Option<Self> {
        let weed = tool("weed")?;
        let curl = tool("curl")?;
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new(weed);
        command.args(["server", "-s3", "-dir=.", "-ip=127.0.0.1", "-s3.port.iceberg=0"]);
        command.args(["-master.volumeSizeLimitMB=64", "-volume.minFreeSpace=1MiB"]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        // These are below the ephemeral range, so no outgoing connection takes one before the server starts.
        let mut ports = (rand::random_range(20_000..28_000)..30_000_u16)
            .filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
        let mut endpoint = String::new();
        let mut sockets = Vec::new();
        for service in ["master", "volume", "filer", "s3"] {
            let http = ports.next().unwrap();
            let grpc = ports.next().unwrap();
            command.args([format!("-{service}.port={http}"), format!("-{service}.port.grpc={grpc}")]);
            sockets.push(format!("/tmp/seaweedfs-{service}-grpc-{grpc}.sock"));
            endpoint = format!("http://127.0.0.1:{http}");
        }
        command.env("AWS_ACCESS_KEY_ID", "test-id").env("AWS_SECRET_ACCESS_KEY", "test-secret");
        command.current_dir(&directory).env("TMPDIR", directory.path());
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let mut server = Self { process, endpoint, sockets, _directory: directory };

        let mut create_bucket = Command::new(curl);
        create_bucket.args([
            "-fs",
            "-X",
            "PUT",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-u",
            "test-id:test-secret",
        ]);
        create_bucket.args([
            "-H",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            &format!("{}/blobs", server.endpoint),
        ]);
        for _ in 0..1200 {
            if create_bucket.output().unwrap().status.success() {
                return Some(server);
            }
            assert_eq!(server.process.try_wait().unwrap(), None, "weed exited");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("failed to create the bucket");
    }

    fn context(&self, bucket: &str, secret: &str) -> Arc<Context> {
        Context::new(FakeContainer::new(&format!(
            "[blob_store]\ntype = 's3'\nendpoint = '{}'\nbucket = '{bucket}'\nprefix = 'app'\n\
             access_key_id = 'test-id'\nsecret_access_key = '{secret}'",
            self.endpoint
        )))
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        for socket in &self.sockets {
            let _ = fs::remove_file(socket);
        }
    }
}
