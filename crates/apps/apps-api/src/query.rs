//! Query parameters. Each is consumed once, so that unknown ones can be rejected.

use std::fmt::Display;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::settings::{self, Change};
use coracle_apps_types::validation::InvalidSetting;

/// How long to wait for a rollout unless the request specifies it.
const WAIT_DEFAULT: Duration = Duration::from_secs(300);
/// The longest wait for a rollout, which holds a watch. Longer timeouts get 400.
const WAIT_MAX: Duration = Duration::from_secs(1800);

/// The parameters that have not been consumed yet.
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn parse(text: &str) -> Self {
        Self(form_urlencoded::parse(text.as_bytes()).into_owned().collect())
    }

    /// Consumes a repeatable parameter.
    pub(crate) fn all(&mut self, name: &str) -> Vec<String> {
        self.0.extract_if(.., |(key, _)| key == name).map(|(_, value)| value).collect()
    }

    /// Consumes a parameter. 400 if it is repeated or `parse` rejects it.
    pub(crate) fn one<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, Status> {
        match &self.all(name)[..] {
            [] => Ok(None),
            [text] => parse(text).map(Some).ok_or_else(|| invalid(name, text, expected)),
            _ => Err(Status::bad_request(format!("parameter {name} cannot be repeated"))),
        }
    }

    /// Consumes a parameter with any value. 400 if it is repeated.
    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, Status> {
        self.one(name, "", |text| Some(text.to_owned()))
    }

    /// Consumes a Boolean parameter, which is true if it has no value.
    pub(crate) fn flag(&mut self, name: &str) -> Result<bool, Status> {
        let parse = |text: &str| if text.is_empty() { Some(true) } else { text.parse().ok() };
        Ok(self.one(name, "true or false", parse)?.unwrap_or(false))
    }

    /// Consumes `wait` and `timeout`. Returns how long to wait, if at all.
    pub(crate) fn wait(&mut self) -> Result<Option<Duration>, Status> {
        let timeout = self.one("timeout", "a duration of up to 30m", |text| {
            coracle_api::time::parse_duration(text).ok().filter(|time| !time.is_zero() && *time <= WAIT_MAX)
        })?;
        match (self.flag("wait")?, timeout) {
            (true, timeout) => Ok(Some(timeout.unwrap_or(WAIT_DEFAULT))),
            (false, None) => Ok(None),
            (false, Some(_)) => Err(Status::bad_request("parameter timeout requires wait=true")),
        }
    }

    /// Consumes the settings, and `unset` if the request allows it.
    pub(crate) fn change(&mut self, allows_unset: bool) -> Result<Change, Status> {
        let mut change = Change::default();
        for setting in settings::ALL {
            change.set.extend(self.all(setting.parameter).into_iter().map(|text| (setting, text)));
        }
        if allows_unset {
            for text in self.all("unset") {
                change.add_unset(&text).map_err(|error| invalid_setting(&error))?;
            }
        }
        Ok(change)
    }

    /// 400 if a parameter was not consumed.
    pub(crate) fn finish(self) -> Result<(), Status> {
        self.0
            .first()
            .map_or(Ok(()), |(name, _)| Err(Status::bad_request(format!("unknown parameter {name:?}"))))
    }
}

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
