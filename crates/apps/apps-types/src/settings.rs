//! The fields of an App's spec as text, and partial changes to them.
//!
//! A setting has one name everywhere. A query parameter of the REST API is that name, in the singular if it adds one
//! item to a list. A flag is the parameter in kebab case, and a key of `coracle.toml` is the field in kebab case.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::app::{AppSpec, Schedule};
use crate::validation::InvalidSetting;

/// A field of the spec that users set.
#[derive(Debug, PartialEq, Eq)]
pub struct Setting {
    /// Its name in the spec.
    pub field: &'static str,
    /// The name of its query parameter.
    pub parameter: &'static str,
    /// What its values are.
    pub shape: Shape,
}

/// The values of a setting, and how a change combines them with the current ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// One string.
    Text,
    /// One number, up to this maximum.
    Number(u32),
    /// `true` or `false`.
    Boolean,
    /// One of these words, in any case.
    Choice(&'static [&'static str]),
    /// Strings, which are added to the current ones.
    List,
    /// `NAME=VALUE` pairs, which are merged by name.
    Map,
    /// `CRON`, `CRON PATH` or `CRON PATH public`, which are merged by their time and path.
    Schedules,
    /// Strings, which replace the current ones.
    Arguments,
}

const COUNT: Shape = Shape::Number(u16::MAX as u32);

/// All settings.
pub const ALL: &[Setting] = &[
    single("type", Shape::Choice(&["Service", "Worker", "Job"])),
    repeated("hosts", "host", Shape::List),
    single("port", COUNT),
    repeated("env", "env", Shape::Map),
    repeated("secrets", "secret", Shape::List),
    repeated("configMaps", "configMap", Shape::List),
    single("runtimeConfig", Shape::Text),
    repeated("args", "arg", Shape::Arguments),
    single("releaseCommand", Shape::Arguments),
    single("runOverrides", Shape::Boolean),
    single("timeLimit", Shape::Text),
    single("sandbox", Shape::Boolean),
    single("noNetwork", Shape::Boolean),
    repeated("allowedHosts", "allowedHost", Shape::List),
    single("cpu", Shape::Text),
    single("memory", Shape::Text),
    single("replicas", COUNT),
    single("scaleToZero", Shape::Text),
    single("maxReplicas", COUNT),
    single("targetCpu", Shape::Text),
    repeated("eachNode", "eachNode", Shape::Map),
    repeated("devices", "device", Shape::List),
    single("requestsPerInstance", Shape::Number(1_000_000)),
    single("issuer", Shape::Choice(&["Cluster", "ACME"])),
    repeated("allowedAddresses", "allowedAddress", Shape::List),
    single("passwordSecret", Shape::Text),
    single("healthPath", Shape::Text),
    single("healthTimeout", Shape::Text),
    single("unhealthyTimeout", Shape::Text),
    single("drainTimeout", Shape::Text),
    single("volume", Shape::Text),
    single("volumeClaim", Shape::Text),
    single("hostPath", Shape::Text),
    single("sharedVolume", Shape::Boolean),
    single("sqlite", Shape::Text),
    single("migrations", Shape::Text),
    single("keyValueStore", Shape::Choice(&["Cluster", "Node"])),
    single("spa", Shape::Boolean),
    repeated("schedules", "schedule", Shape::Schedules),
    single("serviceAccount", Shape::Text),
    repeated("podAnnotations", "podAnnotation", Shape::Map),
];

/// Fields, and the earlier settings that setting them removes.
const REPLACES: [(&str, &[&str]); 5] = [
    ("noNetwork", &["allowedHosts"]),
    ("allowedHosts", &["noNetwork"]),
    ("replicas", &["scaleToZero"]),
    ("scaleToZero", &["replicas"]),
    ("eachNode", &["replicas", "scaleToZero", "maxReplicas", "targetCpu"]),
];

const fn single(name: &'static str, shape: Shape) -> Setting {
    Setting { field: name, parameter: name, shape }
}

const fn repeated(field: &'static str, parameter: &'static str, shape: Shape) -> Setting {
    Setting { field, parameter, shape }
}

/// Finds a setting by the name of its field, parameter, flag or key.
#[must_use]
pub fn find(name: &str) -> Option<&'static Setting> {
    ALL.iter().find(|setting| {
        [setting.field, setting.parameter].contains(&name) || setting.key() == name || setting.flag() == name
    })
}

/// Lists the settings of a spec as text, with one entry for each item of a list.
#[must_use]
pub fn list(spec: &AppSpec) -> Vec<(&'static Setting, String)> {
    let fields = json!(spec);
    let mut entries = Vec::new();
    for setting in ALL {
        let texts = setting.texts(&fields[setting.field]);
        entries.extend(texts.into_iter().map(|text| (setting, text)));
    }
    entries
}

impl Setting {
    /// The name of its flag, without dashes in front.
    #[must_use]
    pub fn flag(&self) -> String {
        kebab_case(self.parameter)
    }

    /// Its key in `coracle.toml`.
    #[must_use]
    pub fn key(&self) -> String {
        kebab_case(self.field)
    }

    /// Whether a preview has this setting of its original. It has none that would give it the original's traffic, data,
    /// schedules, size or devices, and those with credentials only on request.
    #[must_use]
    pub fn is_in_preview(&self, copies_secrets: bool) -> bool {
        match self.field {
            "hosts" | "schedules" | "volumeClaim" | "hostPath" | "eachNode" | "devices" => false,
            "replicas" | "maxReplicas" | "targetCpu" => false,
            "secrets" | "runtimeConfig" | "serviceAccount" => copies_secrets,
            _ => true,
        }
    }

    /// Whether it restricts who may reach the application. Such a setting is removed only on request.
    #[must_use]
    pub fn is_access_control(&self) -> bool {
        matches!(self.field, "allowedAddresses" | "passwordSecret")
    }

    /// Whether single items can be added and removed.
    #[must_use]
    pub fn has_items(&self) -> bool {
        matches!(self.shape, Shape::List | Shape::Map | Shape::Schedules)
    }

    /// The part of an item's text that identifies it: the name of a pair or a schedule, or else all of it.
    #[must_use]
    pub fn item_name<'a>(&self, text: &'a str) -> &'a str {
        match text.split_once('=') {
            Some((name, _)) if self.shape == Shape::Map => name,
            _ if self.shape == Shape::Schedules => match text.rsplit_once(' ') {
                Some((name, Schedule::PUBLIC)) => name,
                _ => text,
            },
            _ => text,
        }
    }

    /// Whether setting this one removes an earlier value of `other`.
    #[must_use]
    pub fn replaces(&self, other: &Self) -> bool {
        REPLACES.iter().any(|(field, others)| *field == self.field && others.contains(&other.field))
    }

    /// Converts the JSON value of the field to the values of its parameter.
    #[must_use]
    pub fn texts(&self, value: &Value) -> Vec<String> {
        let text = |value: &Value| match value {
            Value::String(text) => text.clone(),
            Value::Object(_) => {
                serde_json::from_value::<Schedule>(value.clone()).unwrap_or_default().to_string()
            }
            other => other.to_string(),
        };
        match value {
            Value::Null => Vec::new(),
            Value::Array(items) => items.iter().map(text).collect(),
            Value::Object(pairs) => {
                pairs.iter().map(|(name, value)| format!("{name}={}", text(value))).collect()
            }
            single => vec![text(single)],
        }
    }

    /// Converts the values of the parameter to the JSON value of the field.
    fn value(&self, texts: &[String]) -> Result<Value, InvalidSetting> {
        let first = texts.first().map_or("", String::as_str);
        let invalid = |text: &str, expected: &str| InvalidSetting::new(self.field, text, expected);
        match self.shape {
            Shape::List | Shape::Arguments => Ok(json!(texts)),
            Shape::Schedules => Ok(texts.iter().map(|text| json!(Schedule::parse(text))).collect()),
            Shape::Map => {
                let mut pairs = Map::new();
                for text in texts {
                    let (name, value) = text.split_once('=').ok_or_else(|| invalid(text, "NAME=VALUE"))?;
                    pairs.insert(name.to_owned(), value.into());
                }
                Ok(pairs.into())
            }
            _ if texts.len() > 1 => Err(invalid(&texts[1], "only one value")),
            Shape::Text => Ok(first.into()),
            Shape::Boolean => {
                first.parse::<bool>().map(Value::from).map_err(|_| invalid(first, "true or false"))
            }
            Shape::Number(max) => match first.parse::<u32>() {
                Ok(number) if (1..=max).contains(&number) => Ok(number.into()),
                _ => Err(invalid(first, &format!("a number from 1 to {max}"))),
            },
            Shape::Choice(words) => match words.iter().find(|word| word.eq_ignore_ascii_case(first)) {
                Some(word) => Ok((*word).into()),
                None => Err(invalid(first, &words.join(" or ").to_lowercase())),
            },
        }
    }
}

/// A partial change of the settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    /// The settings to remove first, each entirely or only the item with this name.
    pub unset: Vec<(&'static Setting, Option<String>)>,
    /// The values to set, with one entry for each item of a list.
    pub set: Vec<(&'static Setting, String)>,
}

impl Change {
    /// Adds the removal of `SETTING` or `SETTING:ITEM`.
    ///
    /// # Errors
    /// If there is no such setting, or it has no items.
    pub fn add_unset(&mut self, text: &str) -> Result<(), InvalidSetting> {
        let (name, item) = match text.split_once(':') {
            Some((name, item)) => (name, Some(item.to_owned())),
            None => (text, None),
        };
        let setting =
            find(name).ok_or_else(|| InvalidSetting::new("unset", text, "the name of a setting"))?;
        if item.is_some() && !setting.has_items() {
            return Err(InvalidSetting::new("unset", text, format!("{name} without a value")));
        }
        self.unset.push((setting, item));
        Ok(())
    }

    /// Adds the effect of one member of a JSON merge patch (RFC 7396) of the spec.
    ///
    /// # Errors
    /// If the field is not a setting, or the value does not have its type.
    pub fn add_patch(&mut self, field: &str, patch: &Value) -> Result<(), InvalidSetting> {
        let setting = ALL.iter().find(|setting| setting.field == field);
        let setting =
            setting.ok_or_else(|| InvalidSetting::new("options", field, "the name of a setting"))?;

        let mut value = patch.clone();
        match &mut value {
            Value::Null => {
                self.unset.push((setting, None));
                return Ok(());
            }
            Value::Object(pairs) => {
                if let Some(name) = pairs.keys().find(|name| name.contains('=')) {
                    return Err(InvalidSetting::new(setting.field, name, "a name without ="));
                }
                let removed = pairs.iter().filter(|(_, value)| value.is_null());
                self.unset.extend(removed.map(|(name, _)| (setting, Some(name.clone()))));
                pairs.retain(|_, value| !value.is_null());
            }
            Value::Array(_) => self.unset.push((setting, None)),
            _ => {}
        }

        if let Err(error) = serde_json::from_value::<AppSpec>(json!({field: value})) {
            return Err(InvalidSetting::new(
                setting.field,
                &value.to_string(),
                format!("its type ({error})"),
            ));
        }
        self.set.extend(setting.texts(&value).into_iter().map(|text| (setting, text)));
        Ok(())
    }

    /// Whether the change sets a value of this setting.
    #[must_use]
    pub fn sets(&self, setting: &Setting) -> bool {
        self.set.iter().any(|(one, _)| *one == setting)
    }

    /// Whether the change sets or removes the field with this name.
    #[must_use]
    pub fn names(&self, field: &str) -> bool {
        self.unsets(field) || self.set.iter().any(|(setting, _)| setting.field == field)
    }

    /// Makes each list that the change sets replace the current one. A node selector counts as a list.
    pub fn replace_lists(&mut self) {
        for setting in ALL {
            let is_list =
                matches!(setting.shape, Shape::List | Shape::Schedules) || setting.field == "eachNode";
            if is_list && self.sets(setting) {
                self.unset.push((setting, None));
            }
        }
    }

    /// Whether the change removes all or part of the field with this name.
    #[must_use]
    pub fn unsets(&self, field: &str) -> bool {
        self.unset.iter().any(|(setting, _)| setting.field == field)
    }

    /// Whether the change names only fields that start no release, and at least one.
    #[must_use]
    pub fn starts_no_release(&self) -> bool {
        const FIELDS: [&str; 10] = [
            "hosts",
            "issuer",
            "allowedAddresses",
            "passwordSecret",
            "replicas",
            "scaleToZero",
            "maxReplicas",
            "targetCpu",
            "schedules",
            "runOverrides",
        ];
        let mut named =
            self.set.iter().map(|entry| entry.0).chain(self.unset.iter().map(|entry| entry.0)).peekable();
        named.peek().is_some() && named.all(|setting| FIELDS.contains(&setting.field))
    }

    /// The names and values of the query parameters.
    #[must_use]
    pub fn parameters(&self) -> Vec<(&'static str, String)> {
        let mut parameters: Vec<_> =
            self.set.iter().map(|(setting, text)| (setting.parameter, text.clone())).collect();
        for (setting, item) in &self.unset {
            let item = item.as_ref().map(|item| format!(":{item}")).unwrap_or_default();
            parameters.push(("unset", format!("{}{item}", setting.parameter)));
        }
        parameters
    }

    /// Returns `spec` with the change applied. The result is not validated.
    ///
    /// # Errors
    /// If a value does not have the shape of its setting, or an item is set twice.
    pub fn apply(&self, spec: &AppSpec) -> Result<AppSpec, InvalidSetting> {
        let mut fields = json!(spec).as_object().cloned().unwrap_or_default();
        for setting in ALL {
            let current = setting.texts(&fields.remove(setting.field).unwrap_or_default());
            let texts = self.merge(setting, current)?;
            if !texts.is_empty() {
                // `kubectl scale` can set a value that the parameter does not accept.
                let is_zero = setting.field == "replicas" && !self.sets(setting) && texts == ["0"];
                fields.insert(
                    setting.field.to_owned(),
                    if is_zero { 0.into() } else { setting.value(&texts)? },
                );
            }
        }
        let mut changed: AppSpec = serde_json::from_value(fields.into())
            .map_err(|error| InvalidSetting::new("spec", "", format!("valid settings: {error}")))?;

        // Removing a host must not allow all others.
        let removes_host =
            self.unset.iter().any(|(setting, item)| setting.field == "allowedHosts" && item.is_some());
        if removes_host && spec.template.restricts_network() && !changed.template.restricts_network() {
            changed.template.no_network = true;
        }
        // A limit has no meaning after the last autoscaler is removed.
        if !changed.is_autoscaled() && spec.is_autoscaled() && changed.max_replicas == spec.max_replicas {
            changed.max_replicas = None;
        }
        Ok(changed)
    }

    /// Combines the current values of one setting with those of the change.
    fn merge(&self, setting: &Setting, mut current: Vec<String>) -> Result<Vec<String>, InvalidSetting> {
        // Turning a setting off replaces nothing.
        let is_replaced = self.set.iter().any(|(other, text)| other.replaces(setting) && text != "false");
        if is_replaced || (self.sets(setting) && !setting.has_items()) {
            current.clear();
        }
        let removals = self.unset.iter().filter(|(one, _)| *one == setting);
        let removed: BTreeSet<Option<&str>> =
            removals.map(|(_, item)| item.as_deref().map(|item| setting.item_name(item))).collect();
        current.retain(|text| !removed.contains(&None) && !removed.contains(&Some(setting.item_name(text))));

        if setting.shape == Shape::Schedules {
            let texts = self.set.iter().filter(|(one, _)| *one == setting).map(|(_, text)| text.as_str());
            let named: BTreeMap<&str, &str> = texts.map(|text| (setting.item_name(text), text)).collect();
            current.retain(|old| named.get(setting.item_name(old)).is_none_or(|text| *text == old.as_str()));
        }

        let existing: BTreeSet<String> = current.iter().cloned().collect();
        let mut added = BTreeSet::new();
        for (_, text) in self.set.iter().filter(|(one, _)| *one == setting) {
            let name = setting.item_name(text);
            if setting.has_items() && !added.insert(name) {
                return Err(InvalidSetting::new(setting.field, name, "a value that is not set twice"));
            }
            // Of two pairs with one name, the later one takes effect.
            if setting.shape == Shape::Map || !existing.contains(text) {
                current.push(text.clone());
            }
        }
        Ok(current)
    }
}

fn kebab_case(name: &str) -> String {
    let mut text = String::new();
    for character in name.chars() {
        if character.is_ascii_uppercase() {
            text.push('-');
        }
        text.push(character.to_ascii_lowercase());
    }
    text
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Parses `NAME=VALUE&...`, without percent-decoding.
    pub(crate) fn change(text: &str) -> Result<Change, InvalidSetting> {
        let mut change = Change::default();
        for (name, value) in text.split('&').filter_map(|pair| pair.split_once('=')) {
            match name {
                "unset" => change.add_unset(value)?,
                name => change.set.push((find(name).unwrap(), value.to_owned())),
            }
        }
        Ok(change)
    }

    pub(crate) fn spec(text: &str) -> Result<AppSpec, InvalidSetting> {
        change(text)?.apply(&AppSpec::default())
    }

    #[test]
    fn settings_survive_conversion_to_text() {
        let spec =
            spec("env=A=b=c&env=B=&arg=&arg=-v&arg=-v&port=81&issuer=acme&spa=true&schedule=@daily /a")
                .unwrap();
        assert_eq!(spec.template.env["A"], "b=c");
        assert_eq!(spec.template.args, ["", "-v", "-v"]);
        let change = Change { set: list(&spec), unset: Vec::new() };
        assert_eq!(change.apply(&AppSpec::default()).unwrap(), spec);
    }

    #[test]
    fn partial_changes_keep_other_settings() {
        for (base, text, expected) in [
            ("env=A=1&env=B=2&secret=a", "env=A=3&secret=b&secret=a", "env=A=3&env=B=2&secret=a&secret=b"),
            ("env=A=1&env=B=2&cpu=1", "unset=env:A&unset=cpu&unset=memory", "env=B=2"),
            ("host=a&host=b&arg=1", "unset=host&host=c&arg=2", "host=c&arg=2"),
            ("schedule=@daily /a&schedule=@daily /b", "unset=schedule:@daily /a", "schedule=@daily /b"),
            ("schedule=@daily /a", "schedule=@daily /a public", "schedule=@daily /a public"),
            ("schedule=@daily /a public", "unset=schedule:@daily /a", ""),
            ("replicas=2", "scaleToZero=1m", "scaleToZero=1m"),
            ("scaleToZero=1m&maxReplicas=3", "replicas=2", "replicas=2"),
            ("replicas=2&targetCpu=1", "eachNode=site=a", "eachNode=site=a"),
            ("noNetwork=true", "allowedHost=a", "allowedHost=a"),
            ("allowedHost=a", "noNetwork=true", "noNetwork=true"),
            ("allowedHost=a", "noNetwork=false", "allowedHost=a"),
            ("allowedHost=a:80&allowedHost=b", "unset=allowed-host:a:80", "allowedHost=b"),
            ("allowedHost=a", "unset=allowed-host:a", "noNetwork=true"),
            ("allowedHost=a", "unset=allowed-host", ""),
        ] {
            let changed = change(text).unwrap().apply(&spec(base).unwrap());
            assert_eq!(changed.unwrap(), spec(expected).unwrap(), "{text}");
        }
    }

    #[test]
    fn rejects_values_of_the_wrong_shape() {
        for (text, field) in [
            ("replicas=0", "replicas"),
            ("port=1&port=2", "port"),
            ("requestsPerInstance=1000001", "requestsPerInstance"),
            ("keyValueStore=local", "keyValueStore"),
            ("env=A", "env"),
            ("env=A=1&env=A=2", "env"),
            ("unset=hots", "unset"),
            ("unset=cpu:1", "unset"),
        ] {
            assert_eq!(spec(text).unwrap_err().field, field, "{text}");
        }
    }
}
