//! The index and the archive that `setup-envtest` and envtest's `DownloadBinaryAssets` fetch, on loopback.
//!
//! Both unpack regular files only, so the archive contains this binary twice. It is not compressed beyond gzip's
//! framing: it never leaves the machine.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use axum::body::Body;
use axum::routing::get;
use coracle_cli_support::lifecycle::shutdown_signal;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha512};
use tokio_util::sync::CancellationToken;

use super::Asset;

const INDEX_PATH: &str = "/envtest-releases.yaml";
const ARCHIVE_PATH: &str = "/envtest.tar.gz";
/// Bytes of the archive that are read at a time.
const CHUNK_BYTES: usize = 256 * 1024;
/// Maximum connections. A further one replaces the oldest.
const CONNECTIONS_MAX: usize = 128;

pub(super) async fn run(assets: &[Asset], port: u16, mut versions: Vec<String>) -> Result<()> {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener.with_context(|| format!("failed to listen on port {port}"))?;
    let base = format!("http://{}", listener.local_addr()?);
    let mut archive = pack(assets).context("failed to create the assets archive")?;
    let hash = sha512(&mut archive)?;
    versions.extend(coracle_api::VERSION.split('+').next().map(str::to_owned));
    let index = index(&versions, &hash, &format!("{base}{ARCHIVE_PATH}")).to_string();
    let archive = Arc::new(archive);
    let routes = axum::Router::new()
        .route(INDEX_PATH, get(async move || index))
        .route(ARCHIVE_PATH, get(async move || body(archive)));
    let shutdown = shutdown_signal();
    println!("{base}{INDEX_PATH}");
    let serving =
        coracle_cli_support::listener::serve(listener, CONNECTIONS_MAX, routes, CancellationToken::new());
    tokio::select! {
        () = serving => Ok(()),
        signaled = shutdown => signaled,
    }
}

/// Builds the archive in an unnamed temporary file, which disappears however the process exits.
fn pack(assets: &[Asset]) -> Result<File> {
    let mut archive = tar::Builder::new(GzEncoder::new(tempfile::tempfile()?, Compression::none()));
    archive.mode(tar::HeaderMode::Deterministic);
    // A sparse entry would not count as a regular file.
    archive.sparse(false);
    for (name, program) in assets {
        let added = archive.append_path_with_name(program, format!("controller-tools/envtest/{name}"));
        added.with_context(|| format!("failed to archive {}", program.display()))?;
    }
    Ok(archive.into_inner()?.finish()?)
}

fn sha512(file: &mut File) -> io::Result<String> {
    file.rewind()?;
    let mut hash = Sha512::new();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match file.read(&mut chunk)? {
            0 => return Ok(hex::encode(hash.finalize())),
            count => hash.update(&chunk[..count]),
        }
    }
}

/// Builds the release index as JSON, which is valid YAML. Uses Go's platform names.
fn index(versions: &[String], hash: &str, url: &str) -> Value {
    let os = if cfg!(target_os = "macos") { "darwin" } else { std::env::consts::OS };
    let arch = coracle_util::host::architecture();
    let release =
        |version| json!({format!("envtest-{version}-{os}-{arch}.tar.gz"): {"hash": hash, "selfLink": url}});
    let releases: serde_json::Map<_, _> =
        versions.iter().map(|version| (version.clone(), release(version))).collect();
    json!({ "releases": releases })
}

/// Streams the file with positional reads, since concurrent downloads share it.
fn body(file: Arc<File>) -> Body {
    Body::from_stream(futures::stream::try_unfold((file, 0), async |(file, offset)| {
        let read = tokio::task::spawn_blocking(move || {
            let mut chunk = vec![0; CHUNK_BYTES];
            let count = file.read_at(&mut chunk, offset)?;
            chunk.truncate(count);
            io::Result::Ok((count > 0).then_some((chunk, (file, offset + count as u64))))
        });
        read.await?
    }))
}
