//! The routes that deploy, describe and operate applications and their previews.

use std::ops::RangeInclusive;
use std::time::Duration;

use aide::axum::ApiRouter;
use aide::axum::routing::{get_with, post_with, put_with};
use aide::transform::TransformOperation;
use axum::body::Body;
use coracle_api::status::{Details, Status};
use coracle_apps_types::settings::Change;
use coracle_apps_types::{App, names};
use coracle_images::Reference;
use futures::FutureExt as _;
use http::{Request, StatusCode};
use kube::api::ObjectList;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;

use super::content::{Content, Format, Json};
use super::merge_patch::{self, ApplicationPatch, MERGE_PATCH};
use super::parameters::{Page, Paging, Parameters, Path, Settings, Wait};
use super::reply::{BINARY, JSON, JsonObject, Outcome, Reply, Text, binary_schema};
use super::{APP_PATH, NAMESPACE_PATH, Result};
use crate::application::{self, Application, ReleaseSummary};
use crate::caller::{Caller, collection_path, decode};
use crate::data;
use crate::deploy::precondition::Precondition;
use crate::deploy::rollback::Rollback;
use crate::deploy::secrets::SecretChanges;
use crate::deploy::update::Update;
use crate::deploy::{self, Edit, WriteOptions, Written, wait};
use crate::id::{AppId, valid_label};
use crate::invalid::{invalid, invalid_setting, parse_duration};
use crate::logs::{self, LogOptions, LogRequest};
use crate::password::{self, Credentials};
use crate::previews::{self, Preview};
use crate::request::read_body;
use crate::traffic::{self, Traffic};

const PREVIEW_LIFETIME_DEFAULT: &str = "3d";
const PREVIEW_LIFETIMES: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 3600);

pub(super) fn routes() -> ApiRouter {
    let app = get_with(get, |operation| named(operation, "getApp", "Get an application"))
        .put_with(replace, |operation| {
            creating(named(operation, "deployApp", "Create an application, or replace its code"))
                .description(
                    "Requires a body or image. Omitted settings are retained. Parameters replace lists and eachNode, \
                     and add to env and podAnnotations.",
                )
        })
        .patch_with(update, |operation| {
            creating(named(operation, "updateApp", "Change an application's code or some of its settings"))
                .description(
                    "Omitted settings are retained. Parameters extend lists, except for arguments, and a merge patch \
                     replaces them. With code or an image, this creates a missing application.",
                )
        })
        .delete_with(delete, |operation| named(operation, "deleteApp", "Delete an application or a preview"));
    let secrets = get_with(list_secrets, |operation| {
        named(operation, "listSecrets", "List the names of secret variables")
    })
    .patch_with(update_secrets, |operation| {
        creating(named(operation, "updateSecrets", "Set or remove secret variables in a new release"))
    });

    let routes = [
        ("", app),
        ("/secrets", secrets),
        (
            "/password",
            put_with(set_password, |operation| {
                creating(named(operation, "setPassword", "Require a password from visitors")).description(
                    "Replaces the previous user and password, for previews too, and starts no release. To remove the \
                     password, unset passwordSecret.",
                )
            }),
        ),
        (
            "/releases",
            get_with(list_releases, |operation| {
                named(operation, "listReleases", "List releases, newest first")
            }),
        ),
        (
            "/rollback",
            post_with(roll_back, |operation| {
                named(operation, "rollBackApp", "Deploy an earlier release again")
            }),
        ),
        (
            "/restart",
            post_with(restart, |operation| saving(named(operation, "restartApp", "Replace the pods"))),
        ),
        (
            "/stop",
            post_with(stop, |operation| saving(named(operation, "stopApp", "Stop the pods and schedules"))),
        ),
        (
            "/start",
            post_with(start, |operation| saving(named(operation, "startApp", "Start a stopped application"))),
        ),
        (
            "/logs",
            get_with(read_logs, |operation| named(operation, "getAppLogs", "Read the logs of recent pods")),
        ),
        (
            "/traffic",
            get_with(read_traffic, |operation| {
                named(operation, "getAppTraffic", "Get the last hour's requests")
            }),
        ),
        ("/previews", get_with(list_previews, |operation| named(operation, "listPreviews", "List previews"))),
        (
            "/previews/{preview}",
            put_with(deploy_preview, |operation| {
                creating(named(operation, "deployPreview", "Create or replace a preview")).description(
                    "A preview is an application with the code and settings of its original, except for those in the \
                     request. It has a default host and empty data, and is deleted with that data when it expires.",
                )
            }),
        ),
    ];
    let list_route =
        get_with(list, |operation| named(operation, "listApps", "List the applications in a namespace"));
    let inspect_route =
        post_with(inspect, |operation| named(operation, "inspectModule", "Describe a module"));
    let mut router = ApiRouter::new()
        .api_route(&format!("{NAMESPACE_PATH}/apps"), list_route)
        .api_route(&format!("{NAMESPACE_PATH}/modules/{{name}}/inspect"), inspect_route);
    for (suffix, methods) in routes {
        router = router.api_route(&format!("{APP_PATH}{suffix}"), methods);
    }
    router
}

fn named<'a>(operation: TransformOperation<'a>, id: &str, summary: &str) -> TransformOperation<'a> {
    operation.id(id).tag("Applications").summary(summary)
}

fn creating(operation: TransformOperation<'_>) -> TransformOperation<'_> {
    saving(operation)
        .response_with::<201, Reply<Application>, _>(|response| response.description("The new application."))
}

fn saving(operation: TransformOperation<'_>) -> TransformOperation<'_> {
    operation.response_with::<202, Reply<Application>, _>(|response| {
        response.description("The application, which has no code yet.")
    })
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ImageOption {
    /// An image to deploy instead of a request body.
    image: Option<String>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ReplaceOption {
    /// Returns omitted settings to their defaults, except for the number of pods, access control, a job's sandbox and
    /// network restrictions, and the location of data.
    replace: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ProjectOption {
    /// Identifies the project that the code is from. `coracle deploy` sets it.
    project: Option<String>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
struct DryRunOption {
    /// With All, checks the request without changing anything.
    #[schemars(pattern("^All$"))]
    dry_run: Option<String>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct UnsetOption {
    /// Removes SETTING or SETTING:ITEM before the other parameters are applied.
    unset: Vec<String>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
struct CopySecretsOption {
    /// Replaces the secret variables with a copy of those of this application, which the caller must be allowed to
    /// change.
    copy_secrets_from: Option<String>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ReleaseOption {
    /// The number of a release. The default is the latest one.
    #[schemars(range(min = 1, max = 4_294_967_295_u32))]
    release: Option<u32>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
struct DeleteOptions {
    /// Also deletes the volume and the key-value data, even if the application no longer exists. Those of a preview are
    /// always deleted. No later application can reach their backups or node-local stores. The response's `message` lists
    /// what an administrator can still recover.
    delete_data: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
struct PreviewOptions {
    /// When the preview is deleted: a duration of up to 30d from now. The default is 3d.
    expires_in: Option<String>,
    /// Gives the preview the secret variables, the Secrets, the runtime configuration and the ServiceAccount of its
    /// original.
    copy_secrets: bool,
}

/// A module or an archive.
struct Code;

impl Format for Code {
    const DESCRIPTION: &'static str =
        "A WebAssembly module, or a tar archive with a module, a site or a Spin application.";
    const IS_REQUIRED: bool = false;
}

struct CodeOrPatch;

impl Format for CodeOrPatch {
    const DESCRIPTION: &'static str = "New code, or a JSON merge patch (RFC 7396) of the application.";
    const IS_REQUIRED: bool = false;

    fn media_types(generator: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        vec![(MERGE_PATCH, generator.subschema_for::<ApplicationPatch>()), (BINARY, binary_schema())]
    }
}

struct Secrets;

impl Format for Secrets {
    const DESCRIPTION: &'static str = "Up to 1 MiB: values by name, where null removes a variable, or a .env file, which can \
         also have the type text/plain.";
    const IS_REQUIRED: bool = true;

    fn media_types(_: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        let values = json_schema!({"type": "object", "additionalProperties": {"type": ["string", "null"]}});
        vec![(JSON, values), (BINARY, binary_schema())]
    }
}

async fn list(
    path: Path,
    Parameters(paging): Parameters<Paging>,
    caller: Caller,
) -> Result<Reply<Page<Application>>> {
    // Only a user of the namespace may take its turns.
    caller.may::<App>("list", path.namespace(), None).await?;
    let _turn = caller.shared.lists.wait(path.namespace()).await;

    let token = paging.token.as_deref().unwrap_or_default();
    let token: String = form_urlencoded::byte_serialize(token.as_bytes()).collect();
    let path = format!(
        "{}?limit={}&continue={token}",
        collection_path::<App>(Some(path.namespace())),
        paging.limit()
    );
    let page: ObjectList<App> = decode(&caller.send(Request::get(path), Body::empty()).await?)?;
    let mut items = Vec::new();
    for app in &page.items {
        items.push(application::describe(&caller, app).await?);
    }
    Ok(Page { items, next: page.metadata.continue_.filter(|next| !next.is_empty()) }.into())
}

async fn list_previews(
    id: AppId,
    Parameters(paging): Parameters<Paging>,
    caller: Caller,
) -> Result<Reply<Page<Application>>> {
    caller.may_use("get", "apps", &id).await?;
    let _turn = caller.shared.lists.wait(&id.namespace).await;
    let mut previews = caller.privileged().list::<App>(Some(&id.namespace), &previews::selector(&id)).await?;
    // Anyone who can change an App can give it the label.
    previews.retain(|app| names::original_of(&AppId::of(app).name) == Some(&id.name));
    let page = paging.ascending(previews, |app| AppId::of(app).name);
    let mut items = Vec::new();
    for app in &page.items {
        items.push(application::describe(&caller, app).await?);
    }
    Ok(Page { items, next: page.next }.into())
}

async fn get(
    id: AppId,
    Parameters(ReleaseOption { release }): Parameters<ReleaseOption>,
    Wait(timeout): Wait,
    caller: Caller,
) -> Result<Reply<Application>> {
    let app = caller.app(&id).await?;
    Ok(Reply::tagged(wait::for_release(&caller, app, release, timeout).boxed().await?))
}

#[expect(clippy::too_many_arguments, reason = "each is an extractor")]
async fn replace(
    id: AppId,
    Settings(change): Settings,
    Parameters(UnsetOption { unset }): Parameters<UnsetOption>,
    Parameters(ReplaceOption { replace }): Parameters<ReplaceOption>,
    Parameters(ProjectOption { project }): Parameters<ProjectOption>,
    Parameters(ImageOption { image }): Parameters<ImageOption>,
    Parameters(dry_run): Parameters<DryRunOption>,
    Wait(timeout): Wait,
    precondition: Precondition,
    caller: Caller,
    content: Content<Code>,
) -> Result<Reply<Application>> {
    let options = WriteOptions { precondition, is_dry_run: dry_run.is_set(timeout)? };
    let mut change = with_unset(change, &unset)?;
    change.replace_lists();
    caller.may_change(&id).await?;
    let mut update = Update { image, change, replaces_settings: replace, project, ..Update::default() };
    receive_code(&caller, &id, &mut update, content).boxed().await?;
    if update.package.is_none() && update.image.is_none() {
        return Err(Status::bad_request(
            "the request has no body: expected a WebAssembly module, a tar archive, or the parameter image",
        )
        .into());
    }
    submit(&caller, &id, Edit::Update(Box::new(update)), &options, timeout).await
}

#[expect(clippy::too_many_arguments, reason = "each is an extractor")]
async fn update(
    id: AppId,
    Settings(change): Settings,
    Parameters(UnsetOption { unset }): Parameters<UnsetOption>,
    Parameters(CopySecretsOption { copy_secrets_from }): Parameters<CopySecretsOption>,
    Parameters(ProjectOption { project }): Parameters<ProjectOption>,
    Parameters(ImageOption { image }): Parameters<ImageOption>,
    Parameters(dry_run): Parameters<DryRunOption>,
    Wait(timeout): Wait,
    precondition: Precondition,
    caller: Caller,
    mut content: Content<CodeOrPatch>,
) -> Result<Reply<Application>> {
    let options = WriteOptions { precondition, is_dry_run: dry_run.is_set(timeout)? };
    let mut update = Update { image, change: with_unset(change, &unset)?, project, ..Update::default() };
    caller.may_change(&id).await?;
    if let Some(name) = copy_secrets_from {
        // A caller who may change an application can read its secrets by deploying code.
        let source = AppId::new(&id.namespace, &name)?;
        caller.may_change(&source).await?;
        let source = application::get(&caller.privileged(), &source).await?;
        update.secrets = Some(SecretChanges::replacement_from(&caller, &source).await?);
    }
    if [MERGE_PATCH, JSON].contains(&content.media_type().as_str()) {
        merge_patch::apply(&mut update, &read_body(&mut std::mem::take(&mut content.body)).await?)?;
    }
    receive_code(&caller, &id, &mut update, content).boxed().await?;
    submit(&caller, &id, Edit::Update(Box::new(update)), &options, timeout).await
}

#[expect(clippy::too_many_arguments, reason = "each is an extractor")]
async fn deploy_preview(
    path: Path,
    Settings(change): Settings,
    Parameters(UnsetOption { unset }): Parameters<UnsetOption>,
    Parameters(ImageOption { image }): Parameters<ImageOption>,
    Parameters(options): Parameters<PreviewOptions>,
    Wait(timeout): Wait,
    caller: Caller,
    content: Content<Code>,
) -> Result<Reply<Application>> {
    let original = AppId::new(path.namespace(), path.get("name"))?;
    let id = previews::id_of(&original, valid_label("preview", path.get("preview"))?)?;
    let lifetime = options.expires_in.as_deref().unwrap_or(PREVIEW_LIFETIME_DEFAULT);
    let lifetime = parse_duration("expiresIn", lifetime, PREVIEW_LIFETIMES, "1s to 30d")?;
    let mut update = Update { image, change: with_unset(change, &unset)?, ..Update::default() };

    caller.may_change(&original).await?;
    let original = application::get(&caller.privileged(), &original).await?;
    receive_code(&caller, &id, &mut update, content).boxed().await?;
    let preview = Preview { update, lifetime, copies_secrets: options.copy_secrets };
    let written = previews::write(&caller, &original, &id, preview).boxed().await?;
    respond(&caller, written, timeout).await
}

async fn delete(
    id: AppId,
    Parameters(DeleteOptions { delete_data }): Parameters<DeleteOptions>,
    precondition: Precondition,
    caller: Caller,
) -> Result<Reply<Outcome>> {
    if delete_data {
        caller.may_change(&id).await?;
    }
    let deleted = deploy::delete(&caller, &id, &precondition).await?;
    let mut has_existed = deleted.is_some();
    let privileged = caller.privileged();
    let deletes_data = delete_data || names::original_of(&id.name).is_some();
    if deletes_data {
        has_existed |= data::delete(&privileged, &*caller.shared.key_values, &id).await?;
        password::forget(&privileged, &id, deleted.as_ref()).await?;
    }
    if !has_existed {
        let mut status = application::not_found(&id);
        if delete_data {
            status.message.push_str("; any backups and node-local stores with its name are now out of reach");
        }
        return Err(status.into());
    }
    let details = Details { name: id.name, kind: "apps".to_owned(), ..Details::default() };
    let message = if deletes_data { data::REMAINING_COPIES.to_owned() } else { String::new() };
    Ok(Outcome(Status { message, ..Status::success(Some(details)) }).into())
}

async fn list_releases(
    id: AppId,
    Parameters(paging): Parameters<Paging>,
    caller: Caller,
) -> Result<Reply<Page<ReleaseSummary>>> {
    let history = application::history(&caller, &caller.app(&id).await?).await?;
    Ok(paging.descending(ReleaseSummary::list(&history), |release| format!("{:010}", release.number)).into())
}

async fn roll_back(
    id: AppId,
    Parameters(rollback): Parameters<Rollback>,
    Wait(timeout): Wait,
    precondition: Precondition,
    caller: Caller,
) -> Result<Reply<Application>> {
    act(&caller, &id, Edit::Rollback(rollback), precondition, timeout).await
}

async fn restart(
    id: AppId,
    Wait(timeout): Wait,
    precondition: Precondition,
    caller: Caller,
) -> Result<Reply<Application>> {
    act(&caller, &id, Edit::Restart, precondition, timeout).await
}

async fn stop(
    id: AppId,
    Wait(timeout): Wait,
    precondition: Precondition,
    caller: Caller,
) -> Result<Reply<Application>> {
    act(&caller, &id, Edit::Suspend(true), precondition, timeout).await
}

async fn start(
    id: AppId,
    Wait(timeout): Wait,
    precondition: Precondition,
    caller: Caller,
) -> Result<Reply<Application>> {
    act(&caller, &id, Edit::Suspend(false), precondition, timeout).await
}

async fn list_secrets(
    id: AppId,
    Parameters(paging): Parameters<Paging>,
    caller: Caller,
) -> Result<Reply<Page<String>>> {
    Ok(paging.ascending(caller.app(&id).await?.status.secret_names, String::clone).into())
}

async fn update_secrets(
    id: AppId,
    Wait(timeout): Wait,
    precondition: Precondition,
    caller: Caller,
    mut content: Content<Secrets>,
) -> Result<Reply<Application>> {
    caller.may_change(&id).await?;
    let body = read_body(&mut content.body).await?;
    let changes = match content.media_type().as_str() {
        "text/plain" | BINARY => SecretChanges::from_env_file(&body)?,
        _ => SecretChanges::from_json(&body)?,
    };
    act(&caller, &id, Edit::Secrets(changes), precondition, timeout).await
}

async fn set_password(
    id: AppId,
    Wait(timeout): Wait,
    precondition: Precondition,
    caller: Caller,
    mut content: Content<Json<Credentials>>,
) -> Result<Reply<Application>> {
    caller.may_change(&id).await?;
    let credentials = Credentials::from_json(&read_body(&mut content.body).await?)?;
    let written = password::set(&caller, &id, credentials, precondition).boxed().await?;
    respond(&caller, written, timeout).await
}

async fn read_logs(id: AppId, Parameters(options): Parameters<LogOptions>, caller: Caller) -> Result<Text> {
    let request = LogRequest::new(options)?;
    Ok(Text(logs::open(&caller, caller.app(&id).await?, &request).boxed().await?))
}

async fn read_traffic(id: AppId, caller: Caller) -> Result<Reply<Traffic>> {
    Ok(traffic::read(&caller, &caller.app(&id).await?).boxed().await?.into())
}

async fn inspect(id: AppId, caller: Caller, mut content: Content<Code>) -> Result<Reply<JsonObject>> {
    let uploads = &caller.shared.uploads;
    let module = uploads.receive(&caller, &id, &mut content.body).await?;
    let description = uploads.inspect(&caller, &id.namespace, module).await?;
    Ok(description.as_object().cloned().unwrap_or_default().into())
}

impl DryRunOption {
    fn is_set(&self, timeout: Option<Duration>) -> std::result::Result<bool, Status> {
        match self.dry_run.as_deref() {
            None => Ok(false),
            Some("All") if timeout.is_none() => Ok(true),
            Some("All") => Err(Status::bad_request("parameters dryRun and wait cannot be combined")),
            Some(other) => Err(invalid("dryRun", other, "All")),
        }
    }
}

fn with_unset(mut change: Change, unset: &[String]) -> std::result::Result<Change, Status> {
    for text in unset {
        change.add_unset(text).map_err(|error| invalid_setting(&error))?;
    }
    Ok(change)
}

/// Adds the code in a request's body to an update.
async fn receive_code<F>(
    caller: &Caller,
    id: &AppId,
    update: &mut Update,
    mut content: Content<F>,
) -> Result<()> {
    if let Some(image) = &update.image
        && image.parse::<Reference>().is_err()
    {
        return Err(invalid("image", image, "an image reference").into());
    }
    let has_code = content.has_code().await?;
    if has_code && update.image.is_some() {
        return Err(Status::bad_request("parameter image cannot be combined with a body").into());
    }
    if has_code {
        let uploads = &caller.shared.uploads;
        let upload = uploads.receive(caller, id, &mut content.body).await?;
        update.package = Some(uploads.package(caller, id, upload).await?);
    }
    Ok(())
}

async fn act(
    caller: &Caller,
    id: &AppId,
    edit: Edit,
    precondition: Precondition,
    timeout: Option<Duration>,
) -> Result<Reply<Application>> {
    caller.may_change(id).await?;
    submit(caller, id, edit, &WriteOptions { precondition, is_dry_run: false }, timeout).await
}

/// Writes the App for a caller who may change it.
async fn submit(
    caller: &Caller,
    id: &AppId,
    edit: Edit,
    options: &WriteOptions,
    timeout: Option<Duration>,
) -> Result<Reply<Application>> {
    let written = deploy::write(caller, id, edit, options).boxed().await?;
    if !options.is_dry_run {
        return respond(caller, written, timeout).await;
    }
    let application = Application::new(&written.app, written.app.spec.clone());
    Ok(Application { warnings: written.warnings, ..application }.into())
}

/// Describes an App once the controller has acted on it.
async fn respond(caller: &Caller, written: Written, timeout: Option<Duration>) -> Result<Reply<Application>> {
    let code = match written.app.spec.template.image.is_empty() {
        true => StatusCode::ACCEPTED,
        false if written.is_new => StatusCode::CREATED,
        false => StatusCode::OK,
    };
    Ok(Reply::tagged(wait::after_edit(caller, written, timeout).boxed().await?).with_code(code))
}
