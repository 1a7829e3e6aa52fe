//! `--config FILE`: reads flags from a YAML file, as k3s does.
//!
//! Each key that is not already set on the command line or in the environment is converted to a flag and
//! appended to the arguments. Clap then applies the same parsers and constraints to every source.

use std::any::TypeId;
use std::error::Error as _;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Args, Command};
use coracle_hint::WithHint as _;
use serde_json::Value;

/// Larger files are rejected, so that a mistyped path cannot exhaust memory.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The `--config` flag.
#[derive(Debug, Args)]
pub struct ConfigFileArg {
    /// Read flags from a YAML file.
    ///
    /// Keys are flag names without the leading dashes, e.g. `data-dir: /srv/coracle`.
    ///
    /// Use `true` or `false` for switches, and lists for repeatable flags.
    ///
    /// The command line and environment variables take precedence over the file.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// Returns the flags that the config file adds to `arguments`; empty if there is no `--config`.
pub(super) fn flags(root: &Command, arguments: &[OsString]) -> Result<Vec<String>> {
    // The command line may be incomplete without the file. The final parse reports any errors.
    let Ok(matches) = root.clone().ignore_errors(true).try_get_matches_from(arguments) else {
        return Ok(Vec::new());
    };
    let Ok(Some(path)) = super::innermost(&matches).try_get_one::<PathBuf>("config") else {
        return Ok(Vec::new());
    };
    let text = read(path).with_context(|| format!("failed to read config file {}", path.display()))?;

    // Building propagates the global flags to the subcommands.
    let mut root = root.clone();
    root.build();
    let mut command = &root;
    let mut matches = &matches;
    while let Some((name, inner)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        command = subcommand;
        matches = inner;
    }
    convert(&text, command, matches).with_context(|| format!("invalid config file {}", path.display()))
}

fn read(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "the file is larger than {FILE_BYTES_MAX} bytes");
    Ok(coracle_util::text::decode(&bytes)?)
}

fn convert(text: &str, command: &Command, matches: &ArgMatches) -> Result<Vec<String>> {
    let settings = match crate::yaml::parse(text)? {
        Value::Object(settings) => settings,
        Value::Null => return Ok(Vec::new()),
        _ => bail!("expected a mapping of flag names to values"),
    };
    let mut all = Vec::new();
    for (key, value) in settings {
        let arg = find_arg(command, &key)?;
        let invalid = || format!("invalid value for {key:?}");
        let flags = to_flags(arg, &key, &value).with_context(invalid)?;
        flags.iter().try_for_each(|flag| validate(command, flag)).with_context(invalid)?;
        if !super::is_explicit(matches, arg.get_id().as_str()) {
            all.extend(flags);
        }
    }
    Ok(all)
}

fn find_arg<'a>(command: &'a Command, key: &str) -> Result<&'a Arg> {
    ensure!(!matches!(key, "config" | "help" | "version"), "{key:?} is allowed only on the command line");
    command.get_arguments().find(|arg| arg.get_long() == Some(key)).ok_or_else(|| {
        let error = parse_error(command, &format!("--{key}"));
        let hint = match error.as_ref().and_then(|error| error.get(ContextKind::SuggestedArg)) {
            Some(flag) => format!("did you mean {:?}?", flag.to_string().trim_start_matches('-')),
            None => "keys are the flag names listed by --help, without the leading dashes".to_owned(),
        };
        anyhow!("unknown key {key:?}").hint(hint)
    })
}

fn to_flags(arg: &Arg, key: &str, value: &Value) -> Result<Vec<String>> {
    let repeated = |count: usize| Ok(vec![format!("--{key}"); count]);
    let is_path = arg.get_value_parser().type_id() == TypeId::of::<PathBuf>();
    let with_value = |value: &Value| match value {
        Value::String(text) if is_path => Ok(format!("--{key}={}", expand_home(text)?)),
        Value::String(text) => Ok(format!("--{key}={text}")),
        Value::Number(number) if !number.is_f64() => Ok(format!("--{key}={number}")),
        // Converting these back to text would change `no` to `false` and `1.10` to `1.1`.
        Value::Bool(_) | Value::Number(_) => {
            bail!(anyhow!("expected a string or an integer").hint("quote the value to use it as a string"))
        }
        _ => bail!("expected a single string or integer"),
    };
    match (arg.get_action(), value) {
        (ArgAction::SetTrue, _) => repeated(value.as_bool().context("expected true or false")?.into()),
        (ArgAction::Count, _) => {
            let count = value.as_u64().and_then(|count| u8::try_from(count).ok());
            repeated(count.context("expected a level such as 1 or 2")?.into())
        }
        // A switch that can also be turned off.
        (ArgAction::Set, Value::Bool(on)) if arg.is_require_equals_set() => Ok(vec![format!("--{key}={on}")]),
        (ArgAction::Append, Value::Array(values)) => values.iter().map(with_value).collect(),
        _ => Ok(vec![with_value(value)?]),
    }
}

/// Replaces a leading `~` with the home directory, as a shell does on the command line.
fn expand_home(path: &str) -> Result<String> {
    match path.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            let home = std::env::home_dir().context("failed to expand ~: the user has no home directory")?;
            let home = home.to_str().context("failed to expand ~: the home directory is not valid UTF-8")?;
            Ok(format!("{home}{rest}"))
        }
        _ => Ok(path.to_owned()),
    }
}

/// Checks one value, so that the error can name the file. The final parse checks constraints between flags.
fn validate(command: &Command, flag: &str) -> Result<()> {
    let Some(error) = parse_error(command, flag) else { return Ok(()) };
    let choices = error.get(ContextKind::ValidValue).map(ToString::to_string).unwrap_or_default();
    match (error.kind(), error.source()) {
        (ErrorKind::ValueValidation, Some(cause)) => bail!("{cause}"),
        (ErrorKind::InvalidValue, _) if !choices.is_empty() => bail!("expected one of {choices}"),
        (ErrorKind::InvalidValue, _) if flag.ends_with('=') => bail!("the value must not be empty"),
        _ => Ok(()),
    }
}

fn parse_error(command: &Command, flag: &str) -> Option<clap::Error> {
    command.clone().try_get_matches_from([command.get_name(), flag]).err()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags_for(line: &str, yaml: &str) -> Result<String> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, yaml)?;
        let mut arguments: Vec<_> =
            format!("coracle {line} --config").split(' ').map(OsString::from).collect();
        arguments.push(file.path().into());
        Ok(flags(&crate::cli::command(), &arguments)?.join(" "))
    }

    #[test]
    fn converts_keys_to_flags() {
        for (line, yaml, expected) in [
            ("up", "", ""),
            ("up", "# port: 1\n", ""),
            ("up", "{port: 0, ephemeral: true, no-console: false}", "--ephemeral --port=0"),
            ("up", "{filename: [a, b], tls-san: c}", "--filename=a --filename=b --tls-san=c"),
            ("server", "{verbose: 2, log-format: json}", "--log-format=json --verbose --verbose"),
            ("server --join https://a", "token: t", "--token=t"),
            ("agent", "node-name: 'no'", "--node-name=no"),
            ("agent", "heartbeat-interval: 1m", "--heartbeat-interval=1m"),
            ("agent install", "gateway-access-log: '-'", "--gateway-access-log=-"),
        ] {
            assert_eq!(flags_for(line, yaml).unwrap(), expected, "{yaml}");
        }
    }

    #[test]
    fn expands_the_home_directory_only_at_the_start_of_a_path() {
        let home = std::env::home_dir().unwrap();
        assert_eq!(flags_for("up", "data-dir: ~/a").unwrap(), format!("--data-dir={}/a", home.display()));
        assert_eq!(flags_for("up", "data-dir: ~a/~").unwrap(), "--data-dir=~a/~");
        assert_eq!(flags_for("agent", "token: ~/a").unwrap(), "--token=~/a");
    }

    #[test]
    fn command_line_overrides_file() {
        let yaml = "{port: 1, filename: [a, b], log-format: json, agents: 2}";
        assert_eq!(flags_for("--log-format text up --port 6443 -f c", yaml).unwrap(), "--agents=2");
    }

    #[test]
    fn rejects_invalid_files() {
        for (yaml, expected) in [
            ("prot: 1", "unknown key \"prot\"\nhint: did you mean \"port\"?"),
            ("xyz: 1", "unknown key \"xyz\"\nhint: keys are"),
            ("config: other.yaml", "only on the command line"),
            ("port: high", "invalid value for \"port\": invalid digit"),
            ("port: [1, 2]", "expected a single"),
            ("port:", "expected a single"),
            ("from: ''", "must not be empty"),
            ("from: 1.10", "quote the value"),
            ("ephemeral: 3", "expected true or false"),
            ("output: xml", "expected one of text, json"),
            ("port: 1\nport: 2", "duplicate"),
            ("- port", "mapping"),
            (&"#".repeat(FILE_BYTES_MAX as usize + 1), "larger than"),
        ] {
            let error = coracle_hint::Message::from_error(&*flags_for("up", yaml).unwrap_err()).lines();
            assert!(error.contains("config file /") && error.contains(expected), "{expected}: {error}");
        }
    }

    #[test]
    fn syntax_errors_do_not_reveal_the_token() {
        let error = format!("{:#}", flags_for("agent", "token: hunter2\nserver: [").unwrap_err());
        assert!(error.contains("line") && !error.contains("hunter2"), "{error}");
    }
}
