//! The `/shell` and `/upload` endpoints of `netexec`.

use std::fs;

use serde_json::json;
use wstd::io::AsyncInputStream;
use wstd::runtime::AsyncPollable;

use crate::host::permissions;
use crate::host::processes::{self, Command, ErrorCode, Input, Output, Pipe};
use crate::http::{Request, Response, header};
use crate::log::log;

/// The shell path. In this image it resolves to the toolbox.
const SHELL: &str = "/bin/sh";
/// Read buffer size.
const CHUNK_BYTES: usize = 16 << 10;
/// The directory for uploaded files.
const UPLOADS: &str = "/uploads";

/// `/shell?cmd=…` (or `shellCommand=…`): runs a command and returns its output and any error.
pub async fn run(request: &Request) -> Response {
    let command = Some(request.value("shellCommand")).filter(|text| !text.is_empty());
    let command = command.unwrap_or_else(|| request.value("cmd"));
    let (output, error) = match execute(&command).await {
        Ok((output, 0)) => (output, None),
        Ok((output, code)) => (output, Some(format!("exit status {code}"))),
        Err(reason) => (String::new(), Some(reason)),
    };
    let mut reply = serde_json::Map::new();
    if !output.is_empty() {
        reply.insert("output".to_owned(), json!(output));
    }
    if let Some(error) = error {
        reply.insert("error".to_owned(), json!(error));
    }
    let reply = json!(reply).to_string();
    log!("Output: {reply}");
    Response::ok(reply)
}

/// Runs a command and returns its combined stdout and stderr, and its exit code.
async fn execute(command: &str) -> Result<(String, u8), String> {
    let pipe = Pipe::new();
    let output = AsyncInputStream::new(pipe.reader());
    let command = Command {
        arguments: vec![SHELL.to_owned(), "-c".to_owned(), command.to_owned()],
        environment: std::env::vars().collect(),
        working_directory: std::env::var("PWD").unwrap_or_else(|_| "/".to_owned()),
        stdin: Input::Empty,
        stdout: Output::Pipe(&pipe),
        stderr: Output::Pipe(&pipe),
    };
    let process = processes::spawn(&command).map_err(|code| match code {
        ErrorCode::NotFound => format!("{SHELL}: not found in the image"),
        ErrorCode::TooManyProcesses => "the container has too many processes".to_owned(),
        other => format!("failed to start {SHELL}: {other:?}"),
    })?;
    // The reader sees EOF only after every write handle is dropped.
    drop(command);
    drop(pipe);
    let mut written = Vec::new();
    let mut chunk = [0; CHUNK_BYTES];
    while let Ok(count @ 1..) = output.read(&mut chunk).await {
        written.extend_from_slice(&chunk[..count]);
    }
    let code = loop {
        if let Some(code) = process.exit_code() {
            break code;
        }
        AsyncPollable::new(process.subscribe()).wait_for().await;
    };
    Ok((String::from_utf8_lossy(&written).into_owned(), code))
}

/// `/upload`: stores the `file` part of a multipart form.
pub fn upload(request: &Request) -> Response {
    let stored = file_part(request).ok_or("Unable to upload file.".to_owned()).and_then(store_upload);
    match stored {
        Ok(path) => Response::new(201, json!({ "output": path }).to_string()),
        Err(reason) => Response::ok(json!({ "error": reason }).to_string()),
    }
}

fn store_upload(content: &[u8]) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("Unable to write file: {error}");
    fs::create_dir_all(UPLOADS).map_err(failed)?;
    let free = (1..)
        .map(|number: u64| format!("{UPLOADS}/upload{number}"))
        .find(|path| !fs::exists(path).unwrap_or(false));
    let path = free.unwrap_or_default();
    fs::write(&path, content).map_err(failed)?;
    permissions::set_mode(&path, 0o700).map_err(|code| format!("Unable to chmod file: {code:?}"))?;
    log!("Wrote upload to {path}");
    Ok(path)
}

/// Returns the content of the `file` part of a multipart form.
fn file_part(request: &Request) -> Option<&[u8]> {
    let kind = header(&request.headers, "Content-Type")?;
    let boundary = kind.split_once("boundary=")?.1.split(';').next()?.trim_matches('"');
    let mark = format!("--{boundary}");
    let body = &request.body;
    let mut begin = find(body, mark.as_bytes())? + mark.len();
    let end = format!("\r\n{mark}");
    loop {
        let part = &body[begin..];
        let length = find(part, end.as_bytes())?;
        let head = find(&part[..length], b"\r\n\r\n")?;
        if find(&part[..head], b"name=\"file\"").is_some() {
            return Some(&part[head + 4..length]);
        }
        begin += length + end.len();
    }
}

fn find(text: &[u8], part: &[u8]) -> Option<usize> {
    text.windows(part.len()).position(|window| window == part)
}
