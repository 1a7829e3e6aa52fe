//! Secret variables. Each change creates an immutable Secret that the App owns, and names it in the spec. The controller
//! deletes those that no release uses.
//!
//! The Secret is written with the server's permissions, so a user who may change the App needs none for Secrets.

use std::collections::BTreeMap;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_apps_types::validation::is_variable_name;
use coracle_apps_types::{App, AppSpec, Template, names};
use coracle_objects::object;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;

use super::update;
use crate::caller::{Client, named_path};
use crate::id::AppId;
use crate::query::invalid;
use crate::{application, request};

/// The Secrets of one App, including those that the controller has yet to delete. Further changes get 429.
const SECRETS_MAX: usize = 64;

/// New values of secret variables.
pub(crate) struct SecretChanges {
    /// `None` removes a variable.
    values: BTreeMap<String, Option<String>>,
    /// The Secret from an earlier attempt, which lost a race for the App.
    created: Option<Box<Secret>>,
}

/// Reads the body of a request that changes secret variables.
pub(crate) async fn read_changes(body: &mut Body) -> Result<SecretChanges, Status> {
    let body = request::read_body(body).await?;
    // The parser's message could contain a value.
    let values: BTreeMap<String, Option<String>> = serde_json::from_slice(&body).map_err(|_| {
        Status::bad_request("invalid secrets: expected a JSON object with strings or null as values")
    })?;
    match values.keys().find(|name| !is_variable_name(name)) {
        Some(name) => Err(invalid("variable name", name, "letters, digits, underscores, dashes and dots")),
        None => Ok(SecretChanges { values, created: None }),
    }
}

/// Returns the spec with the changed variables, whose Secret now exists.
pub(super) async fn prepare(
    caller: &Client,
    app: &App,
    changes: &mut SecretChanges,
    warnings: &mut Vec<String>,
) -> Result<AppSpec, Status> {
    let id = AppId::of(app);
    let privileged = caller.privileged();
    let mut spec = application::base_spec(caller, app).await?;
    let current = match &spec.template.secret_variables {
        Some(name) => privileged.read::<Secret>(&named_path::<Secret>(&id, name)).await?,
        None => None,
    };
    let current =
        current.filter(|secret| object::is_controlled_by(&secret.metadata, object::uid(&app.metadata)));
    if let (Some(name), None) = (&spec.template.secret_variables, &current) {
        warnings
            .push(format!("Secret {name} was deleted, so the earlier secret variables must be set again"));
    }

    let mut data = current.as_ref().and_then(|secret| secret.data.clone()).unwrap_or_default();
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
            changes.created = Some(Box::new(privileged.create(&id, &secret).await?));
            Some(name)
        }
        same => same,
    };
    update::refresh(&privileged, &id, &mut spec.template, Some(app)).await?;
    Ok(spec)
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
pub(super) fn check_names<'a>(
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
