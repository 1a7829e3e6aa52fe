//! Reads the body of a request for a run. Files go to a spool as they arrive, so they do not fill memory.

use std::collections::HashSet;
use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody as _};
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_types::RunFile;
use coracle_cri::runs::{FILES_BYTES_MAX, FILES_MAX, PATH_BYTES_MAX, is_valid_path};
use coracle_images::Digest;
use coracle_util::fair::Share;
use coracle_util::image::Hasher;
use coracle_util::spool::Spool;
use futures::StreamExt as _;
use futures::channel::mpsc;
use multer::{Field, Multipart};

use super::Runs;
use crate::request::{REQUEST_BYTES_MAX, read_body};
use crate::uploads::Buffer;

/// How long a client may take to send a form; 408 on expiry.
const FORM_TIMEOUT: Duration = Duration::from_secs(300);
/// The most bytes of a form that are read without finding the next header or data. The parser holds them in memory.
const UNPARSED_BYTES_MAX: usize = 1 << 20;

/// What a request sends to its run.
pub(crate) struct Input {
    pub(super) module: Option<Bytes>,
    pub(super) stdin: Bytes,
    pub(super) files: Vec<RunFile>,
    /// The contents of the files, in order.
    pub(super) contents: Spool,
    hasher: Hasher,
    /// The body counts against the server's limits until the run has started or is stored.
    shares: Vec<Share>,
}

/// What a request may send besides standard input.
#[derive(Clone, Copy)]
pub(crate) struct Accepted {
    pub(crate) module: bool,
    pub(crate) files: bool,
}

/// Passes the body to the parser only when that needs more. On its own, the parser reads all that has arrived.
struct Feeder {
    body: BodyDataStream,
    parser: mpsc::UnboundedSender<Result<Bytes, Infallible>>,
}

impl Input {
    /// Identifies the files, if there are any.
    pub(super) fn files_digest(&self) -> Option<Digest> {
        let mut hasher = self.hasher.clone();
        for file in &self.files {
            hasher.update(format!("\n{} {}", file.size, file.path).as_bytes());
        }
        (!self.files.is_empty()).then(|| hasher.finish())
    }
}

impl Runs {
    /// Reads a form, if its content type is given. Any other body is the module if one is accepted, or else the input.
    pub(crate) async fn read_input(
        &self,
        mut body: Body,
        form_type: Option<&str>,
        accepted: Accepted,
    ) -> Result<Input, Status> {
        let declared = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
        let buffered = declared.unwrap_or(usize::MAX).min(REQUEST_BYTES_MAX + UNPARSED_BYTES_MAX);
        let share = self.caller.shared.run_bodies.try_take(&self.id.namespace, buffered);
        let mut input = Input {
            module: None,
            stdin: Bytes::new(),
            files: Vec::new(),
            contents: self.service.new_spool(),
            hasher: Hasher::default(),
            shares: vec![share.ok_or_else(busy)?],
        };
        match form_type {
            Some(content_type) => {
                let read = Box::pin(self.read_form(body, content_type, accepted, &mut input));
                let timed_out = |_| Status::failure(408, "Timeout", "timed out receiving the form");
                tokio::time::timeout(FORM_TIMEOUT, read).await.map_err(timed_out)??;
            }
            None if accepted.module => {
                input.module =
                    Some(self.caller.shared.uploads.receive(&self.caller, &self.id, &mut body).await?);
            }
            None => input.stdin = read_body(&mut body).await?,
        }
        Ok(input)
    }

    async fn read_form(
        &self,
        body: Body,
        content_type: &str,
        accepted: Accepted,
        input: &mut Input,
    ) -> Result<(), Status> {
        let (parser, chunks) = mpsc::unbounded();
        let mut form = Multipart::new(chunks, multer::parse_boundary(content_type).map_err(invalid_form)?);
        let mut feeder = Feeder { body: body.into_data_stream(), parser };
        let mut has_stdin = false;
        let mut paths = HashSet::new();
        while let Some(field) = feeder.feed(form.next_field()).await? {
            match field.name() {
                Some("module") if accepted.module && input.module.is_none() => {
                    input.module = Some(self.read_module(&mut feeder, field).await?);
                }
                Some("stdin") if !has_stdin => {
                    has_stdin = true;
                    input.stdin = read_stdin(&mut feeder, field).await?;
                }
                Some("file") if accepted.files => {
                    let path = file_path(&field, &mut paths)?;
                    let size = self.read_file(&mut feeder, field, input).await?;
                    input.files.push(RunFile { path, size });
                }
                Some("file") => return Err(self.requires_deploy_role("files")),
                name => return Err(invalid_form(format!("unexpected field {:?}", name.unwrap_or_default()))),
            }
        }
        if accepted.module && input.module.as_ref().is_none_or(Bytes::is_empty) {
            return Err(invalid_form("expected the field module"));
        }
        Ok(())
    }

    async fn read_module(&self, feeder: &mut Feeder, mut field: Field<'static>) -> Result<Bytes, Status> {
        let uploads = &self.caller.shared.uploads;
        crate::uploads::authorize(&self.caller, &self.id).await?;
        let mut buffer = Buffer::default();
        while let Some(chunk) = feeder.feed(field.chunk()).await? {
            uploads.append(&self.id.namespace, &mut buffer, &chunk)?;
        }
        Ok(Bytes::from_owner(buffer))
    }

    /// Returns the size.
    async fn read_file(
        &self,
        feeder: &mut Feeder,
        mut field: Field<'static>,
        input: &mut Input,
    ) -> Result<u64, Status> {
        let start = input.contents.len();
        while let Some(chunk) = feeder.feed(field.chunk()).await? {
            if input.contents.len() + chunk.len() as u64 > FILES_BYTES_MAX {
                return Err(Status::too_large(format!(
                    "limit of all files is {} MiB",
                    FILES_BYTES_MAX >> 20
                )));
            }
            let share = self.caller.shared.run_files.try_take(&self.id.namespace, chunk.len());
            input.shares.push(share.ok_or_else(busy)?);
            input.hasher.update(&chunk);

            let failed = |error| Status::service_unavailable(format!("failed to buffer the files: {error}"));
            input.contents.append(chunk).await.map_err(failed)?;
        }
        Ok(input.contents.len() - start)
    }
}

impl Feeder {
    /// Completes a step of the parser.
    async fn feed<T>(&mut self, step: impl Future<Output = multer::Result<T>>) -> Result<T, Status> {
        let mut step = std::pin::pin!(step);
        let mut fed_bytes = 0;
        loop {
            let chunk = tokio::select! {
                biased;
                result = &mut step => return result.map_err(invalid_form),
                chunk = self.body.next(), if !self.parser.is_closed() => chunk,
            };
            match chunk {
                None => self.parser.close_channel(),
                Some(Err(error)) => {
                    return Err(Status::bad_request(format!("failed to read the form: {error}")));
                }
                Some(Ok(_)) if fed_bytes > UNPARSED_BYTES_MAX => {
                    return Err(invalid_form("expected a boundary"));
                }
                Some(Ok(chunk)) => {
                    fed_bytes += chunk.len();
                    let _ = self.parser.unbounded_send(Ok(chunk));
                }
            }
        }
    }
}

async fn read_stdin(feeder: &mut Feeder, mut field: Field<'static>) -> Result<Bytes, Status> {
    let mut stdin = Vec::new();
    while let Some(chunk) = feeder.feed(field.chunk()).await? {
        stdin.extend_from_slice(&chunk);
        if stdin.len() > REQUEST_BYTES_MAX {
            return Err(Status::too_large(format!("limit of stdin is {REQUEST_BYTES_MAX} bytes")));
        }
    }
    Ok(stdin.into())
}

fn file_path(field: &Field<'_>, earlier: &mut HashSet<String>) -> Result<String, Status> {
    let path = field.file_name().ok_or_else(|| invalid_form("the field file has no filename"))?;
    if !is_valid_path(path) {
        return Err(invalid_form(format!(
            "invalid filename {path:.300?}: expected a relative path of up to {PATH_BYTES_MAX} bytes, without \
             backslashes, control characters, or the components . and .."
        )));
    }
    if !earlier.insert(path.to_owned()) {
        return Err(invalid_form(format!("two files are named {path:?}")));
    }
    if earlier.len() > FILES_MAX {
        return Err(Status::too_large(format!("limit is {FILES_MAX} files")));
    }
    Ok(path.to_owned())
}

fn busy() -> Status {
    Status::too_many_requests("too much input of runs in flight, please try again later", 1)
}

fn invalid_form(cause: impl std::fmt::Display) -> Status {
    Status::bad_request(format!("invalid form: {cause}"))
}
