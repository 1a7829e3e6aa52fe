//! JSON merge patches (RFC 7396) of an application. A patch becomes the same change as the equivalent parameters.

use std::borrow::Cow;

use coracle_api::status::Status;
use coracle_apps_types::settings::{self, Shape};
use coracle_apps_types::{AppSpec, Schedule};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde_json::{Value, json};

use super::parameters::setting_schema;
use super::reply::JsonObject;
use crate::deploy::update::Update;
use crate::invalid::invalid_setting;

pub(super) const MERGE_PATCH: &str = "application/merge-patch+json";

/// The fields of an [`Application`](crate::Application) that a merge patch can change.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ApplicationPatch {
    image: Option<String>,
    #[serde(default)]
    options: JsonObject,
}

impl JsonSchema for ApplicationPatch {
    fn schema_name() -> Cow<'static, str> {
        "ApplicationPatch".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let spec = AppSpec::json_schema(&mut SchemaGenerator::default());
        let mut options = JsonObject::new();
        for setting in settings::ALL {
            let described = setting_schema(setting, &spec);
            let value = match setting.shape {
                Shape::Map => json!({"type": "object", "additionalProperties": {"type": ["string", "null"]}}),
                Shape::Schedules => json!({"type": "array", "items": generator.subschema_for::<Schedule>()}),
                _ => described.clone(),
            };
            let schema = json!({"description": described["description"], "anyOf": [value, {"type": "null"}]});
            options.insert(setting.field.to_owned(), schema);
        }
        json_schema!({
            "description": "A JSON merge patch of an application. Null removes a setting, or an entry of a map.",
            "type": "object",
            "additionalProperties": false,
            "properties": {
                "image": {"type": "string", "description": "An image to deploy."},
                "options": {"type": "object", "additionalProperties": false, "properties": options},
            },
        })
    }
}

/// Adds the changes in a merge patch to an update; 400 if it is invalid.
pub(super) fn apply(update: &mut Update, body: &[u8]) -> Result<(), Status> {
    // serde would also read the fields from an array.
    let malformed = |error| Status::bad_request(format!("invalid merge patch: {error}"));
    let patch: JsonObject = serde_json::from_slice(body).map_err(malformed)?;
    if patch.get("image").is_some_and(Value::is_null) {
        return Err(Status::bad_request("invalid merge patch: the image cannot be removed"));
    }
    let patch: ApplicationPatch = serde_json::from_value(Value::Object(patch)).map_err(malformed)?;
    for (field, value) in &patch.options {
        update.change.add_patch(field, value).map_err(|error| invalid_setting(&error))?;
    }
    if patch.image.is_some() && update.image.is_some() {
        return Err(Status::bad_request("parameter image cannot be combined with an image in the patch"));
    }
    update.image = update.image.take().or(patch.image);
    Ok(())
}
