//! The WIT world of the interpreter.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use wit_parser::Resolve;

use crate::tool::generate;

const TEMPLATE: &str = include_str!("../../../../../languages/python/world.wit.in");
const DEFAULT: &str = include_str!("../../../../../languages/python/http.wit");
/// The packages that the template needs in addition to `wasi:http`.
const PACKAGES: [(&str, &str, &str); 6] = [
    ("coracle:lifecycle@0.1.0", "lifecycle.wit", include_str!("../../../../runtime/wasi/wit/lifecycle.wit")),
    (
        "coracle:permissions@0.1.0",
        "permissions.wit",
        include_str!("../../../../runtime/wasi/wit/permissions/permissions.wit"),
    ),
    (
        "coracle:process@0.1.0",
        "process.wit",
        include_str!("../../../../runtime/wasi/wit/process/process.wit"),
    ),
    (
        "coracle:tls@0.1.0",
        "tls.wit",
        include_str!("../../../../runtime/host-interfaces/wit/coracle-tls-0.1.0.wit"),
    ),
    ("wasi:cli@0.2.12", "cli.wit", include_str!("../../../../../languages/python/cli.wit")),
    (
        "coracle:crypto@0.1.0",
        "crypto.wit",
        include_str!("../../../../runtime/host-interfaces/wit/coracle-crypto-0.1.0.wit"),
    ),
];

pub(super) struct World {
    /// WIT files and directories, each after its dependencies.
    pub(super) paths: Vec<PathBuf>,
    /// The content of all files.
    pub(super) text: String,
}

impl World {
    /// Extends the world in the project's `wit` directory, or else the default one.
    pub(super) fn of_project(dir: &Path, work: &Path) -> Result<Self> {
        let own = dir.join("wit");
        let base = if own.is_dir() { own } else { generate(work, "http.wit", DEFAULT)? };
        let mut resolve = Resolve::default();
        let (package, sources) = resolve.push_path(&base).context("failed to parse the wit directory")?;
        let world = &resolve.worlds[resolve.select_world(&[package], None)?];
        let mut exports = world.exports.keys().map(|key| resolve.name_world_key(key));
        let version = exports
            .find_map(|name| name.strip_prefix("wasi:http/incoming-handler@").map(str::to_owned))
            .context(
                "invalid world in the wit directory: expected an export of wasi:http/incoming-handler",
            )?;
        let name = resolve.id_of_name(package, &world.name);
        let extended = TEMPLATE.replace("{{world}}", &name);

        let mut paths = vec![base];
        let mut text = extended.clone();
        for path in sources.paths() {
            let content =
                std::fs::read(path).with_context(|| format!("failed to read {}", path.display()))?;
            text.push_str(&String::from_utf8_lossy(&content));
        }
        for (package, file, content) in PACKAGES {
            if !resolve.package_names.keys().any(|name| name.to_string() == package) {
                // The world has only its own version of `wasi:io`.
                let content = content.replace("@0.2.0.", &format!("@{version}."));
                paths.push(generate(work, file, &content)?);
                text.push_str(&content);
            }
        }
        paths.push(generate(work, "world.wit", &extended)?);
        Ok(Self { paths, text })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extends_the_world_of_a_project() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let wit = dir.join("wit");
        let default = World::of_project(dir, dir).unwrap();
        std::fs::create_dir(&wit).unwrap();
        let own =
            DEFAULT.replace("0.2.0", "0.2.3").replace("world app {", "world shop { import extra: func();");
        generate(&wit, "shop.wit", &own).unwrap();
        let extended = World::of_project(dir, dir).unwrap();
        assert_ne!(extended.text, default.text);

        let mut resolve = Resolve::default();
        let packages: Vec<_> = extended.paths.iter().map(|path| resolve.push_path(path).unwrap().0).collect();
        let world =
            &resolve.worlds[resolve.select_world(&packages, Some("coracle:python/interpreter")).unwrap()];
        for import in ["extra", "coracle:tls/sessions@0.1.0"] {
            assert!(world.imports.keys().any(|key| resolve.name_world_key(key) == import), "{import}");
        }
    }
}
