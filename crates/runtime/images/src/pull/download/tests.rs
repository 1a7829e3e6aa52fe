//! Tests delta downloads against the real encoder, over a link that counts bytes and can fail.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

struct Link {
    dir: tempfile::TempDir,
    content: Content,
    base: Content,
    encoder: delta::Encoder,
    /// Bytes until the link fails.
    allowance: AtomicUsize,
}

impl Source for Link {
    fn host(&self) -> String {
        "test".to_owned()
    }

    fn get(&self, headers: HeaderMap) -> BoxFuture<'_, Result<SourceResponse, RegistryError>> {
        Box::pin(async move {
            let allowance @ 1.. = self.allowance.load(Ordering::Relaxed) else {
                return Err(RegistryError::Invalid { host: self.host(), problem: "offline".to_owned() });
            };
            let (offset, bases) = delta::parse_request(&headers).unwrap();
            let base = bases.contains(&self.base.name).then(|| self.base.clone());
            let response = Response::builder().header(delta::HEADER, delta::header_value(base.as_slice()));
            let mut frame =
                self.encoder.segment("", self.content.clone(), offset, base).await.unwrap().unwrap();
            frame.truncate(allowance);
            self.allowance.fetch_sub(frame.len(), Ordering::Relaxed);
            let chunks: Vec<_> = frame.chunks(5000).map(|chunk| Ok(frame.slice_ref(chunk))).collect();
            Ok(response.body(futures::stream::iter(chunks).boxed()).unwrap())
        })
    }
}

impl Link {
    fn new(old: &[u8], new: &[u8]) -> Self {
        let base = content(old);
        let content = content(new);
        let dir = tempfile::tempdir().unwrap();
        Self { dir, content, base, encoder: delta::Encoder::default(), allowance: 0.into() }
    }

    /// Downloads as a newly started process would.
    async fn download(&self, base: &Content, allowance: usize) -> Result<(), PullError> {
        self.allowance.store(allowance, Ordering::Relaxed);
        let path = self.dir.path().join("part");
        let progress = Progress::default();
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path).unwrap();
        let blob = Blob { digest: self.content.name, size: self.content.size };
        Download::resume(self, blob, (&path, file), &progress)
            .await?
            .run(Some(std::slice::from_ref(base)))
            .await?;
        assert_eq!(Digest::of(&std::fs::read(&path).unwrap()), blob.digest);
        Ok(())
    }
}

fn content(bytes: &[u8]) -> Content {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    Content::open(Digest::of(bytes), file.path(), 0).unwrap()
}

/// Returns incompressible bytes.
fn noise(seed: u64, length: u64) -> Vec<u8> {
    let blocks = (0..length / 32).map(|index| *Digest::of(&((seed << 32) | index).to_be_bytes()).as_bytes());
    blocks.collect::<Vec<_>>().concat()
}

#[tokio::test]
async fn interrupted_delta_resumes_after_a_restart() {
    let old = noise(1, 4_500_000);
    let link = Link::new(&old, &[&noise(2, 600_000)[..], &old].concat());
    link.download(&link.base, 400_000).await.unwrap_err();
    link.download(&link.base, 250_000).await.unwrap();
}

#[tokio::test]
async fn content_is_compressed_if_the_server_lacks_the_base() {
    Link::new(b"old", &vec![0; 1 << 20]).download(&content(b"unknown"), 1000).await.unwrap();
}

#[tokio::test]
async fn recovers_from_a_corrupt_base_or_partial_file() {
    let old = noise(1, 50_000);
    let link = Link::new(&old, &old[1..]);
    let mut corrupt = content(&noise(2, 50_000));
    corrupt.name = link.base.name;
    link.download(&corrupt, 60_000).await.unwrap();
    std::fs::write(link.dir.path().join("part"), [0; 4096]).unwrap();
    link.download(&link.base, 60_000).await.unwrap();
}

#[tokio::test]
async fn rejects_content_with_another_digest() {
    let mut link = Link::new(b"old", b"new");
    link.content.name = Digest::of(b"expected");
    assert!(matches!(link.download(&link.base, 1000).await, Err(PullError::Corrupt { .. })));
}
