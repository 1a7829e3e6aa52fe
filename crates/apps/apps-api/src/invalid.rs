//! The errors for invalid parameters and settings, and for requests that conflict with the current state.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::settings;
use coracle_apps_types::validation::InvalidSetting;

/// The error for an invalid parameter.
pub(crate) fn invalid(name: &str, text: &str, expected: impl Display) -> Status {
    Status::bad_request(format!("invalid {name} {text:?}: expected {expected}"))
}

/// The error for a request that the current state does not allow.
pub(crate) fn conflict(message: String) -> Status {
    Status::failure(409, "Conflict", message)
}

/// Parses a Go duration, or a number of days such as `30d`. 400 unless it is within `range`, which `expected` describes.
pub(crate) fn parse_duration(
    name: &str,
    text: &str,
    range: RangeInclusive<Duration>,
    expected: &str,
) -> Result<Duration, Status> {
    let duration = match text.strip_suffix('d').map(str::parse::<u32>) {
        Some(Ok(days)) => Some(Duration::from_secs(u64::from(days) * 24 * 3600)),
        _ => coracle_api::time::parse_duration(text).ok(),
    };
    let duration = duration.filter(|duration| range.contains(duration));
    duration.ok_or_else(|| invalid(name, text, format!("a duration of {expected}")))
}

/// The error for an invalid setting. Its message names the parameter, and its cause names the field of the App.
#[must_use]
pub fn invalid_setting(error: &InvalidSetting) -> Status {
    let parameter = settings::find(error.field).map_or(error.field, |setting| setting.parameter);
    let cause = format!("{:?}: expected {}", error.value, error.expected);
    invalid(parameter, &error.value, &error.expected).with_cause("FieldValueInvalid", cause, error.field)
}
