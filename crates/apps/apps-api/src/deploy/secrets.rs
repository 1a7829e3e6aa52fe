//! Secret variables. Each change creates an immutable Secret that the App owns, and names it in the spec. The controller
//! deletes those that no release uses.
//!
//! The Secret is written with the server's permissions, so a user who may change the App needs none for Secrets.

use std::collections::BTreeMap;

use coracle_api::status::Status;
use coracle_apps_types::validation::is_variable_name;
use coracle_apps_types::{App, AppSpec, Template, names};
use coracle_hint::Message;
use coracle_objects::object;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;

use super::update;
use crate::application;
use crate::caller::{Client, named_path};
use crate::env_file;
use crate::id::AppId;
use crate::invalid::invalid;

/// The Secrets of one App, including those that the controller has yet to delete. Further changes get 429.
const SECRETS_MAX: usize = 64;

/// New values of secret variables.
pub(crate) struct SecretChanges {
    /// `None` removes a variable.
    values: BTreeMap<String, Option<String>>,
    /// Whether all other variables are removed.
    replaces: bool,
    /// The Secret from an earlier attempt, which lost a race for the App.
    created: Option<Box<Secret>>,
}

impl SecretChanges {
    /// Parses a JSON object. Errors never contain a value.
    pub(crate) fn from_json(body: &[u8]) -> Result<Self, Status> {
        let values = serde_json::from_slice(body).map_err(|_| {
            let message =
                Message::new("invalid secrets: expected a JSON object with strings or null as values");
            Status::bad_request(message.hint("send a .env file with the content type text/plain").to_string())
        })?;
        Self::new(values)
    }

    /// Parses a `.env` file. References to other variables are not expanded, and errors never contain a value.
    pub(crate) fn from_env_file(body: &[u8]) -> Result<Self, Status> {
        let invalid_file = |error: &(dyn std::error::Error + 'static)| {
            Status::bad_request(format!("invalid .env file: {}", Message::from_error(error)))
        };
        let text = coracle_util::text::decode(body).map_err(|error| invalid_file(&error))?;
        let values = env_file::parse(&text).map_err(|error| invalid_file(&error))?;
        Self::new(values.into_iter().map(|(name, value)| (name, Some(value))).collect())
    }

    /// The secret variables that `app` has with this template; `None` if there are none.
    pub(crate) async fn copy_of(
        privileged: &Client,
        app: &App,
        template: &Template,
    ) -> Result<Option<Self>, Status> {
        let Some(data) = read(privileged, app, template).await?.and_then(|secret| secret.data) else {
            return Ok(None);
        };
        let text = |value: ByteString| Some(String::from_utf8_lossy(&value.0).into_owned());
        Self::new(data.into_iter().map(|(name, value)| (name, text(value))).collect()).map(Some)
    }

    /// Replaces all secret variables with those that `app` has now.
    pub(crate) async fn replacement_from(caller: &Client, app: &App) -> Result<Self, Status> {
        let template = application::base_spec(caller, app).await?.template;
        let copy = Self::copy_of(&caller.privileged(), app, &template).await?;
        Ok(Self { values: copy.map(|copy| copy.values).unwrap_or_default(), replaces: true, created: None })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    fn new(values: BTreeMap<String, Option<String>>) -> Result<Self, Status> {
        if let Some(name) = values.keys().find(|name| !is_variable_name(name)) {
            return Err(invalid("variable name", name, "letters, digits, underscores, dashes and dots"));
        }
        let has_nul = |value: &Option<String>| value.as_ref().is_some_and(|value| value.contains('\0'));
        if let Some((name, _)) = values.iter().find(|(_, value)| has_nul(value)) {
            return Err(Status::bad_request(format!("invalid value of {name}: expected no NUL character")));
        }
        Ok(Self { values, replaces: false, created: None })
    }
}

/// Reads the Secret with an App's variables; `None` if it has none, or that Secret was deleted.
async fn read(privileged: &Client, app: &App, template: &Template) -> Result<Option<Secret>, Status> {
    let Some(name) = &template.secret_variables else { return Ok(None) };
    let secret = privileged.read::<Secret>(&named_path::<Secret>(&AppId::of(app), name)).await?;
    Ok(secret.filter(|secret| object::is_controlled_by(&secret.metadata, object::uid(&app.metadata))))
}

/// Returns the spec with the changed variables, whose Secret now exists.
pub(super) async fn prepare(
    caller: &Client,
    app: &App,
    changes: &mut SecretChanges,
    warnings: &mut Vec<String>,
) -> Result<AppSpec, Status> {
    let mut spec = application::base_spec(caller, app).await?;
    apply(caller, app, changes, &mut spec, warnings).await?;
    update::refresh(&caller.privileged(), &AppId::of(app), &mut spec.template, Some(app)).await?;
    Ok(spec)
}

/// Changes the variables in the next spec of `app`, and creates their Secret.
pub(super) async fn apply(
    caller: &Client,
    app: &App,
    changes: &mut SecretChanges,
    spec: &mut AppSpec,
    warnings: &mut Vec<String>,
) -> Result<(), Status> {
    let id = AppId::of(app);
    let privileged = caller.privileged();
    let current = read(&privileged, app, &spec.template).await?;
    let mut data = BTreeMap::new();
    match (&spec.template.secret_variables, &current) {
        _ if changes.replaces => {}
        (_, Some(secret)) => data = secret.data.clone().unwrap_or_default(),
        (Some(name), None) => warnings
            .push(format!("Secret {name} was deleted, so the earlier secret variables must be set again")),
        (None, None) => {}
    }

    for (name, value) in &changes.values {
        match value {
            Some(value) => data.insert(name.clone(), ByteString(value.clone().into_bytes())),
            None => data.remove(name),
        };
    }
    check_names(&spec.template, data.keys())?;

    let mut known = current.iter().chain(changes.created.as_deref());
    let same = known
        .find(|secret| secret.data.as_ref() == Some(&data))
        .and_then(|secret| secret.metadata.name.clone());
    spec.template.secret_variables = match same {
        None if !data.is_empty() => {
            check_count(&privileged, &id).await?;
            let name = format!("{}-secrets-{:08x}", id.name, rand::random::<u32>());
            let mut metadata = names::owned_metadata(app, name.clone());
            metadata
                .labels
                .get_or_insert_default()
                .insert(names::VARIABLES_LABEL.to_owned(), "true".to_owned());
            let secret = Secret { metadata, immutable: Some(true), data: Some(data), ..Secret::default() };
            changes.created = Some(Box::new(privileged.create(&id.namespace, &secret).await?));
            Some(name)
        }
        same => same,
    };
    Ok(())
}

async fn check_count(privileged: &Client, id: &AppId) -> Result<(), Status> {
    let selector = format!("{},{}", id.selector(), names::VARIABLES_LABEL);
    if privileged.list::<Secret>(Some(&id.namespace), &selector).await?.len() < SECRETS_MAX {
        return Ok(());
    }
    Err(Status::too_many_requests(
        format!("the secrets of application {} are changing too often", id.name),
        60,
    ))
}

/// 400 if a variable would hide a secret, which would happen without any sign.
pub(crate) fn check_names<'a>(
    template: &Template,
    mut secrets: impl Iterator<Item = &'a String>,
) -> Result<(), Status> {
    match secrets.find(|name| template.env.contains_key(*name)) {
        Some(name) => {
            Err(Status::bad_request(format!("{name} cannot be both a variable and a secret: unset it first")))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_env_files_as_windows_saves_them() {
        let file: Vec<u8> = "\u{feff}A=My Shop\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(SecretChanges::from_env_file(&file).unwrap().values["A"].as_deref(), Some("My Shop"));

        let error = SecretChanges::from_env_file(b"A=caf\xe9").err().unwrap();
        assert!(error.message.contains("save the file as UTF-8"), "{error}");
        let error = SecretChanges::from_env_file(b"A=1\nB=a#b").err().unwrap();
        assert!(error.message.starts_with("invalid .env file: line 2: "), "{error}");
    }
}
