//! Provides ncruces/go-sqlite3 to the substitutes for SQLite drivers that cannot run on WASI.
//!
//! Requiring its module would upgrade the project's other dependencies, and would not work with a vendor directory. The
//! overlay instead places its packages in the standard library, under `coracle/`, where any module can import them.

use std::path::Path;

use anyhow::{Context as _, Result};
use coracle_hint::WithHint as _;

use super::overlay::Overlay;
use super::packages::Package;
use super::replacements::{MATTN_SQLITE, MODERNC_SQLITE, PACKAGES, SQLITE_ENGINE, SQLITE_MODULE};
use super::toolchain::Toolchain;
use crate::report;
use crate::tool::generate;

/// The packages that the substitutes need. Their other dependencies are not used on WASI.
const ROOTS: [&str; 3] = [
    "github.com/ncruces/go-sqlite3/ext/fts5",
    "github.com/ncruces/go-sqlite3/ext/rtree",
    "github.com/ncruces/go-sqlite3/vfs/memdb",
];

/// Adds the library to the overlay and prints a notice, if `packages` include a driver that is substituted.
pub(super) async fn provide(go: &Toolchain, packages: &[Package], overlay: &mut Overlay<'_>) -> Result<()> {
    let drivers = packages.iter().map(|package| package.import_path.as_str());
    let drivers: Vec<_> = drivers.filter(|path| [MATTN_SQLITE, MODERNC_SQLITE].contains(path)).collect();
    if drivers.is_empty() {
        return Ok(());
    }
    for driver in drivers {
        report::note(format!(
            "using github.com/ncruces/go-sqlite3 in place of {driver}, which cannot run on WASI"
        ));
    }

    let library = download(go)
        .await
        .context("failed to download github.com/ncruces/go-sqlite3")
        .hint("the first build that uses SQLite needs access to GOPROXY, even if the project has a vendor directory")?;
    let root = go.goroot.join("src/coracle");
    for package in library {
        let Some(path) = package.import_path.strip_prefix("github.com/") else { continue };
        copy(&package, &root.join(path), overlay)?;
    }
    for (name, content) in SQLITE_ENGINE {
        overlay.add(root.join("sqlite/engine").join(name), &relocate(content))?;
    }
    Ok(())
}

/// Rewrites the imports and `go:linkname` directives of a file to the paths in the standard library.
pub(super) fn relocate(source: &str) -> String {
    source.replace("github.com/ncruces/", "coracle/ncruces/").replace("\"coracle.dev/", "\"coracle/")
}

/// Lists the library's packages. Go downloads missing modules, and verifies them against our checksums.
async fn download(go: &Toolchain) -> Result<Vec<Package>> {
    let module = tempfile::tempdir().context("failed to create a temporary directory")?;
    for (name, content) in SQLITE_MODULE {
        generate(module.path(), name, content)?;
    }

    let mut list = go.command("list").args([
        "-mod=mod",
        "-modfile=go.mod",
        "-tags=sqlite3_dotlk",
        "-deps",
        "-json=EmbedFiles",
    ]);
    list.command.current_dir(module.path()).env("GOWORK", "off");
    super::packages::read(list, &ROOTS).await
}

/// Adds a package to the overlay as `target`, with the changes that also apply to a project's own copy of it.
fn copy(package: &Package, target: &Path, overlay: &mut Overlay<'_>) -> Result<()> {
    let changes = PACKAGES.iter().find(|(path, _)| *path == package.import_path);
    let changes = changes.map(|(_, changes)| *changes).unwrap_or_default();
    for (name, content) in super::overlay::changed_files(package, changes)? {
        if let Some(content) = content {
            overlay.add(target.join(name), &relocate(&content))?;
        }
    }
    for name in &package.embed_files {
        overlay.redirect(target.join(name), package.dir.join(name));
    }
    Ok(())
}
