//! The request that starts a run. Its body is the module, the standard input, or a form (RFC 7578) that streams files.

use std::future::ready;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::PathBuf;

use anyhow::Result;
use coracle_cri::runs::CHUNK_BYTES_MAX;
use coracle_dialer::http_client::{Body, full};
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use http::Request;
use http::header::CONTENT_TYPE;
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use tokio_util::io::ReaderStream;

use super::InputFiles;
use crate::cli::RunLimits;
use crate::commands::app::client::escape;

type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// A request that starts a run.
#[derive(Default)]
pub(crate) struct Start {
    pub(crate) parameters: Vec<(&'static str, String)>,
    pub(crate) idempotency_key: Option<String>,
    /// A module or an archive to upload.
    pub(crate) module: Option<Vec<u8>>,
    pub(crate) stdin: Vec<u8>,
    pub(crate) files: InputFiles,
}

impl Start {
    pub(crate) fn with_limits(limits: &RunLimits) -> Self {
        let mut parameters: Vec<_> = limits.env.iter().map(|variable| ("env", variable.clone())).collect();
        for (name, value) in
            [("memory", &limits.memory), ("cpu", &limits.cpu), ("timeLimit", &limits.time_limit)]
        {
            parameters.extend(value.clone().map(|value| (name, value)));
        }
        Self { parameters, ..Self::default() }
    }

    /// `path` is that of the collection of runs.
    pub(super) fn into_request(self, path: &str) -> Result<Request<Body>> {
        let query: Vec<_> =
            self.parameters.iter().map(|(name, value)| format!("{name}={}", escape(value))).collect();
        let mut request = Request::post(format!("{path}?{}", query.join("&")));
        if let Some(key) = &self.idempotency_key {
            request = request.header("idempotency-key", key.as_str());
        }

        let is_form = !self.files.by_name.is_empty() || (self.module.is_some() && !self.stdin.is_empty());
        if !is_form {
            return Ok(request.body(full(self.module.unwrap_or(self.stdin)))?);
        }
        let boundary = random_boundary();
        let body = Body::new(StreamBody::new(self.into_form(&boundary).map_ok(Frame::data)));
        Ok(request.header(CONTENT_TYPE, format!("multipart/form-data; boundary={boundary}")).body(body)?)
    }

    /// The server reads the fields in this order.
    fn into_form(self, boundary: &str) -> Chunks {
        let mut fields: Vec<(String, Chunks)> = Vec::new();
        if let Some(module) = self.module {
            fields.push((r#"name="module""#.to_owned(), chunk(module)));
        }
        if !self.stdin.is_empty() {
            fields.push((r#"name="stdin""#.to_owned(), chunk(self.stdin)));
        }
        for (name, path) in self.files.by_name {
            // A valid name has no backslashes or line breaks.
            let quoted = name.replace('"', "\\\"");
            fields.push((format!("name=\"file\"; filename=\"{quoted}\""), file_chunks(path)));
        }

        let mut pieces = Vec::new();
        for (parameters, content) in fields {
            pieces
                .push(chunk(format!("--{boundary}\r\nContent-Disposition: form-data; {parameters}\r\n\r\n")));
            pieces.push(content);
            pieces.push(chunk("\r\n"));
        }
        pieces.push(chunk(format!("--{boundary}--\r\n")));
        stream::iter(pieces).flatten().boxed()
    }
}

/// 128 bits that no content can predict. Each `RandomState` has its own secret keys.
fn random_boundary() -> String {
    let random = || RandomState::new().hash_one(0_u8);
    format!("{:016x}{:016x}", random(), random())
}

fn chunk(bytes: impl Into<Bytes>) -> Chunks {
    let bytes: Bytes = bytes.into();
    stream::once(ready(io::Result::Ok(bytes))).boxed()
}

/// The file is opened only when its turn comes.
fn file_chunks(path: PathBuf) -> Chunks {
    let context = format!("failed to read {}", path.display());
    stream::once(tokio::fs::File::open(path))
        .map_ok(|file| ReaderStream::with_capacity(file, CHUNK_BYTES_MAX))
        .try_flatten()
        .map_err(move |error: io::Error| io::Error::new(error.kind(), format!("{context}: {error}")))
        .boxed()
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    /// The body, with `B` in place of the boundary that the content type names.
    async fn body_of(start: Start) -> Result<String> {
        let (parts, body) = start.into_request("/runs")?.into_parts();
        let text = String::from_utf8(body.collect().await?.to_bytes().to_vec())?;
        let Some(content_type) = parts.headers.get(CONTENT_TYPE) else { return Ok(text) };
        Ok(text.replace(content_type.to_str()?.trim_start_matches("multipart/form-data; boundary="), "B"))
    }

    #[tokio::test]
    async fn module_or_input_alone_is_the_body() -> Result<()> {
        assert_eq!(body_of(Start { module: Some(b"code".to_vec()), ..Start::default() }).await?, "code");
        assert_eq!(body_of(Start { stdin: b"text".to_vec(), ..Start::default() }).await?, "text");
        Ok(())
    }

    #[tokio::test]
    async fn form_has_the_module_then_the_input_then_the_files() -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), "1,2")?;
        let start = Start {
            module: Some(b"code".to_vec()),
            stdin: b"text".to_vec(),
            files: InputFiles::find(&[format!("in/\"a\".csv={}", file.path().display())])?,
            ..Start::default()
        };

        let expected = concat!(
            "--B\r\nContent-Disposition: form-data; name=\"module\"\r\n\r\ncode\r\n",
            "--B\r\nContent-Disposition: form-data; name=\"stdin\"\r\n\r\ntext\r\n",
            "--B\r\nContent-Disposition: form-data; name=\"file\"; filename=\"in/\\\"a\\\".csv\"\r\n\r\n1,2\r\n",
            "--B--\r\n",
        );
        assert_eq!(body_of(start).await?, expected);
        Ok(())
    }
}
