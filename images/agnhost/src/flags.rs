//! Go-style flag parsing: `--name=value` or `--name value`, and `--name` or `--name=false` for Boolean flags.

use std::str::FromStr;
use std::time::Duration;

/// The log verbosity flag. Every command accepts it, but it has no effect.
const VERBOSITY: &str = "v";

pub struct Flags {
    given: Vec<(String, String)>,
    /// Positional arguments.
    pub rest: Vec<String>,
}

impl Flags {
    /// Parses `args`. `valued` lists the flags that take a value, and `switches` lists the Boolean flags.
    pub fn parse(args: &[String], valued: &[&str], switches: &[&str]) -> Result<Self, String> {
        let mut flags = Self { given: Vec::new(), rest: Vec::new() };
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let Some(flag) = arg.strip_prefix('-').filter(|flag| !flag.is_empty()) else {
                flags.rest.push(arg.clone());
                continue;
            };
            let flag = flag.strip_prefix('-').unwrap_or(flag);
            let (name, joined) = match flag.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (flag, None),
            };
            let value = match joined {
                Some(value) => value,
                None if switches.contains(&name) => "true".to_owned(),
                None => args.next().cloned().ok_or_else(|| format!("flag needs an argument: {arg}"))?,
            };
            if !valued.contains(&name) && !switches.contains(&name) && name != VERBOSITY {
                return Err(format!("unknown flag: {arg}"));
            }
            flags.given.push((name.to_owned(), value));
        }
        Ok(flags)
    }

    /// The last value of a flag, unless it is empty.
    pub fn text(&self, name: &str) -> Option<&str> {
        let given = self.given.iter().rfind(|(given, _)| given == name);
        given.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// Parses a numeric or Boolean flag.
    pub fn value<T: FromStr>(&self, name: &str, default: T) -> Result<T, String> {
        let Some(text) = self.text(name) else { return Ok(default) };
        text.parse().map_err(|_| format!("invalid argument {text:?} for --{name}"))
    }

    pub fn duration(&self, name: &str) -> Result<Option<Duration>, String> {
        let parsed = self.text(name).map(duration).transpose();
        parsed.map_err(|reason| format!("invalid argument for --{name}: {reason}"))
    }
}

/// Parses a duration such as `1m30s`, `200ms` or `0`.
pub fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text).map_err(|error| format!("{text:?}: {error}"))
}
