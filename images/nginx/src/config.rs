//! Finds the ports to listen on in a mounted nginx configuration.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

const MAIN_FILE: &str = "/etc/nginx/nginx.conf";
/// The directory that the nginx image's main file includes.
const INCLUDED: &str = "/etc/nginx/conf.d";
const PORT_DEFAULT: u16 = 80;

/// Returns the ports of all `listen` directives in `file`, or else the default main file, and in `conf.d`.
pub fn ports(file: Option<&str>) -> Result<BTreeSet<u16>, String> {
    let main = file.or_else(|| Path::new(MAIN_FILE).exists().then_some(MAIN_FILE)).map(PathBuf::from);
    let included = included().map_err(|error| format!("failed to list {INCLUDED}: {error}"))?;
    let mut ports = BTreeSet::new();
    for path in main.into_iter().chain(included) {
        let name = path.display();
        let text = fs::read_to_string(&path).map_err(|error| format!("failed to read {name}: {error}"))?;
        eprintln!("nginx: warning: this is {}; only the listen ports in {name} apply", crate::VERSION);
        ports.extend(listen_ports(&text));
    }
    if ports.is_empty() {
        ports.insert(PORT_DEFAULT);
    }
    Ok(ports)
}

fn included() -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(INCLUDED) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "conf"));
    Ok(paths)
}

/// Parses `listen [ADDRESS:]PORT ...;`.
fn listen_ports(text: &str) -> Vec<u16> {
    let lines: Vec<&str> = text.lines().filter_map(|line| line.split('#').next()).collect();
    let port = |directive: &str| {
        let mut words = directive.split_whitespace();
        words.next().filter(|name| *name == "listen")?;
        words.next()?.rsplit(':').next()?.parse().ok()
    };
    lines.join(" ").split([';', '{', '}']).filter_map(port).collect()
}
