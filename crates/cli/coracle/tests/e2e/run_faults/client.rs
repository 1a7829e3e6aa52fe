//! A client of the REST API, which starts one run and records what it learns about it.
//!
//! It repeats a request for a run only if that has an idempotency key. Once it has the run's name, it insists on a
//! result.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use coracle_apps_api::Run;
use serde_json::Value;

use super::plan::{Request, Response};
use crate::harness::{send, send_json};

pub(super) const API: &str = "/coracle/v1/namespaces/default";
pub(super) const OUTPUT_FILE: &str = "result";
const CLI: &[u8] = include_bytes!("../../../../../../wasm-samples/prebuilt/cli.wasm");
const BOUNDARY: &str = "boundary-of-the-run-faults-test";
/// These lines have more than the 16 KiB that a Run holds.
const LONG_OUTPUT_LINES: usize = 2000;

/// How long a client may take, including any stream. With a lost node, one takes up to three minutes.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(420);
/// The pause before a client tries the next server.
const FAILOVER_PAUSE: Duration = Duration::from_millis(300);
/// Short enough that faults turn some responses into 202.
const WAIT: &str = "wait=true&timeout=10s";
const RETENTION: Duration = Duration::from_secs(24 * 3600);
const DEFAULT_RETENTION: Duration = Duration::from_secs(3600);

/// What a client has observed.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) request: Request,
    /// The finished run, unless the request got no response.
    pub(super) result: Option<Run>,
    /// The finished run at the end of a stream, with the output of that stream.
    pub(super) streamed: Option<Run>,
    /// Until when the run must exist. One that was delivered with its response can be deleted or lost at any time.
    pub(super) retained_until: Instant,
}

struct Client<'a> {
    servers: &'a [kube::Client],
    /// The server that gets the next request.
    server: usize,
    request: Request,
}

pub(super) async fn execute(servers: &[kube::Client], request: Request) -> Result<Record> {
    let mut client = Client { servers, server: request.server, request };
    let finished = tokio::time::timeout(CLIENT_TIMEOUT, client.run()).await;
    let record = finished.with_context(|| format!("the run or its stream has not ended: {request:?}"))?;
    record.with_context(|| format!("{request:?}"))
}

impl Client<'_> {
    async fn run(&mut self) -> Result<Record> {
        let request = self.request;
        let mut record = Record { request, result: None, streamed: None, retained_until: Instant::now() };
        let Some((code, body)) = self.submit().await? else { return Ok(record) };
        if request.style.has_retention {
            record.retained_until += RETENTION;
        } else if code == 202 {
            record.retained_until += DEFAULT_RETENTION;
        }

        let run = if request.style.response == Response::Stream {
            let (first, last) = parse_stream(&request, &body)?;
            record.streamed = last;
            self.result(&first.name).await?
        } else {
            let run: Run = serde_json::from_str(&body)?;
            if run.is_finished() { run } else { self.result(&run.name).await? }
        };

        if request.style.has_key {
            self.server = (self.server + 1) % self.servers.len();
            let (code, body) = self.submit().await?.context("no response")?;
            let repeated: Run = serde_json::from_str(&body)?;
            ensure!(code == 201 && repeated.name == run.name, "the key has started another run: {body}");
        }
        record.result = Some(run);
        Ok(record)
    }

    /// Returns the response that accepts the run. After a failure, a run without a key may or may not execute.
    async fn submit(&mut self) -> Result<Option<(u16, String)>> {
        loop {
            let request = self.request.to_http()?;
            match send(&self.servers[self.server], request).await {
                Ok((code @ (201 | 202), body)) => return Ok(Some((code, body))),
                Ok((422, body)) => bail!("the request was rejected: {body}"),
                Ok((code, body)) => println!("run {}: {code}: {body}", self.request.token),
                Err(_) => {}
            }
            if !self.request.style.has_key {
                return Ok(None);
            }
            self.fail_over().await;
        }
    }

    /// Waits until an acknowledged run has finished.
    async fn result(&mut self, name: &str) -> Result<Run> {
        let path = format!("{}/{name}?{WAIT}", self.request.collection());
        loop {
            let response = send_json(&self.servers[self.server], "GET", &path, &Value::Null).await;
            match response {
                Ok((200, body)) => {
                    let run: Run = serde_json::from_str(&body)?;
                    if run.is_finished() {
                        return Ok(run);
                    }
                }
                Ok((404, body)) => bail!("the acknowledged run {name} is lost: {body}"),
                Ok(_) | Err(_) => {}
            }
            self.fail_over().await;
        }
    }

    async fn fail_over(&mut self) {
        self.server = (self.server + 1) % self.servers.len();
        tokio::time::sleep(FAILOVER_PAUSE).await;
    }
}

impl Request {
    /// The path of the runs that this one belongs to.
    pub(super) fn collection(self) -> String {
        if self.is_module { format!("{API}/runs") } else { format!("{API}/apps/job/runs") }
    }

    /// The standard output of a complete execution. Standard error is a line with the token.
    pub(super) fn expected_stdout(self) -> String {
        let token = self.token;
        let mut lines = vec![token.to_string()];
        if self.has_long_output {
            lines.extend((0..LONG_OUTPUT_LINES).map(|number| format!("line {number}")));
        }
        if self.has_files {
            lines.push(format!("file {token}"));
        }
        lines.push(format!("input {token}\n"));
        lines.join("\n")
    }

    fn to_http(self) -> Result<http::Request<Vec<u8>>> {
        let mut builder = http::Request::post(format!("{}?{}", self.collection(), self.query()));
        if self.style.has_key {
            builder = builder.header("idempotency-key", self.token);
        }
        let stdin = format!("input {}\n", self.token);
        if !self.is_module && !self.has_files {
            return Ok(builder
                .header("content-type", "application/octet-stream")
                .body(stdin.into_bytes())?);
        }

        let file = format!("file {}\n", self.token);
        let mut fields = vec![(r#"name="stdin""#, stdin.as_bytes())];
        if self.has_files {
            fields.push((r#"name="file"; filename="input""#, file.as_bytes()));
        }
        if self.is_module {
            fields.push((r#"name="module""#, CLI));
        }

        let mut form = Vec::new();
        for (disposition, content) in fields {
            let head = format!("--{BOUNDARY}\r\nContent-Disposition: form-data; {disposition}\r\n\r\n");
            form.extend_from_slice(head.as_bytes());
            form.extend_from_slice(content);
            form.extend_from_slice(b"\r\n");
        }
        form.extend_from_slice(format!("--{BOUNDARY}--\r\n").as_bytes());
        Ok(builder.header("content-type", format!("multipart/form-data; boundary={BOUNDARY}")).body(form)?)
    }

    fn query(self) -> String {
        let mut parameters: Vec<String> = self.steps().iter().map(|step| format!("arg={step}")).collect();
        match self.style.response {
            Response::Wait => parameters.push(WAIT.to_owned()),
            Response::Stream => parameters.push("stream=true".to_owned()),
            Response::Detach => {}
        }
        parameters.push(format!("retries={}", self.style.retries));
        if self.style.has_retention {
            parameters.push(format!("retention={}s", RETENTION.as_secs()));
        }
        // With the default limit, the machine's memory would decide how many pods fit.
        if self.is_module {
            parameters.push("memory=32Mi".to_owned());
        }
        parameters.join("&")
    }

    /// The arguments of the `cli` sample. The first step counts the execution.
    fn steps(self) -> Vec<String> {
        let token = self.token;
        let mut steps = vec![format!("append:/ledger/{token}=x"), format!("echo:{token}")];
        if self.has_long_output {
            steps.push(format!("lines:{LONG_OUTPUT_LINES}"));
        }
        steps.push(format!("sleep:{}", self.sleep_ms));
        if self.has_files {
            steps.extend(["cat:input".to_owned(), format!("write:/output/{OUTPUT_FILE}={token}")]);
        }
        steps.extend(["stdin".to_owned(), format!("err:{token}"), format!("exit:{}", self.exit_code)]);
        steps
    }
}

/// Returns the run of a stream's first line, and the finished run with the streamed output, unless the stream has
/// failed.
fn parse_stream(request: &Request, body: &str) -> Result<(Run, Option<Run>)> {
    let events = body.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let [first, pieces @ .., last] = events.as_slice() else { bail!("the stream has no last line: {body}") };
    let text = |stream: &str| pieces.iter().filter_map(|piece| piece[stream].as_str()).collect::<String>();
    let stdout = text("stdout");
    ensure!(request.expected_stdout().starts_with(&stdout), "the stream has wrong output: {body}");

    let first: Run = serde_json::from_value(first["run"].clone())?;
    if last["error"].is_object() {
        return Ok((first, None));
    }
    let mut last: Run = serde_json::from_value(last["run"].clone())?;
    last.output.stdout = Some(stdout);
    last.output.stderr = Some(text("stderr"));
    Ok((first, Some(last)))
}
