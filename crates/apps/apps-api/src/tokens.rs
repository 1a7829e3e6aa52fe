//! Access tokens. Each is a token of its own ServiceAccount, which owns a Role and its bindings.
//!
//! The objects are written as the caller, so RBAC prevents anyone from granting permissions that they lack. Deleting the
//! ServiceAccount revokes the token. The token itself is not stored.

use std::ops::RangeInclusive;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::GROUP;
use coracle_objects::object;
use coracle_util::backoff::Backoff;
use http::Request;
use http::header::CONTENT_TYPE;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1 as rbac;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::caller::{Caller, Client, collection_path, decode};
use crate::id::valid_label;
use crate::invalid::{conflict, parse_duration};

/// Label of a token's objects: the name of the token.
const TOKEN_LABEL: &str = "apps.coracle.dev/token";
/// Annotations of a token's ServiceAccount. They only describe it: the Role and the token itself decide.
const ROLE: &str = "apps.coracle.dev/token-role";
const APP: &str = "apps.coracle.dev/token-app";
const EXPIRES_AT: &str = "apps.coracle.dev/expires-at";
const CREATED_BY: &str = coracle_apps_types::names::AUTHOR;

const DAY_S: u64 = 24 * 3600;
const LIFETIME_DEFAULT: &str = "30d";
/// The minimum is that of a TokenRequest.
const LIFETIMES: RangeInclusive<Duration> = Duration::from_secs(600)..=Duration::from_secs(365 * DAY_S);
/// The unexpired tokens of one namespace. Further ones get 409.
const TOKENS_MAX: usize = 500;
/// Attempts to bind a new Role, and the pause between them, which doubles up to the maximum. 404 after that.
const BIND_ATTEMPTS_MAX: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// What a token may do. Each role includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Read the status, the settings, the logs and the runs of applications.
    View,
    /// Start and cancel the runs of jobs.
    Run,
    /// Deploy and change applications, access their data, and run commands and modules.
    Deploy,
    /// Delete applications. For a namespace, this is the Kubernetes role admin, which can also read Secrets, write pods
    /// and create tokens.
    Admin,
}

/// A request for an access token.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TokenRequest {
    /// A name that is unique in the namespace: up to 63 lowercase letters, digits and dashes.
    #[schemars(pattern(r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$"))]
    pub name: String,
    /// What the token may do.
    pub role: Role,
    /// Limits the token to this application and its previews. The default is the whole namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
    /// How long the token is valid, from 10m to 365d. The default is 30d.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_in: Option<String>,
}

/// An access token.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Token {
    /// Its name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// What it may do.
    pub role: Role,
    /// The application that it is limited to, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
    /// When it was created.
    pub created_at: Timestamp,
    /// The user who created it.
    pub created_by: String,
    /// When it expires.
    pub expires_at: Timestamp,
    /// The bearer token. Only the response that creates it has this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// Creates a token, after deleting the namespace's expired ones.
pub(crate) async fn create(
    caller: &Caller,
    namespace: &str,
    request: &TokenRequest,
) -> Result<Token, Status> {
    let name = valid_label("token name", &request.name)?;
    if let Some(app) = &request.app {
        valid_label("application name", app)?;
    }
    let lifetime = request.expires_in.as_deref().unwrap_or(LIFETIME_DEFAULT);
    let lifetime = parse_duration("expiresIn", lifetime, LIFETIMES, "10m to 365d")?;
    prune(&caller.privileged(), namespace).await?;

    let expires_at = Timestamp::now().checked_add(lifetime).map_err(Status::internal)?;
    let mut metadata = metadata(namespace, name);
    let annotations = metadata.annotations.get_or_insert_default();
    annotations.insert(ROLE.to_owned(), json!(request.role).as_str().unwrap_or_default().to_owned());
    annotations.insert(EXPIRES_AT.to_owned(), format!("{expires_at:.0}"));
    annotations.insert(CREATED_BY.to_owned(), caller.server.user().name.clone());
    annotations.extend(request.app.clone().map(|app| (APP.to_owned(), app)));
    let account = ServiceAccount {
        metadata,
        automount_service_account_token: Some(false),
        ..ServiceAccount::default()
    };
    let account = caller.create(namespace, &account).await.map_err(|status| match status.code {
        409 => Status::already_exists(GROUP, "tokens", name),
        _ => status,
    })?;

    match grant_and_issue(caller, &account, request, lifetime).await {
        Ok(secret) => {
            let token =
                describe(&account).ok_or_else(|| Status::internal("admission has altered the token"))?;
            Ok(Token { token: Some(secret), ..token })
        }
        Err(status) => {
            // If this fails too, the ServiceAccount is listed as a token, and can be revoked.
            let _ = caller
                .privileged()
                .delete(&account_path(namespace, name), account.metadata.uid.as_deref())
                .await;
            Err(status)
        }
    }
}

/// Lists the tokens of a namespace by name, including expired ones that have not been deleted yet.
pub(crate) async fn list(privileged: &Client, namespace: &str) -> Result<Vec<Token>, Status> {
    let accounts = privileged.list::<ServiceAccount>(Some(namespace), TOKEN_LABEL).await?;
    Ok(accounts.iter().filter_map(|account| describe(account)).collect())
}

/// Revokes a token; 404 if there is none.
pub(crate) async fn revoke(caller: &Caller, namespace: &str, name: &str) -> Result<(), Status> {
    let path = account_path(namespace, valid_label("token name", name)?);
    let account = caller.privileged().read::<ServiceAccount>(&path).await?;
    let account = account.filter(|account| describe(account).is_some());
    let account = account.ok_or_else(|| Status::not_found(GROUP, "tokens", name))?;
    caller.delete(&path, account.metadata.uid.as_deref()).await.map(drop)
}

async fn prune(privileged: &Client, namespace: &str) -> Result<(), Status> {
    let mut unexpired = 0;
    for account in privileged.list::<ServiceAccount>(Some(namespace), TOKEN_LABEL).await? {
        match describe(&account) {
            Some(token) if token.expires_at < Timestamp::now() => {
                privileged
                    .delete(&account_path(namespace, &token.name), account.metadata.uid.as_deref())
                    .await?;
            }
            _ => unexpired += 1,
        }
    }
    if unexpired >= TOKENS_MAX {
        return Err(conflict(format!("namespace {namespace} already has {TOKENS_MAX} tokens")));
    }
    Ok(())
}

/// Gives a ServiceAccount its permissions, and returns its token.
async fn grant_and_issue(
    caller: &Caller,
    account: &ServiceAccount,
    request: &TokenRequest,
    lifetime: Duration,
) -> Result<String, Status> {
    let namespace = account.metadata.namespace.as_deref().unwrap_or_default();
    let account_name = object::name(&account.metadata);
    let roles_path = collection_path::<rbac::Role>(Some(namespace));
    let bindings_path = collection_path::<rbac::RoleBinding>(Some(namespace));
    // The garbage collector may not have deleted the permissions of an earlier token with this name.
    for path in [&bindings_path, &roles_path] {
        let earlier = Request::delete(format!("{path}?labelSelector={TOKEN_LABEL}%3D{}", request.name));
        caller.privileged().send(earlier, Default::default()).await?;
    }

    let owner = OwnerReference { block_owner_deletion: None, ..object::controller_reference(account) };
    let owned = ObjectMeta { owner_references: Some(vec![owner]), ..metadata(namespace, &request.name) };
    let role = json!({"metadata": owned, "rules": rules(request.role, request.app.as_deref())});
    post(caller, &roles_path, role).await?;

    let mut roles = vec![("Role", account_name, account_name.to_owned())];
    if request.app.is_none() {
        let role = if request.role == Role::Admin { "admin" } else { "view" };
        roles.push(("ClusterRole", role, format!("{account_name}:{role}")));
    }
    for (kind, role, binding_name) in roles {
        let binding = json!({
            "metadata": ObjectMeta { name: Some(binding_name), ..owned.clone() },
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": role},
            "subjects": [{"kind": "ServiceAccount", "name": account_name, "namespace": namespace}],
        });
        bind(caller, &bindings_path, binding).await?;
    }

    let body = json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenRequest",
        "spec": {"expirationSeconds": lifetime.as_secs()},
    });
    let path = format!("{}/token", account_path(namespace, &request.name));
    let response = post(caller, &path, body).await?;
    let token = response["status"]["token"].as_str();
    Ok(token.ok_or_else(|| Status::internal("the TokenRequest has no token"))?.to_owned())
}

/// Creates a RoleBinding. The check for escalation reads its Role from a cache, which may not have a new one yet.
async fn bind(client: &Client, path: &str, binding: Value) -> Result<(), Status> {
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    let mut attempts = 1;
    loop {
        match post(client, path, binding.clone()).await {
            Err(status) if status.code == 404 && attempts < BIND_ATTEMPTS_MAX => attempts += 1,
            result => return result.map(drop),
        }
        backoff.sleep().await;
    }
}

async fn post(client: &Client, path: &str, object: Value) -> Result<Value, Status> {
    let request = Request::post(path).header(CONTENT_TYPE, "application/json");
    decode(&client.send(request, object.to_string().into()).await?)
}

/// The permissions of a role on all applications of a namespace, or on one.
fn rules(role: Role, app: Option<&str>) -> Vec<Value> {
    const RULES: [(Role, &str, &[&str], &[&str]); 7] = [
        (Role::View, GROUP, &["apps"], &["get", "list", "watch"]),
        (Role::View, GROUP, &["apps/log", "apps/run"], &["get"]),
        (Role::Run, GROUP, &["apps/run"], &["create", "delete"]),
        (Role::Deploy, GROUP, &["apps"], &["create", "patch", "update"]),
        (Role::Deploy, GROUP, &["apps/scale"], &["get", "patch", "update"]),
        (Role::Deploy, "registry.coracle.dev", &["repositories"], &["get", "update"]),
        (Role::Admin, GROUP, &["apps"], &["delete"]),
    ];
    let names = Vec::from_iter(app);
    let granted = RULES.into_iter().filter(|(least, ..)| *least <= role);
    granted
        .map(|(_, group, resources, verbs)| {
            json!({"apiGroups": [group], "resources": resources, "resourceNames": names, "verbs": verbs})
        })
        .collect()
}

/// `None` unless the ServiceAccount is that of a token.
fn describe(account: &ServiceAccount) -> Option<Token> {
    let metadata = &account.metadata;
    let name = object::label(metadata, TOKEN_LABEL)?;
    if object::name(metadata) != account_name(name) {
        return None;
    }
    Some(Token {
        name: name.to_owned(),
        namespace: metadata.namespace.clone()?,
        role: serde_json::from_value(object::annotation(metadata, ROLE)?.into()).ok()?,
        app: object::annotation(metadata, APP).map(str::to_owned),
        created_at: metadata.creation_timestamp.as_ref()?.0,
        created_by: object::annotation(metadata, CREATED_BY)?.to_owned(),
        expires_at: object::annotation(metadata, EXPIRES_AT)?.parse().ok()?,
        token: None,
    })
}

fn metadata(namespace: &str, token: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(account_name(token)),
        namespace: Some(namespace.to_owned()),
        labels: Some([(TOKEN_LABEL.to_owned(), token.to_owned())].into()),
        ..ObjectMeta::default()
    }
}

/// The API server recognizes the prefix, and does not cache the authentication of such accounts.
fn account_name(token: &str) -> String {
    format!("access-token-{token}")
}

fn account_path(namespace: &str, token: &str) -> String {
    format!("{}/{}", collection_path::<ServiceAccount>(Some(namespace)), account_name(token))
}
