//! The errors for invalid parameters and settings.

use std::fmt::Display;

use coracle_api::status::Status;
use coracle_apps_types::settings;
use coracle_apps_types::validation::InvalidSetting;

/// The error for an invalid parameter.
pub(crate) fn invalid(name: &str, text: &str, expected: impl Display) -> Status {
    Status::bad_request(format!("invalid {name} {text:?}: expected {expected}"))
}

/// The error for an invalid setting. Its message names the parameter, and its cause names the field of the App.
#[must_use]
pub fn invalid_setting(error: &InvalidSetting) -> Status {
    let parameter = settings::find(error.field).map_or(error.field, |setting| setting.parameter);
    let cause = format!("{:?}: expected {}", error.value, error.expected);
    invalid(parameter, &error.value, &error.expected).with_cause("FieldValueInvalid", cause, error.field)
}
