//! Builds a Cargo package for WASI 0.2.

mod dependencies;
mod flags;
mod obstacles;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_hint::WithHint as _;
use coracle_images::ModuleReport;
use serde_json::Value;
use wasm_encoder::{
    ComponentExportKind, ComponentExportSection, ComponentInstanceSection, ComponentSection as _,
};
use wasmparser::{Validator, WasmFeatures};

use crate::tool::Tool;
use crate::{artifact, obstacle, report};

const TARGET: &str = "wasm32-wasip2";
const INSTALL: &str = "install Rust from https://rustup.rs";
/// The export that lets one instance serve many requests.
const REUSABLE: &str = "coracle:http/reusable@0.1.0";

pub(crate) async fn build(dir: &Path) -> Result<Vec<u8>> {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let libraries = Tool::new(rustc, dir, INSTALL).args(["--print", "target-libdir", "--target", TARGET]);
    ensure!(
        Path::new(libraries.output().await?.trim()).is_dir(),
        anyhow!("the Rust target {TARGET} is not installed")
            .hint(format!("run `rustup target add {TARGET}`"))
    );

    let dependencies = dependencies::list(dir).await?;
    let mut findings = obstacles::find(dir, &dependencies)?;
    findings.warnings.iter().for_each(|warning| report::warning(warning.to_string()));
    let c_libraries = obstacles::c_libraries(&dependencies);
    if !findings.obstacles.is_empty() {
        findings.obstacles.extend_from_slice(&c_libraries);
        obstacle::ensure_none(&findings.obstacles)?;
    }

    let arguments = ["build", "--release", "--target", TARGET, "--message-format", "json-render-diagnostics"];
    let cargo = Tool::new("cargo", dir, INSTALL).args(arguments).args(["--keep-going"]);
    let messages = match flags::enable_tokio(cargo, dir, &dependencies)?.output().await {
        Ok(messages) => messages,
        Err(error) => {
            // A C library is only a likely cause, so Cargo's error stands.
            c_libraries.iter().for_each(|library| report::warning(library.to_string()));
            return Err(error);
        }
    };
    let path = module(&messages, &dir.join("Cargo.toml"))?;
    mark_reusable(artifact::read(&path)?).with_context(|| format!("invalid component {}", path.display()))
}

/// Exports an empty instance named [`REUSABLE`] from an HTTP component. Anything else is returned unchanged.
fn mark_reusable(mut wasm: Vec<u8>) -> Result<Vec<u8>> {
    let report = ModuleReport::of(&wasm).unwrap_or_default();
    let exports = |prefix: &str| report.exports.iter().any(|name| name.starts_with(prefix));
    if report.kind == "component" && exports("wasi:http/incoming-handler@") && !exports(REUSABLE) {
        let types = Validator::new_with_features(WasmFeatures::all()).validate_all(&wasm)?;
        let index = types.as_ref().component_instance_count();
        let items: [(&str, ComponentExportKind, u32); 0] = [];
        ComponentInstanceSection::new().export_items(items).append_to_component(&mut wasm);
        ComponentExportSection::new()
            .export(REUSABLE, ComponentExportKind::Instance, index, None)
            .append_to_component(&mut wasm);
    }
    Ok(wasm)
}

/// Finds the module in Cargo's messages. Dependencies can produce modules too, so the package's own take precedence.
fn module(messages: &str, manifest: &Path) -> Result<PathBuf> {
    let mut own = Vec::new();
    let mut others = Vec::new();
    for message in messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let files = message["filenames"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let is_own = message["manifest_path"].as_str().map(Path::new) == Some(manifest);
        let modules = if is_own { &mut own } else { &mut others };
        modules.extend(files.filter(|file| file.ends_with(".wasm")).map(str::to_owned));
    }
    match if own.is_empty() { &others[..] } else { &own[..] } {
        [module] => Ok(module.into()),
        [] => bail!(
            anyhow!("cargo produced no WebAssembly module")
                .hint("add src/main.rs, or set `crate-type = [\"cdylib\"]` in Cargo.toml")
        ),
        several => bail!(
            anyhow!("cargo produced several modules: {}", several.join(", "))
                .hint("deploy one of them with `coracle deploy FILE`")
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn marks_only_http_components_as_reusable() {
        for (export, is_marked) in [("wasi:http/incoming-handler@0.2.0", true), ("wasi:cli/run@0.2.0", false)]
        {
            let text = format!(r#"(component (instance) (export "{export}" (instance 0)))"#);
            let wasm = mark_reusable(wat::parse_str(text).unwrap()).and_then(mark_reusable).unwrap();
            Validator::new().validate_all(&wasm).unwrap();
            assert_eq!(ModuleReport::of(&wasm).unwrap().exports.contains(&REUSABLE.to_owned()), is_marked);
        }
    }

    #[test]
    fn selects_the_only_module_of_the_package() {
        let find = |artifacts: &[(&str, &str)]| {
            let line = |(manifest, file): &(&str, &str)| {
                json!({"manifest_path": manifest, "filenames": [file]}).to_string()
            };
            let messages: Vec<_> = artifacts.iter().map(line).collect();
            module(&messages.join("\n"), Path::new("own")).map_err(|error| error.to_string())
        };
        assert_eq!(find(&[("other", "a.wasm"), ("own", "b.rlib"), ("own", "b.wasm")]), Ok("b.wasm".into()));
        assert_eq!(find(&[("member", "a.wasm")]), Ok("a.wasm".into()));
        assert!(find(&[("own", "a.rlib")]).unwrap_err().contains("no WebAssembly module"));
        assert!(find(&[("own", "a.wasm"), ("own", "b.wasm")]).unwrap_err().contains("a.wasm, b.wasm"));
    }
}
