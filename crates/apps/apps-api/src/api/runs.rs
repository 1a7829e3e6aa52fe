//! The routes for the runs of an application, and for those of modules outside any application. Only starting a run
//! differs between the two.

use std::ops::RangeInclusive;
use std::time::Duration;

use aide::axum::ApiRouter;
use aide::axum::routing::{ApiMethodRouter, get_with, post_with};
use aide::generate::GenContext;
use aide::openapi::{self, Operation, ReferenceOr};
use aide::operation::ParamLocation;
use aide::transform::TransformOperation;
use aide::{OperationInput, OperationOutput};
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, FromRequest as _, FromRequestParts, Multipart, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_types::settings::{self, Change};
use futures::FutureExt as _;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde_json::json;

use super::content::{Content, Format};
use super::parameters::{self, Page, Paging, Parameters, Path, Wait};
use super::reply::{BINARY, Binary, Reply, Responses, binary_schema, media};
use super::{APP_PATH, Failure, NAMESPACE_PATH, Result};
use crate::caller::Caller;
use crate::invalid::{invalid, parse_duration};
use crate::request::{REQUEST_BYTES_MAX, read_body};
use crate::runs::output::Stream;
use crate::runs::start::{Program, RETENTION_DEFAULT, Start, TIME_LIMIT_MAX};
use crate::runs::{Run, Runs};

const EVENTS: &str = "application/x-ndjson";
const FORM: &str = "multipart/form-data";
const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
const KEY_BYTES_MAX: usize = 255;
const TIME_LIMITS: RangeInclusive<Duration> = Duration::from_secs(1)..=TIME_LIMIT_MAX;
/// A waiting client needs a moment to read the result.
const RETENTIONS: RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_secs(24 * 3600);
/// How long a stream waits for its run to start, and for the result after the output has ended.
const STREAM_PATIENCE: Duration = Duration::from_secs(1800);

pub(super) fn routes() -> ApiRouter {
    let of_app = post_with(run_app, |operation| {
        starting(named(operation, "runApp", "Run a job, or a command with an application's code"))
    });
    let of_modules = post_with(run_module, |operation| {
        starting(named(operation, "runModule", "Run a module outside any application"))
            .description("The module gets no credentials, and no network unless the request asks for it.")
    });
    collection(APP_PATH, "App", of_app).merge(collection(NAMESPACE_PATH, "Module", of_modules))
}

/// `kind` distinguishes the operations' IDs.
fn collection(parent: &str, kind: &str, start: ApiMethodRouter) -> ApiRouter {
    let id = |verb: &str, suffix: &str| format!("{verb}{kind}Run{suffix}");
    let routes = [
        ("", start.get_with(list, |operation| named(operation, &id("list", "s"), "List runs, newest first"))),
        ("/{run}", get_with(get, |operation| named(operation, &id("get", ""), "Get a run and its output"))),
        ("/{run}/cancel", post_with(cancel, |operation| named(operation, &id("cancel", ""), "Cancel a run"))),
        (
            "/{run}/stdout",
            get_with(stdout, |operation| named(operation, &id("get", "Stdout"), "Read standard output")),
        ),
        (
            "/{run}/stderr",
            get_with(stderr, |operation| named(operation, &id("get", "Stderr"), "Read standard error")),
        ),
        (
            "/{run}/attach",
            get_with(attach, |operation| {
                named(operation, &id("attach", ""), "Connect to the streams of a run").description(
                    "Opens a WebSocket with the protocol v5.channel.k8s.io, once a run with attach=true is Running.",
                )
            }),
        ),
    ];
    let mut router = ApiRouter::new();
    for (suffix, methods) in routes {
        router = router.api_route(&format!("{parent}/runs{suffix}"), methods);
    }
    router
}

fn named<'a>(operation: TransformOperation<'a>, id: &str, summary: &str) -> TransformOperation<'a> {
    operation.id(id).tag("Runs").summary(summary)
}

fn starting(mut operation: TransformOperation<'_>) -> TransformOperation<'_> {
    let responses = &mut operation.inner_mut().responses.get_or_insert_default().responses;
    if let Some(ReferenceOr::Item(created)) = responses.get_mut(&openapi::StatusCode::Code(201)) {
        "The run, which has succeeded or failed. With stream=true, its events."
            .clone_into(&mut created.description);
        created.content.insert(EVENTS.to_owned(), media(json_schema!({"type": "string"})));
    }
    operation.response_with::<202, Reply<Run>, _>(|response| {
        response.description("The run, which has not finished.")
    })
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
struct RunOptions {
    /// Arguments, which replace those of the application.
    arg: Vec<String>,
    /// Additional environment variables, each as NAME=VALUE.
    env: Vec<String>,
    /// The memory limit, such as 128Mi. The default is that of the application, or 256Mi for a module.
    memory: Option<String>,
    /// The CPU limit, such as 500m.
    cpu: Option<String>,
    /// How long each attempt may run, from 1s to 24h. The default is 24h for an application, and 10m for a module.
    time_limit: Option<String>,
    /// How often to run it again after a failure. The default is 0.
    #[schemars(range(max = 10))]
    retries: u8,
    /// How long the run remains after it has finished, from 10s to 24h. The default is 1h.
    retention: Option<String>,
    /// Responds with lines of JSON: an object with the field run, objects with pieces of the output, and an object with
    /// the field run or error.
    stream: bool,
    /// Delays the start until the client attaches. The output goes only to that client, and the run stops if it
    /// disconnects.
    attach: bool,
    /// Makes the streams of an attached run a terminal.
    tty: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct CommandOption {
    /// A program in the application's image, and its arguments. An application of any type can run a command.
    command: Vec<String>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ModuleOptions {
    /// An image to run instead of an uploaded module. The request body is then the standard input.
    image: Option<String>,
    /// Gives the module the network of an ordinary pod.
    network: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct FollowOption {
    /// Waits for the run to start, and streams the output until it exits.
    follow: bool,
}

struct IdempotencyKey(Option<String>);

struct StandardInput;

impl Format for StandardInput {
    const DESCRIPTION: &'static str = "The standard input, of up to 1 MiB.";
    const IS_REQUIRED: bool = false;
}

struct Module;

impl Format for Module {
    const DESCRIPTION: &'static str =
        "A module or an archive, or a form with that and up to 1 MiB of standard input.";
    const IS_REQUIRED: bool = false;

    fn media_types(_: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        let fields = json!({"module": binary_schema(), "stdin": binary_schema()});
        let form = json_schema!({"type": "object", "required": ["module"], "properties": fields});
        vec![(BINARY, binary_schema()), (FORM, form)]
    }
}

/// The response that upgrades a connection.
struct Upgrade(Response);

async fn run_app(
    path: Path,
    Parameters(CommandOption { command }): Parameters<CommandOption>,
    Parameters(options): Parameters<RunOptions>,
    Wait(timeout): Wait,
    key: IdempotencyKey,
    caller: Caller,
    mut content: Content<StandardInput>,
) -> Result<Reply<Run, 201>> {
    if !command.is_empty() && !options.arg.is_empty() {
        return Err(Status::bad_request("parameters command and arg cannot be combined").into());
    }
    let runs = open(caller, "create", &path).await?;
    let stdin = read_body(&mut content.body).await?;
    start(runs, Program::Release { command }, stdin, options, key, timeout).boxed().await
}

async fn run_module(
    path: Path,
    Parameters(ModuleOptions { image, network }): Parameters<ModuleOptions>,
    Parameters(options): Parameters<RunOptions>,
    Wait(timeout): Wait,
    key: IdempotencyKey,
    caller: Caller,
    mut content: Content<Module>,
) -> Result<Reply<Run, 201>> {
    let runs = open(caller, "create", &path).await?;
    if let Some(image) = image {
        if content.media_type() == FORM {
            return Err(Status::bad_request("parameter image cannot be combined with a form").into());
        }
        if image.parse::<coracle_images::Reference>().is_err() {
            return Err(invalid("image", &image, "an image reference").into());
        }
        let stdin = read_body(&mut content.body).await?;
        let program = Program::Module { image, package: None, has_network: network };
        return start(runs, program, stdin, options, key, timeout).boxed().await;
    }

    // The upload counts against the server's memory budget until the run has been created.
    let upload = runs.receive(&mut content.body).await?;
    let (module, stdin) = match content.media_type().as_str() {
        FORM => read_form(&content.content_type, upload.clone()).await?,
        _ => (upload.clone(), Bytes::new()),
    };
    let package = runs.package(module).boxed().await?;
    let program = Program::Module {
        image: package.image.clone(),
        package: Some(Box::new(package)),
        has_network: network,
    };
    let request = options.to_request(program, stdin, key, timeout)?;
    let name = runs.start(&request).boxed().await?;
    drop((request, upload));
    report(runs, &name, options.stream, timeout).boxed().await
}

async fn start(
    runs: Runs,
    program: Program,
    stdin: Bytes,
    options: RunOptions,
    key: IdempotencyKey,
    timeout: Option<Duration>,
) -> Result<Reply<Run, 201>> {
    let name = runs.start(&options.to_request(program, stdin, key, timeout)?).await?;
    report(runs, &name, options.stream, timeout).await
}

async fn report(runs: Runs, name: &str, streams: bool, timeout: Option<Duration>) -> Result<Reply<Run, 201>> {
    if streams {
        let run = runs.observe(name).await?.run;
        return Ok(Reply::new(runs.events(&run, STREAM_PATIENCE)).with_media_type(EVENTS));
    }
    let run = read(&runs, name, timeout).await?;
    if timeout.is_some() && !run.is_finished() {
        runs.keep(name).await?;
    }
    let code = if run.is_finished() { StatusCode::CREATED } else { StatusCode::ACCEPTED };
    Ok(Reply::from(run).with_code(code))
}

async fn list(
    path: Path,
    Parameters(paging): Parameters<Paging>,
    caller: Caller,
) -> Result<Reply<Page<Run>>> {
    let all = open(caller, "get", &path).await?.list().await?;
    Ok(paging.descending(all, |run| format!("{:.0}/{}", run.created_at, run.name)).into())
}

async fn get(path: Path, Wait(timeout): Wait, caller: Caller) -> Result<Reply<Run>> {
    let runs = open(caller, "get", &path).await?;
    Ok(read(&runs, path.get("run"), timeout).boxed().await?.into())
}

async fn cancel(path: Path, Wait(timeout): Wait, caller: Caller) -> Result<Reply<Run>> {
    let runs = open(caller, "delete", &path).await?;
    runs.cancel(path.get("run")).await?;
    Ok(read(&runs, path.get("run"), timeout).boxed().await?.into())
}

async fn stdout(path: Path, Parameters(option): Parameters<FollowOption>, caller: Caller) -> Result<Binary> {
    read_stream(caller, &path, Stream::Stdout, option.follow).boxed().await
}

async fn stderr(path: Path, Parameters(option): Parameters<FollowOption>, caller: Caller) -> Result<Binary> {
    read_stream(caller, &path, Stream::Stderr, option.follow).boxed().await
}

async fn attach(path: Path, caller: Caller, request: Request) -> Result<Upgrade> {
    let (parts, _) = request.into_parts();
    let runs = open(caller, "create", &path).await?;
    Ok(Upgrade(runs.attach(path.get("run"), &parts).boxed().await?))
}

async fn open(caller: Caller, verb: &'static str, path: &Path) -> Result<Runs> {
    Ok(Runs::open(caller, verb, path.namespace(), path.find("name")).await?)
}

async fn read(runs: &Runs, name: &str, timeout: Option<Duration>) -> Result<Run> {
    let observed = match timeout {
        Some(limit) => runs.wait(name, limit, Run::is_finished).await?,
        None => runs.observe(name).await?,
    };
    Ok(runs.describe(&observed).await)
}

async fn read_stream(caller: Caller, path: &Path, stream: Stream, follows: bool) -> Result<Binary> {
    let runs = open(caller, "get", path).await?;
    let observed = match follows {
        true => runs.wait(path.get("run"), STREAM_PATIENCE, Run::has_started).await?,
        false => runs.observe(path.get("run")).await?,
    };
    Ok(Binary(runs.stream(&observed, stream, follows).await?))
}

/// Returns the fields `module` and `stdin` of a form.
async fn read_form(content_type: &str, body: Bytes) -> Result<(Bytes, Bytes)> {
    let invalid_form = |cause: String| Status::bad_request(format!("invalid form: {cause}"));
    let request = http::Request::builder().header(CONTENT_TYPE, content_type).body(Body::from(body));
    let mut request = request.map_err(Status::internal)?;
    DefaultBodyLimit::disable().apply(&mut request);
    let mut form =
        Multipart::from_request(request, &()).await.map_err(|error| invalid_form(error.body_text()))?;

    let mut module = None;
    let mut stdin = None;
    while let Some(field) = form.next_field().await.map_err(|error| invalid_form(error.body_text()))? {
        let slot = match field.name() {
            Some("module") if module.is_none() => &mut module,
            Some("stdin") if stdin.is_none() => &mut stdin,
            name => {
                return Err(invalid_form(format!("unexpected field {:?}", name.unwrap_or_default())).into());
            }
        };
        *slot = Some(field.bytes().await.map_err(|error| invalid_form(error.body_text()))?);
    }

    let stdin = stdin.unwrap_or_default();
    if stdin.len() > REQUEST_BYTES_MAX {
        return Err(Status::too_large(format!("limit of stdin is {REQUEST_BYTES_MAX} bytes")).into());
    }
    Ok((module.ok_or_else(|| invalid_form("expected the field module".to_owned()))?, stdin))
}

impl RunOptions {
    fn to_request(
        &self,
        program: Program,
        stdin: Bytes,
        key: IdempotencyKey,
        timeout: Option<Duration>,
    ) -> Result<Start> {
        let conflicts = [
            (self.tty && !self.attach, "parameter tty requires attach=true"),
            (
                self.attach && !stdin.is_empty(),
                "parameter attach cannot be combined with standard input in the body",
            ),
            (
                self.attach && (self.stream || timeout.is_some()),
                "parameter attach cannot be combined with wait or stream",
            ),
            (self.stream && timeout.is_some(), "parameters stream and wait cannot be combined"),
            (
                self.retries > 0 && (self.attach || self.stream),
                "parameter retries cannot be combined with attach or stream",
            ),
        ];
        if let Some((_, message)) = conflicts.into_iter().find(|(applies, _)| *applies) {
            return Err(Status::bad_request(message).into());
        }

        let mut overrides = Change::default();
        let values = [
            ("args", &self.arg[..]),
            ("env", &self.env),
            ("memory", self.memory.as_slice()),
            ("cpu", self.cpu.as_slice()),
        ];
        for (field, texts) in values {
            overrides
                .set
                .extend(texts.iter().filter_map(|text| Some((settings::find(field)?, text.clone()))));
        }
        let time_limit = self
            .time_limit
            .as_deref()
            .map(|text| parse_duration("timeLimit", text, TIME_LIMITS, "1s to 24h"));
        let retention =
            self.retention.as_deref().map(|text| parse_duration("retention", text, RETENTIONS, "10s to 24h"));
        Ok(Start {
            program,
            overrides,
            time_limit: time_limit.transpose()?,
            retries: self.retries,
            retention: retention.transpose()?.unwrap_or(RETENTION_DEFAULT),
            stdin,
            attach: self.attach.then_some(self.tty),
            idempotency_key: key.0,
            is_awaited: self.retention.is_none() && (timeout.is_some() || self.stream || self.attach),
        })
    }
}

impl FromRequestParts<()> for IdempotencyKey {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> Result<Self> {
        let Some(value) = parts.headers.get(IDEMPOTENCY_KEY) else { return Ok(Self(None)) };
        match value.to_str() {
            Ok(key) if (1..=KEY_BYTES_MAX).contains(&key.len()) => Ok(Self(Some(key.to_owned()))),
            _ => {
                let message =
                    format!("invalid {IDEMPOTENCY_KEY}: expected 1 to {KEY_BYTES_MAX} ASCII characters");
                Err(Status::bad_request(message).into())
            }
        }
    }
}

impl OperationInput for IdempotencyKey {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        let description =
            "Any unique text. Until the run expires, repeating the request returns the same run.";
        let schema =
            json!({"type": "string", "minLength": 1, "maxLength": KEY_BYTES_MAX, "description": description});
        parameters::document(context, operation, ParamLocation::Header, &json!({IDEMPOTENCY_KEY: schema}));
    }
}

impl IntoResponse for Upgrade {
    fn into_response(self) -> Response {
        self.0
    }
}

impl OperationOutput for Upgrade {
    type Inner = ();

    fn inferred_responses(_: &mut GenContext, _: &mut Operation) -> Responses {
        let response =
            openapi::Response { description: "The WebSocket is open.".to_owned(), ..Default::default() };
        vec![(Some(openapi::StatusCode::Code(101)), response)]
    }
}
