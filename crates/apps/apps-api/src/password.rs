//! The password that visitors of an application log in with.
//!
//! Only its hash is stored, in a Secret that the App's `passwordSecret` names. The Secret has no owner, because it
//! protects the application's data for as long as that exists. It is written with the server's permissions.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::status::Status;
use coracle_apps_types::settings::{self, Change};
use coracle_apps_types::{App, AppSpec, names};
use coracle_objects::object;
use coracle_util::fair::Turns;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use crate::caller::{Caller, Client, named_path};
use crate::deploy::precondition::Precondition;
use crate::deploy::update::Update;
use crate::deploy::{self, Edit, WriteOptions, Written};
use crate::id::AppId;
use crate::invalid::conflict;

/// The key of the password file in its Secret.
const FILE: &str = "auth";
/// A hash with this cost takes about 0.1 seconds.
const BCRYPT_COST: u32 = 10;
/// bcrypt ignores further bytes, so a longer password gets 400.
const PASSWORD_BYTES_MAX: usize = 72;
/// A longer user name gets 400.
const USER_BYTES_MAX: usize = 255;

/// Hashes at a time on this server, in total and for one namespace. Others wait.
static HASHES: LazyLock<Turns> = LazyLock::new(|| Turns::new(2, 1));

/// What visitors log in with.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Credentials {
    /// The user name: up to 255 bytes, without a colon.
    user: String,
    /// The password: up to 72 bytes.
    password: String,
}

impl Credentials {
    /// Parses a JSON object. Errors never contain a value.
    pub(crate) fn from_json(body: &[u8]) -> Result<Self, Status> {
        let credentials: Self = serde_json::from_slice(body).map_err(|_| {
            Status::bad_request(
                "invalid request body: expected a JSON object with the strings user and password",
            )
        })?;

        let is_line =
            |text: &str, max: usize| (1..=max).contains(&text.len()) && !text.contains(char::is_control);
        let user = &credentials.user;
        // A line that starts with `#` is a comment in a password file.
        if !is_line(user, USER_BYTES_MAX) || user.contains(':') || user.starts_with('#') {
            return Err(Status::bad_request(format!(
                "invalid user: expected 1 to {USER_BYTES_MAX} bytes, without colons, control characters or a leading #"
            )));
        }
        if !is_line(&credentials.password, PASSWORD_BYTES_MAX) {
            return Err(Status::bad_request(format!(
                "invalid password: expected 1 to {PASSWORD_BYTES_MAX} bytes, without control characters"
            )));
        }
        Ok(credentials)
    }

    async fn into_file(self, namespace: &str) -> Result<String, Status> {
        let Self { user, password } = self;
        let _turn = HASHES.wait(namespace).await;
        let hash = tokio::task::spawn_blocking(move || {
            bcrypt::hash_with_salt(password, BCRYPT_COST, rand::random::<[u8; 16]>())
        });
        let hash = hash.await.map_err(Status::internal)?.map_err(Status::internal)?;
        Ok(format!("{user}:{hash}\n"))
    }
}

/// Replaces the password. The caller must be allowed to change the App. A missing App is created without code, so that
/// its first release is already protected.
pub(crate) async fn set(
    caller: &Caller,
    id: &AppId,
    credentials: Credentials,
    precondition: Precondition,
) -> Result<Written, Status> {
    let name = names::password(&id.name);
    let current = caller.privileged().get::<App>(id).await?;
    precondition.check(id, current.as_ref())?;

    // A request that admission rejects must not change the password.
    let mut spec: AppSpec = current.as_ref().map(|app| app.spec.clone()).unwrap_or_default();
    spec.password_secret = Some(name.clone());
    deploy::save(caller, id, current.as_ref(), spec.clone(), true).await?;

    store(&caller.privileged(), id, credentials.into_file(&id.namespace).await?).await?;
    if current.is_none() {
        deploy::save(caller, id, None, spec, false).await?;
    }
    let set = settings::find("passwordSecret").map(|setting| (setting, name));
    let change = Change { set: Vec::from_iter(set), unset: Vec::new() };
    let edit = Edit::Update(Box::new(Update { change, ..Update::default() }));
    Box::pin(deploy::write(caller, id, edit, &WriteOptions::default())).await
}

/// Deletes the password, and the controller's record of the access control. This follows the deletion of the data.
/// Both remain if they still protect previews, or storage of the `deleted` App that Coracle does not delete.
pub(crate) async fn forget(privileged: &Client, id: &AppId, deleted: Option<&App>) -> Result<(), Status> {
    if deleted.is_some_and(|app| leaves_storage(&app.spec)) {
        return Ok(());
    }
    let apps = privileged.find(Some(id.namespace()), "", |app: App| app.metadata.name).await?;
    if apps.iter().any(|name| names::original_of(name) == Some(id.name())) {
        return Ok(());
    }

    for name in [names::access_record(&id.name), names::password(&id.name)] {
        let path = named_path::<Secret>(id, &name);
        if let Some(secret) = privileged.read::<Secret>(&path).await?
            && is_own(&secret, id)
        {
            privileged.delete(&path, secret.metadata.uid.as_deref()).await?;
        }
    }
    Ok(())
}

/// Whether an application has storage that deleting its data leaves behind.
fn leaves_storage(spec: &AppSpec) -> bool {
    spec.template.host_path.is_some() || spec.template.volume_claim.is_some()
}

async fn store(privileged: &Client, id: &AppId, file: String) -> Result<(), Status> {
    let name = names::password(&id.name);
    let path = named_path::<Secret>(id, &name);
    match privileged.read::<Secret>(&path).await? {
        Some(secret) if is_own(&secret, id) => {
            privileged.patch(&path, &json!({"data": {FILE: STANDARD.encode(file)}})).await
        }
        Some(_) => Err(conflict(format!("Secret {name} already exists and is not part of the application"))),
        None => {
            let labels = Some(names::labels(&id.name));
            let metadata = ObjectMeta { name: Some(name), labels, ..ObjectMeta::default() };
            let data = Some([(FILE.to_owned(), ByteString(file.into_bytes()))].into());
            privileged.create(&id.namespace, &Secret { metadata, data, ..Secret::default() }).await.map(drop)
        }
    }
}

fn is_own(secret: &Secret, id: &AppId) -> bool {
    object::label(&secret.metadata, names::APP_LABEL) == Some(id.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_credentials_that_a_password_file_cannot_hold() {
        let long = "secret".repeat(13);
        for (user, password) in [
            ("a:b", "secret"),
            ("a\nb", "secret"),
            ("#a", "secret"),
            ("", "secret"),
            ("a", ""),
            ("a", long.as_str()),
        ] {
            let body = json!({"user": user, "password": password}).to_string();
            let error = Credentials::from_json(body.as_bytes()).err().unwrap();
            assert!(error.code == 400 && !error.message.contains("secret"), "{error}");
        }
    }

    #[test]
    fn access_control_outlives_the_data_only_for_a_host_path_or_a_claim() {
        for (field, value, expected) in
            [("hostPath", "/srv/shop", true), ("volumeClaim", "shared", true), ("volume", "1Gi", false)]
        {
            let set = vec![(settings::find(field).unwrap(), value.to_owned())];
            let spec = Change { set, unset: Vec::new() }.apply(&AppSpec::default()).unwrap();
            assert_eq!(leaves_storage(&spec), expected, "{field}");
        }
    }
}
