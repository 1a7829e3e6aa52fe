//! Embeds the files that `cargo xtask ui` wrote to `console/`, if any. The directory always exists, since a
//! missing one would make Cargo rebuild every time.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=console");
    let root = env::current_dir()?.join("console");
    let mut files = Vec::new();
    collect(&root, &mut files)?;
    files.sort();
    let rows = files.iter().filter_map(|file| {
        let name = file.strip_prefix(&root).ok()?.to_str().filter(|name| !name.starts_with('.'))?;
        Some(format!(
            "({name:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/console/\", {name:?}))),\n"
        ))
    });
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?);
    fs::write(out.join("console.rs"), format!("&[\n{}]", rows.collect::<String>()))
}

fn collect(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() { collect(&path, files)? } else { files.push(path) }
    }
    Ok(())
}
