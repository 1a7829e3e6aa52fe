//! Flags of the emulated program that are accepted but ignored. They are stripped from the command line
//! before parsing, and logged.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

use clap::Parser;

/// Whitespace-separated names of ignored flags, without leading dashes.
pub(super) struct IgnoredFlags {
    /// Boolean flags: `--flag` or `--flag=false`.
    pub(super) switches: &'static str,
    /// Flags with a value: `--flag=value` or `--flag value`.
    pub(super) with_value: &'static str,
}

/// The ignored flags that appeared on a command line, each with its last value.
#[derive(Debug, Default)]
pub(super) struct GivenFlags(BTreeMap<&'static str, String>);

impl IgnoredFlags {
    /// Parses the remaining flags. Like clap, exits the process on `--help` or a usage error.
    pub(super) fn parse<T: Parser>(&self, arguments: &[OsString]) -> (T, GivenFlags) {
        let (rest, given) = self.remove(arguments);
        let all: BTreeSet<&str> =
            self.switches.split_whitespace().chain(self.with_value.split_whitespace()).collect();
        let help =
            format!("These flags are accepted for compatibility but ignored: {}", format_flags(all.iter()));
        let command = T::command().after_help(help).args_override_self(true);
        let name = OsString::from(command.get_name());
        let matches = command.get_matches_from(std::iter::once(name).chain(rest));
        (T::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()), given)
    }

    /// Splits a command line into the other arguments and these flags.
    pub(super) fn remove(&self, arguments: &[OsString]) -> (Vec<OsString>, GivenFlags) {
        let mut rest = Vec::new();
        let mut given = GivenFlags::default();
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            let flag = argument.to_str().and_then(|text| text.strip_prefix("--")).unwrap_or_default();
            let (name, value) =
                flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
            let find = |list: &'static str| list.split_whitespace().find(|known| *known == name);
            if let Some(name) = find(self.switches) {
                given.0.insert(name, value.unwrap_or("true").to_owned());
            } else if let Some(name) = find(self.with_value) {
                let value = value.or_else(|| arguments.next()?.to_str());
                given.0.insert(name, value.unwrap_or_default().to_owned());
            } else {
                rest.push(argument.clone());
            }
        }
        (rest, given)
    }
}

impl GivenFlags {
    /// The names and values.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.0.iter().map(|(name, value)| (*name, value.as_str()))
    }

    /// Logs the flags in a single warning.
    pub(super) fn log(&self) {
        if !self.0.is_empty() {
            tracing::warn!("ignoring unsupported flags: {}", format_flags(self.0.keys()));
        }
    }
}

fn format_flags<'a>(names: impl Iterator<Item = &'a &'a str>) -> String {
    names.map(|name| format!("--{name}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_ignored_flags_and_their_values() {
        let ignored = IgnoredFlags { switches: "on off", with_value: "a b" };
        let line = "--on x --a 1 --a=2 --kept 3 --off=false --b= --ab -a";
        let (rest, given) = ignored.remove(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert_eq!(rest, ["x", "--kept", "3", "--ab", "-a"]);
        assert_eq!(format_flags(given.0.keys()), "--a, --b, --off, --on");
    }
}
