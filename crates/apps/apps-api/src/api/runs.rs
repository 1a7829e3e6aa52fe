//! The routes for the runs of an application, and for those of modules outside any application. Only starting a run
//! differs between the two.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aide::axum::ApiRouter;
use aide::axum::routing::{ApiMethodRouter, get_with, post_with};
use aide::generate::GenContext;
use aide::openapi::{self, Operation, ReferenceOr};
use aide::operation::ParamLocation;
use aide::transform::TransformOperation;
use aide::{OperationInput, OperationOutput};
use axum::body::Body;
use axum::extract::{FromRequestParts, Request};
use axum::response::{IntoResponse, Response};
use coracle_api::status::Status;
use coracle_apps_types::settings::{self, Change};
use coracle_apps_types::{Run as RunObject, RunState};
use coracle_objects::object;
use coracle_runs::{Snapshot, Stream};
use futures::FutureExt as _;
use http::StatusCode;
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
use crate::runs::input::Accepted;
use crate::runs::start::{Program, Start, TIME_LIMIT_MAX};
use crate::runs::{Run, Runs};

const EVENTS: &str = "application/x-ndjson";
const FORM: &str = "multipart/form-data";
const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
const KEY_BYTES_MAX: usize = 255;
const TIME_LIMITS: RangeInclusive<Duration> = Duration::from_secs(1)..=TIME_LIMIT_MAX;
/// A waiting client needs a moment to read the result.
const RETENTIONS: RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_secs(24 * 3600);
/// How long the response to a request with `attach` waits for the run to start, which saves its client from polling.
const ATTACH_PATIENCE: Duration = Duration::from_secs(3);
/// If the body of a request takes longer to arrive, its application is read again.
const APP_AGE_MAX: Duration = Duration::from_millis(100);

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
            "/{run}/files/{*path}",
            get_with(file, |operation| named(operation, &id("get", "File"), "Read an output file")),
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
    /// How long each attempt may run, from 1s to 24h. The default is that of the job or else 24h, and 10m for a module.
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
    /// An image to run instead of an uploaded module. The request body is then the standard input, or a form.
    image: Option<String>,
    /// Gives the module the network of an ordinary pod.
    network: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct StreamOptions {
    /// Waits for the run to start, and streams the output until it exits.
    follow: bool,
    /// Returns what is stored of a stream that is incomplete, instead of 410.
    partial: bool,
}

struct IdempotencyKey(Option<String>);

struct StandardInput;

impl Format for StandardInput {
    const DESCRIPTION: &'static str = "Up to 1 MiB of standard input, or a form with that and input files.";
    const IS_REQUIRED: bool = false;

    fn media_types(_: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        vec![(BINARY, binary_schema()), (FORM, form_schema())]
    }
}

struct Module;

impl Format for Module {
    const DESCRIPTION: &'static str =
        "A module or an archive, or a form with that, up to 1 MiB of standard input, and input files.";
    const IS_REQUIRED: bool = false;

    fn media_types(_: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        let mut form = form_schema();
        form.ensure_object()["properties"]["module"] = binary_schema().into();
        vec![(BINARY, binary_schema()), (FORM, form)]
    }
}

fn form_schema() -> Schema {
    let description = "Input files. Each filename is a path below the working directory.";
    let files = json!({"type": "array", "items": binary_schema(), "description": description});
    json_schema!({"type": "object", "properties": {"stdin": binary_schema(), "file": files}})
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
    content: Content<StandardInput>,
) -> Result<Reply<Run, 201>> {
    if !command.is_empty() && !options.arg.is_empty() {
        return Err(Status::bad_request("parameters command and arg cannot be combined").into());
    }
    let runs = open(caller, "create", &path).await?;
    start(
        runs,
        options.to_request(Program::Release { command }, key, timeout)?,
        form_type(&content),
        content.body,
    )
    .boxed()
    .await
}

async fn run_module(
    path: Path,
    Parameters(ModuleOptions { image, network }): Parameters<ModuleOptions>,
    Parameters(options): Parameters<RunOptions>,
    Wait(timeout): Wait,
    key: IdempotencyKey,
    caller: Caller,
    content: Content<Module>,
) -> Result<Reply<Run, 201>> {
    let runs = open(caller, "create", &path).await?;
    if let Some(image) = &image
        && image.parse::<coracle_images::Reference>().is_err()
    {
        return Err(invalid("image", image, "an image reference").into());
    }
    let program = Program::Module { image: image.unwrap_or_default(), has_network: network };
    start(runs, options.to_request(program, key, timeout)?, form_type(&content), content.body).boxed().await
}

/// The content type, if the body is a form.
fn form_type<F>(content: &Content<F>) -> Option<String> {
    (content.media_type() == FORM).then(|| content.content_type.clone())
}

async fn start(
    mut runs: Runs,
    request: Start,
    form_type: Option<String>,
    body: Body,
) -> Result<Reply<Run, 201>> {
    let opened_at = Instant::now();
    let mut release = runs.serving_release().await?;
    let accepted = Accepted {
        files: runs.authorize(&request, release.as_deref())?,
        module: matches!(&request.program, Program::Module { image, .. } if image.is_empty()),
    };
    let input = runs.read_input(body, form_type.as_deref(), accepted).await?;
    if opened_at.elapsed() > APP_AGE_MAX {
        (runs, release) = runs.refresh(&request, &input).boxed().await?;
    }

    let started_at = Instant::now();
    let Start { wait, streams, attach, .. } = request;
    let mut snapshot = runs.start(request, release.as_deref(), input).await?;
    if streams {
        return Ok(Reply::new(runs.events(snapshot.run).await).with_media_type(EVENTS));
    }
    if attach.is_some() {
        snapshot = runs
            .wait(snapshot.run, ATTACH_PATIENCE, |run| run.status.state != RunState::Pending)
            .await?
            .into();
    }
    if let Some(limit) = wait
        && !snapshot.run.is_finished()
    {
        snapshot = settle(&runs, snapshot.run, Some(limit.saturating_sub(started_at.elapsed()))).await?;
        if !snapshot.run.is_finished() {
            runs.keep(&snapshot.run).await?;
        }
    }
    let code = if snapshot.run.is_finished() { StatusCode::CREATED } else { StatusCode::ACCEPTED };
    Ok(Reply::from(runs.describe(&snapshot).await).with_code(code))
}

async fn list(
    path: Path,
    Parameters(paging): Parameters<Paging>,
    caller: Caller,
) -> Result<Reply<Page<Run>>> {
    let all = open(caller, "get", &path).await?.list().await?;
    let key = |run: &Arc<RunObject>| format!("{:.9}/{}", run.spec.requested_at, object::name(&run.metadata));
    let Page { items, next } = paging.descending(all, key);
    Ok(Page { items: items.iter().map(|run| Run::summary(run)).collect(), next }.into())
}

async fn get(path: Path, Wait(timeout): Wait, caller: Caller) -> Result<Reply<Run>> {
    let runs = open(caller, "get", &path).await?;
    let run = runs.get(path.get("run")).await?;
    Ok(runs.describe(&settle(&runs, run, timeout).await?).await.into())
}

async fn cancel(path: Path, Wait(timeout): Wait, caller: Caller) -> Result<Reply<Run>> {
    let runs = open(caller, "delete", &path).await?;
    let run = runs.get(path.get("run")).await?;
    runs.cancel(&run).await?;
    Ok(runs.describe(&settle(&runs, run, timeout).await?).await.into())
}

async fn stdout(
    path: Path,
    Parameters(options): Parameters<StreamOptions>,
    caller: Caller,
) -> Result<Binary> {
    read_stream(caller, &path, Stream::Stdout, options).boxed().await
}

async fn stderr(
    path: Path,
    Parameters(options): Parameters<StreamOptions>,
    caller: Caller,
) -> Result<Binary> {
    read_stream(caller, &path, Stream::Stderr, options).boxed().await
}

async fn file(path: Path, caller: Caller) -> Result<Binary> {
    let runs = open(caller, "get", &path).await?;
    Ok(Binary(runs.file(runs.get(path.get("run")).await?, path.get("path")).await?))
}

async fn attach(path: Path, caller: Caller, request: Request) -> Result<Upgrade> {
    let (parts, _) = request.into_parts();
    let runs = open(caller, "create", &path).await?;
    Ok(Upgrade(runs.attach(path.get("run"), &parts).boxed().await?))
}

async fn open(caller: Caller, verb: &'static str, path: &Path) -> Result<Runs> {
    Ok(Runs::open(caller, verb, path.namespace(), path.find("name")).await?)
}

/// Waits for the result, if the request asks for that.
async fn settle(runs: &Runs, run: Arc<RunObject>, timeout: Option<Duration>) -> Result<Snapshot> {
    Ok(match timeout {
        Some(limit) => runs.wait(run, limit, RunObject::is_finished).await?.into(),
        None => run.into(),
    })
}

async fn read_stream(caller: Caller, path: &Path, stream: Stream, options: StreamOptions) -> Result<Binary> {
    let runs = open(caller, "get", path).await?;
    let run = runs.get(path.get("run")).await?;
    Ok(Binary(runs.stream(run, stream, options.follow, options.partial).await?))
}

impl RunOptions {
    fn to_request(&self, program: Program, key: IdempotencyKey, timeout: Option<Duration>) -> Result<Start> {
        let conflicts = [
            (self.tty && !self.attach, "parameter tty requires attach=true"),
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
            retention: retention.transpose()?,
            attach: self.attach.then_some(self.tty),
            idempotency_key: key.0,
            wait: timeout,
            streams: self.stream,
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
