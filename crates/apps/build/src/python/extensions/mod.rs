//! Converts the extension modules of a WebAssembly wheel into libraries that componentize-py can link.
//!
//! An Emscripten library was compiled for another C library than the interpreter's, so it may import only the symbols
//! in [`allow_list`]. The output is one flat directory, in which each file is named after its Python module.
//! See `decisions/0069-python-extensions.md`.

mod allow_list;
mod library;
mod rewrite;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use coracle_images::Digest;
use walkdir::WalkDir;

use self::allow_list::{AllowList, TABLES};
use self::library::Library;

/// The platform tags of the wheels that can be converted, in order of preference.
pub(super) const PLATFORMS: &[&str] = &[WASI_PLATFORM, EMSCRIPTEN_PLATFORM];
/// The libraries that converted libraries depend on, by file name.
pub(super) const SHIMS: &[(&str, &[u8])] = &[
    ("_coracle_libc.abi3.so", include_bytes!(concat!(env!("OUT_DIR"), "/libc.wasm"))),
    ("_coracle_builtins.abi3.so", include_bytes!(concat!(env!("OUT_DIR"), "/builtins.wasm"))),
];

const METADATA_SUFFIX: &str = ".dist-info/WHEEL";
const WASI_PLATFORM: &str = "wasi_0_0_0_wasm32";
const EMSCRIPTEN_PLATFORM: &str = "pyemscripten_2026_0_wasm32";
/// componentize-py links only files with an extension module's suffix. `coracle_runtime/extensions.py` removes it.
const SUFFIX: &str = ".abi3.so";
/// The libraries of componentize-py that a WASI library can name as dependencies.
const WASI_LIBRARIES: &[&str] = &[
    "libc++.so",
    "libc++abi.so",
    "libc.so",
    "libdl.so",
    "libpython3.14.so",
    "libwasi-emulated-getpid.so",
    "libwasi-emulated-mman.so",
    "libwasi-emulated-process-clocks.so",
    "libwasi-emulated-signal.so",
];

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The wheel cannot be linked. The reason is one line that lists all obstacles.
    #[error("{0}")]
    Unsupported(String),
    #[error("failed to read {}", .0.display())]
    Read(PathBuf, #[source] io::Error),
    #[error("failed to write {}", .0.display())]
    Write(PathBuf, #[source] io::Error),
    #[error("failed to parse the embedded shim libraries")]
    Shim(#[source] wasmparser::BinaryReaderError),
    #[error("failed to convert {0}")]
    Rewrite(String, #[source] wasm_encoder::reencode::Error),
}

#[derive(Clone, Copy, PartialEq)]
enum Platform {
    Wasi,
    Emscripten,
}

/// Converts every shared library of an unpacked wheel into `output`. Writes nothing if the wheel is rejected.
pub(super) fn convert(wheel: &Path, output: &Path) -> Result<(), Error> {
    let files = files(wheel)?;
    let wheel_name = wheel_name(&files)?;
    let platform = platform(&read(&wheel.join(format!("{wheel_name}{METADATA_SUFFIX}")))?)?;
    // A WASI library has the interpreter's ABI, so the linker's check of names and signatures is sufficient.
    let allow_list = match platform {
        Platform::Wasi => None,
        Platform::Emscripten => Some(AllowList::new().map_err(Error::Shim)?),
    };

    let mut obstacles = Vec::new();
    let mut rejected_imports = BTreeSet::new();
    let mut converted = Vec::new();
    for file in files.iter().filter(|file| file.ends_with(".so") || file.contains(".so.")) {
        let wasm = read(&wheel.join(file))?;
        let library = match Library::parse(&wasm) {
            Ok(library) => library,
            Err(error) => {
                obstacles
                    .push(format!("{file} is not a supported WebAssembly library: {}", first_line(&error)));
                continue;
            }
        };
        obstacles.extend(obstacle(&library, platform).map(|reason| format!("{file} {reason}")));
        if let Some(allow_list) = &allow_list {
            rejected_imports
                .extend(library.external_imports().filter_map(|import| allow_list.reject(import)));
        }

        let module = module_name(file);
        let rewritten = rewrite::rewrite(&library, wheel_name, &module, allow_list.as_ref());
        converted.push((module + SUFFIX, rewritten.map_err(|error| Error::Rewrite(file.clone(), error))?));
    }

    if !rejected_imports.is_empty() {
        let names = Vec::from_iter(rejected_imports).join(", ");
        obstacles
            .push(format!("the Emscripten wheel imports symbols that are not verified for WASI: {names}"));
    }
    if !obstacles.is_empty() {
        return Err(Error::Unsupported(obstacles.join("; ")));
    }

    fs::create_dir_all(output).map_err(|error| Error::Write(output.to_owned(), error))?;
    for (name, wasm) in converted {
        let path = output.join(name);
        fs::write(&path, wasm).map_err(|error| Error::Write(path, error))?;
    }
    Ok(())
}

/// Identifies the rules of [`convert`]. Libraries and rejections that were cached under other rules are stale.
pub(super) fn fingerprint() -> String {
    let mut rules = env!("CARGO_PKG_VERSION").as_bytes().to_vec();
    for table in TABLES {
        rules.extend_from_slice(table.as_bytes());
    }
    for (_, wasm) in SHIMS {
        rules.extend_from_slice(wasm);
    }
    Digest::of(&rules).to_hex()
}

/// Returns the relative paths of all files in `root`, in a stable order and with forward slashes.
pub(super) fn files(root: &Path) -> Result<Vec<String>, Error> {
    let mut files = Vec::new();
    for entry in WalkDir::new(root).sort_by_file_name() {
        let entry = entry.map_err(|error| Error::Read(root.to_owned(), error.into()))?;
        if entry.file_type().is_file()
            && let Ok(relative) = entry.path().strip_prefix(root)
        {
            let components: Vec<_> = relative.iter().map(|component| component.to_string_lossy()).collect();
            files.push(components.join("/"));
        }
    }
    Ok(files)
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(|error| Error::Read(path.to_owned(), error))
}

/// Returns the wheel's name and version, such as `numpy-2.6.0`.
fn wheel_name(files: &[String]) -> Result<&str, Error> {
    let mut names = files.iter().filter_map(|file| file.strip_suffix(METADATA_SUFFIX));
    names
        .find(|name| !name.contains('/'))
        .ok_or_else(|| Error::Unsupported("the wheel has no WHEEL file".to_owned()))
}

/// Reads the wheel's tags, because a library's suffix names neither the platform (`.abi3.so`) nor its version.
fn platform(metadata: &[u8]) -> Result<Platform, Error> {
    for tag in String::from_utf8_lossy(metadata).lines().filter_map(|line| line.strip_prefix("Tag:")) {
        for name in tag.trim().split(['-', '.']) {
            match name {
                WASI_PLATFORM => return Ok(Platform::Wasi),
                EMSCRIPTEN_PLATFORM => return Ok(Platform::Emscripten),
                _ => {}
            }
        }
    }
    Err(Error::Unsupported(format!("unsupported wheel platform: expected {}", PLATFORMS.join(" or "))))
}

/// Explains why a library cannot be linked, regardless of its imports.
fn obstacle(library: &Library<'_>, platform: Platform) -> Option<String> {
    if !library.is_shared {
        return Some("is not a shared library".to_owned());
    }
    if !library.is_extension_module() {
        return Some("is not a Python extension module".to_owned());
    }

    // The linker does not run constructors in dependency order, so one library must not depend on another.
    let is_provided = |name: &&str| platform == Platform::Wasi && WASI_LIBRARIES.contains(name);
    let missing: Vec<_> = library.needed.iter().copied().filter(|name| !is_provided(name)).collect();
    if missing.is_empty() {
        return None;
    }
    Some(format!("depends on other shared libraries: {}", missing.join(", ")))
}

/// `a/b.abi3.so` is the module `a.b`.
fn module_name(file: &str) -> String {
    let installed = file.split_once(".data/platlib/").map_or(file, |(_, path)| path);
    let stem = installed.split_once('.').map_or(installed, |(stem, _)| stem);
    stem.replace('/', ".")
}

/// The parser prints an unexpected file header on several lines.
fn first_line(error: &wasmparser::BinaryReaderError) -> &str {
    let message = error.message();
    message.split_once(" - ").map_or(message, |(summary, _)| summary).lines().next().unwrap_or_default()
}
