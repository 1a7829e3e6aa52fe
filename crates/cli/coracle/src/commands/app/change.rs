//! A change to an application's settings, merged from flags and `coracle.toml`. This module does no I/O.
//!
//! Options are handled as JSON objects whose keys are the API's parameters. [`SETTINGS`] maps those to flags and keys.

use std::fmt;

use anyhow::Result;
use coracle_api::status::Status;
use coracle_apps_api::Options;
use serde_json::{Map, Value, json};

use super::client::escape;
use crate::cli::SETTINGS;

/// The parameters that exclude each other.
const SCALING: [&str; 2] = ["replicas", "scaleToZero"];

/// The settings of one request.
#[derive(Debug, Default)]
pub(in crate::commands) struct Change {
    pub(in crate::commands) options: Options,
    /// What to remove first, as `PARAMETER` or `PARAMETER:ITEM`.
    pub(in crate::commands) unset: Vec<String>,
    /// The parameters that only `coracle.toml` sets.
    pub(super) from_file: Vec<String>,
}

impl Change {
    /// Overrides the parameters of `file` with `unset`, and then with `flags`. Variables are merged by name.
    /// Every other list in the file replaces the application's.
    pub(in crate::commands) fn merge(
        mut file: Map<String, Value>,
        flags: &Options,
        unset: &[String],
    ) -> Result<Self> {
        let flags = parameters(flags);
        let lists = file.iter().filter(|(name, value)| value.is_array() && *name != "env");
        let all_unset = lists.map(|(name, _)| name).chain(unset).cloned().collect();
        for target in unset {
            match target.split_once(':') {
                Some((name, item)) => remove_item(&mut file, name, item),
                None => drop(file.remove(target)),
            }
        }
        if SCALING.iter().any(|name| flags.contains_key(*name)) {
            file.retain(|name, _| !SCALING.contains(&name.as_str()));
        }
        let from_file = file.keys().filter(|name| !flags.contains_key(*name)).cloned().collect();
        for (name, mut value) in flags {
            if let ("env", Value::Array(variables)) = (name.as_str(), &mut value) {
                for variable in variables.iter().filter_map(Value::as_str) {
                    remove_item(&mut file, "env", item_name("env", variable));
                }
                variables.extend(file.get("env").and_then(Value::as_array).into_iter().flatten().cloned());
            }
            file.insert(name, value);
        }
        Ok(Self { options: serde_json::from_value(Value::Object(file))?, unset: all_unset, from_file })
    }

    /// The query string, with its `?`.
    pub(in crate::commands) fn query(&self, image: Option<&str>) -> String {
        let mut parts = vec![self.options.to_query(image)];
        parts.extend(self.unset.iter().map(|target| format!("unset={}", escape(target))));
        format!("?{}", parts.join("&").trim_start_matches('&'))
    }

    /// The message of `status`, with the flag or the key that the user wrote in place of an invalid parameter.
    pub(in crate::commands) fn reword(&self, status: &Status) -> String {
        let invalid = status.message.strip_prefix("invalid ").and_then(|rest| rest.split_once(' '));
        let Some((name, rest)) = invalid.filter(|_| status.code == 400) else {
            return status.message.clone();
        };
        match SETTINGS.iter().find(|(parameter, ..)| *parameter == name) {
            Some((_, _, key)) if self.from_file.iter().any(|option| option == name) => {
                format!("coracle.toml: invalid {key} {rest}")
            }
            Some((_, flag, _)) => format!("invalid --{flag} {rest}"),
            None if name == "unset" => format!("invalid --unset {rest}"),
            None => status.message.clone(),
        }
    }

    /// Returns the earlier settings that remain although this change does not specify them, and those that it
    /// removed. Both are in the syntax of `--unset`.
    pub(in crate::commands) fn kept_and_removed(
        &self,
        before: &Options,
        after: &Options,
    ) -> (Vec<String>, Vec<String>) {
        let names = |options: &Options| {
            let mut names: Vec<_> = settings(options).into_iter().map(|setting| setting.name).collect();
            names.dedup();
            names
        };
        let specified = names(&self.options);
        let remaining = names(after);
        names(before)
            .into_iter()
            .filter(|name| !specified.contains(name))
            .partition(|name| remaining.contains(name))
    }
}

/// A setting, or one item of a list.
pub(super) struct Setting {
    flag: &'static str,
    value: String,
    /// The argument of `--unset` that removes it.
    name: String,
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.flag, self.value)
    }
}

/// Lists the settings that are set.
pub(super) fn settings(options: &Options) -> Vec<Setting> {
    let parameters = parameters(options);
    let mut settings = Vec::new();
    for &(parameter, flag, _) in SETTINGS {
        let Some(all) = parameters.get(parameter) else { continue };
        for item in all.as_array().map_or(std::slice::from_ref(all), Vec::as_slice) {
            let value = item.as_str().map_or_else(|| item.to_string(), str::to_owned);
            let has_items = all.is_array() && parameter != "arg";
            let name =
                if has_items { format!("{flag}:{}", item_name(parameter, &value)) } else { flag.to_owned() };
            settings.push(Setting { flag, value, name });
        }
    }
    settings
}

/// What identifies an item of a list: a variable's name, or else the whole item.
pub(super) fn item_name<'a>(parameter: &str, item: &'a str) -> &'a str {
    item.split_once('=').filter(|_| parameter == "env").map_or(item, |(name, _)| name)
}

fn parameters(options: &Options) -> Map<String, Value> {
    json!(options).as_object().cloned().unwrap_or_default()
}

fn remove_item(parameters: &mut Map<String, Value>, parameter: &str, name: &str) {
    if let Some(Value::Array(items)) = parameters.get_mut(parameter) {
        items.retain(|item| item.as_str().is_none_or(|item| item_name(parameter, item) != name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(value: Value) -> Options {
        serde_json::from_value(value).unwrap()
    }

    fn change() -> Change {
        let file = json!({"host": [], "env": ["A=1", "B=1", "C=1"], "scaleToZero": "5m", "healthPath": "/"});
        let flags = options(json!({"env": ["A=2"], "replicas": 2}));
        Change::merge(file.as_object().unwrap().clone(), &flags, &["env:C".to_owned()]).unwrap()
    }

    #[test]
    fn flags_override_the_file() {
        assert_eq!(
            change().options,
            options(json!({"env": ["A=2", "B=1"], "replicas": 2, "healthPath": "/"}))
        );
        assert_eq!(change().unset, ["host", "env:C"]);
    }

    #[test]
    fn errors_name_the_flag_or_the_key() {
        let reword = |message: &str| change().reword(&Status::bad_request(message));
        assert_eq!(reword("invalid healthPath x"), "coracle.toml: invalid health-path x");
        assert_eq!(reword("invalid configMap x"), "invalid --config-map x");
    }

    #[test]
    fn reports_kept_and_removed_settings() {
        let before = options(json!({"host": ["a.test"], "env": ["A=1", "D=1"], "cpu": "1"}));
        let (kept, removed) =
            change().kept_and_removed(&before, &options(json!({"env": ["A=2", "D=1"], "cpu": "1"})));
        assert_eq!(kept, ["env:D", "cpu"]);
        assert_eq!(removed, ["host:a.test"]);
    }
}
