//! Adds `--cfg tokio_unstable`, which tokio requires for sockets on WASI, to the user's compiler flags.
//!
//! Cargo uses only the first source of flags that is set, so the flag must join the source that the user chose.

use std::path::Path;

use anyhow::{Context as _, Result};
use toml::Value;

use super::TARGET;
use super::dependencies::Dependency;
use crate::tool::{Tool, read_optional};

const FLAG: &str = "--cfg=tokio_unstable";
/// The features that tokio rejects on WASI without the flag.
const UNSTABLE_FEATURES: [&str; 6] = ["fs", "io-std", "net", "process", "rt-multi-thread", "signal"];

/// Passes the flag to `cargo` if the project in `dir` needs it.
pub(super) fn enable_tokio(mut cargo: Tool, dir: &Path, dependencies: &[Dependency]) -> Result<Tool> {
    let is_unstable = |package: &Dependency| UNSTABLE_FEATURES.iter().any(|name| package.has_feature(name));
    if !dependencies.iter().any(|package| package.name == "tokio" && is_unstable(package)) {
        return Ok(cargo);
    }

    for (variable, separator) in [("CARGO_ENCODED_RUSTFLAGS", "\x1f"), ("RUSTFLAGS", " ")] {
        if let Some(mut flags) = std::env::var_os(variable) {
            if !flags.is_empty() {
                flags.push(separator);
            }
            flags.push(FLAG);
            cargo.command.env(variable, flags);
            return Ok(cargo);
        }
    }

    let mut configs = Vec::new();
    for path in dir.ancestors().map(|dir| dir.join(".cargo/config.toml")) {
        if let Some(text) = read_optional(&path)? {
            configs.push(toml::from_str(&text).with_context(|| format!("invalid {}", path.display()))?);
        }
    }
    Ok(cargo.args(["--config", &setting(&configs)]))
}

/// Returns the argument for `--config`. Cargo appends a list to the configured one, but replaces a string.
fn setting(configs: &[Value]) -> String {
    let for_target = format!("target.{TARGET}.rustflags");
    let configured = [for_target.as_str(), "build.rustflags"].into_iter().find_map(|key| {
        let flags =
            configs.iter().find_map(|config| key.split('.').try_fold(config, |table, name| table.get(name)));
        Some((key, flags?))
    });
    // A JSON string is also valid TOML.
    match configured {
        Some((key, Value::String(flags))) => {
            format!("{key}={}", serde_json::json!(format!("{flags} {FLAG}")))
        }
        Some((key, _)) => format!("{key}=[\"{FLAG}\"]"),
        None => format!("{for_target}=[\"{FLAG}\"]"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joins_the_configured_flags() {
        for (config, expected) in [
            ("", r#"target.wasm32-wasip2.rustflags=["--cfg=tokio_unstable"]"#),
            ("build.rustflags = ['-g']", r#"build.rustflags=["--cfg=tokio_unstable"]"#),
            ("build.rustflags = '-g'", r#"build.rustflags="-g --cfg=tokio_unstable""#),
        ] {
            assert_eq!(setting(&[toml::from_str(config).unwrap()]), expected);
        }
    }
}
