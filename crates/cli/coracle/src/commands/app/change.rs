//! A change to an application's settings, merged from flags and `coracle.toml`. This module does no I/O.

use anyhow::{Result, anyhow};
use coracle_api::status::Status;
use coracle_apps_api::invalid_setting;
use coracle_apps_types::AppSpec;
use coracle_apps_types::settings::{self, Change, Setting, Shape};
use coracle_apps_types::validation::{InvalidSetting, validate, validate_values};
use coracle_hint::{Message, WithHint as _};

use super::client::escape;

/// The maximum size of a query string. It leaves room for the path in a URL of 64 KiB.
const QUERY_BYTES_MAX: usize = 60 << 10;

/// The settings of one request, and where the user wrote them.
#[derive(Debug, Default)]
pub(in crate::commands) struct UserChange {
    pub(in crate::commands) change: Change,
    /// The settings that only `coracle.toml` specifies.
    from_file: Vec<&'static Setting>,
}

impl UserChange {
    pub(in crate::commands) fn from_flags(change: Change) -> Self {
        Self { change, from_file: Vec::new() }
    }

    /// Overrides the values in `file` with `unset`, and then with `flags`. Tables such as `env` are merged by name.
    pub(in crate::commands) fn merge(file: Change, mut flags: Change, unset: &[String]) -> Result<Self> {
        for text in unset {
            flags.add_unset(text).map_err(|error| Self::default().invalid(&error))?;
        }

        let mut change = file;
        change.set.retain(|(setting, text)| !overrides(&flags, setting, text));
        let in_file = change.set.iter().map(|(setting, _)| *setting);
        let from_file = in_file.filter(|setting| !flags.sets(setting)).collect();

        change.set.extend(flags.set);
        change.unset.extend(flags.unset);
        Ok(Self { change, from_file })
    }

    /// Checks each value, which needs no knowledge of the application's other settings.
    pub(in crate::commands) fn check_values(&self) -> Result<()> {
        let checked = self.change.apply(&AppSpec::default()).and_then(|spec| validate_values(&spec));
        checked.map_err(|error| self.invalid(&error))
    }

    /// Applies the change, and validates the result.
    pub(in crate::commands) fn apply(&self, base: &AppSpec) -> Result<AppSpec> {
        let spec = self.change.apply(base).map_err(|error| self.invalid(&error))?;
        validate(&spec).map_err(|error| self.invalid(&error))?;
        Ok(spec)
    }

    /// The message of `status`. An invalid setting is named by the flag or the key that the user wrote.
    pub(in crate::commands) fn reword(&self, status: &Status) -> Message {
        let mut causes = status.details.iter().flat_map(|details| &details.causes);
        let Some(cause) = causes.find(|cause| cause.reason == "FieldValueInvalid") else {
            return Message::parse(&status.message);
        };
        let problem = &cause.message;
        match settings::find(&cause.field) {
            Some(setting) if self.from_file.contains(&setting) => {
                Message::new(format!("coracle.toml: invalid {} {problem}", setting.key()))
            }
            Some(setting) if self.change.sets(setting) => {
                Message::new(format!("invalid --{} {problem}", setting.flag()))
            }
            Some(setting) => {
                let flag = setting.flag();
                Message::new(format!("invalid {flag} {problem}"))
                    .hint(format!("remove this earlier setting with `coracle deploy --unset {flag}`"))
            }
            None if cause.field == "unset" => Message::new(format!("invalid --unset {problem}"))
                .hint("use the name of a flag under Settings in `coracle deploy --help`"),
            None => Message::parse(&status.message),
        }
    }

    /// Returns the earlier settings that remain although this change does not specify them, and those that it
    /// removed. Both are in the syntax of `--unset`.
    pub(in crate::commands) fn kept_and_removed(
        &self,
        before: &AppSpec,
        after: &AppSpec,
    ) -> (Vec<String>, Vec<String>) {
        let specified = unset_names(&self.change.set);
        let remaining = unset_names(&settings::list(after));
        unset_names(&settings::list(before))
            .into_iter()
            .filter(|name| !specified.contains(name))
            .partition(|name| remaining.contains(name))
    }

    fn invalid(&self, error: &InvalidSetting) -> anyhow::Error {
        self.reword(&invalid_setting(error)).into_error()
    }
}

/// The query string of a change, with its `?`. Fails if it is too long for a URL.
pub(in crate::commands) fn query(change: &Change, image: Option<&str>) -> Result<String> {
    let mut parameters = change.parameters();
    parameters.extend(image.map(|image| ("image", image.to_owned())));
    let pairs: Vec<_> = parameters.iter().map(|(name, value)| format!("{name}={}", escape(value))).collect();
    let query = format!("?{}", pairs.join("&"));
    if query.len() > QUERY_BYTES_MAX {
        let error =
            anyhow!("invalid settings: expected at most {} KiB in one request", QUERY_BYTES_MAX >> 10);
        return Err(error.hint("put large values in a ConfigMap, and pass it with --config-map"));
    }
    Ok(query)
}

/// Whether the flags replace or remove a value from the file.
fn overrides(flags: &Change, setting: &Setting, text: &str) -> bool {
    let name = setting.item_name(text);
    let is_set = flags.set.iter().any(|(other, value)| {
        let is_same_item = setting.shape != Shape::Map || setting.item_name(value) == name;
        (*other == setting && is_same_item) || other.replaces(setting)
    });
    let is_unset = flags
        .unset
        .iter()
        .any(|(other, item)| *other == setting && item.as_deref().is_none_or(|item| item == name));
    is_set || is_unset
}

/// The arguments of `--unset` that remove these values.
fn unset_names(values: &[(&Setting, String)]) -> Vec<String> {
    let name = |(setting, text): &(&Setting, String)| match setting.has_items() {
        true => format!("{}:{}", setting.flag(), setting.item_name(text)),
        false => setting.flag(),
    };
    let mut names: Vec<String> = values.iter().map(name).collect();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(text: &str) -> Change {
        let mut change = Change::default();
        for (name, value) in text.split('&').filter_map(|pair| pair.split_once('=')) {
            match name {
                "unset" => change.add_unset(value).unwrap(),
                name => change.set.push((settings::find(name).unwrap(), value.to_owned())),
            }
        }
        change
    }

    #[test]
    fn rejects_settings_that_do_not_fit_in_a_url() {
        let error = query(&change(&format!("env=A={}", "x".repeat(120_000))), None).unwrap_err();
        assert!(format!("{error:#}").contains("at most 60 KiB"), "{error:#}");
    }

    fn spec(text: &str) -> AppSpec {
        change(text).apply(&AppSpec::default()).unwrap()
    }

    fn merged() -> UserChange {
        let file = change("unset=host&env=A=1&env=B=1&env=C=1&scaleToZero=5m&healthPath=/");
        UserChange::merge(file, change("env=A=2&replicas=2"), &["env:C".to_owned()]).unwrap()
    }

    #[test]
    fn flags_override_the_file() {
        assert_eq!(merged().change, change("env=B=1&healthPath=/&env=A=2&replicas=2&unset=host&unset=env:C"));
    }

    #[test]
    fn errors_name_the_flag_or_the_key() {
        for (field, expected) in [
            ("healthPath", r#"coracle.toml: invalid health-path "x": expected y"#),
            ("replicas", r#"invalid --replicas "x": expected y"#),
            ("configMaps", r#"invalid config-map "x": expected y"#),
            ("unset", r#"invalid --unset "x": expected y"#),
        ] {
            let status = invalid_setting(&InvalidSetting::new(field, "x", "y"));
            assert_eq!(merged().reword(&status).text, expected);
        }
    }

    #[test]
    fn reports_kept_and_removed_settings() {
        let before = spec("host=a.test&env=A=1&env=D=1&cpu=1");
        let (kept, removed) = merged().kept_and_removed(&before, &spec("env=A=2&env=D=1&cpu=1"));
        assert_eq!(kept, ["env:D", "cpu"]);
        assert_eq!(removed, ["host:a.test"]);
    }
}
