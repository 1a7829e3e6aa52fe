//! The binaries under test: Coracle builds, and the peers on PATH.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use coracle_hint::WithHint as _;

use crate::options::{Options, Section};
use crate::results::Subject;

const PEERS: [&str; 11] = [
    "cargo",
    "etcd",
    "go",
    "gunicorn",
    "kube-apiserver",
    "kube-scheduler",
    "nginx",
    "node",
    "uvicorn",
    "wasmtime",
    "workerd",
];

pub struct Programs {
    /// The build under test, followed by the baselines.
    pub builds: Vec<Build>,
    peers: BTreeMap<&'static str, PathBuf>,
}

/// A Coracle binary.
pub struct Build {
    pub subject: Subject,
    pub path: PathBuf,
}

impl Programs {
    pub fn find(options: &Options) -> Result<Self> {
        let binary =
            options.binary.as_ref().context("no binary to measure").hint("run `cargo xtask bench`")?;
        let mut builds = vec![Build { subject: Subject::Coracle, path: std::path::absolute(binary)? }];
        for path in &options.baseline {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let subject = Subject::Baseline(name.to_string());
            ensure!(builds.iter().all(|build| build.subject != subject), "two baselines are named {name}");
            builds.push(Build { subject, path: std::path::absolute(path)? });
        }
        let wanted = PEERS.into_iter().filter(|_| !options.no_peers);
        Ok(Self { builds, peers: wanted.filter_map(|name| Some((name, find_on_path(name)?))).collect() })
    }

    pub fn peer(&self, name: &str) -> Option<&Path> {
        self.peers.get(name).map(PathBuf::as_path)
    }

    /// Returns the versions of the binaries that a section uses, and the names of the peers that it lacks.
    pub fn versions(&self, section: Section) -> Result<(BTreeMap<String, String>, Vec<String>)> {
        let (builds, peers): (_, &[&str]) = match section {
            Section::Startup | Section::Api => (&self.builds[..], &["etcd", "kube-apiserver"]),
            Section::Scheduling => (&self.builds[..], &["etcd", "kube-apiserver", "kube-scheduler"]),
            Section::Pods => (&self.builds[..], &["wasmtime"]),
            Section::Density => (&self.builds[..], &[]),
            Section::Http => (&self.builds[..], &["nginx", "wasmtime"]),
            Section::Templates => (&self.builds[..], &["cargo", "go", "gunicorn", "wasmtime", "workerd"]),
            Section::Waiting => (&self.builds[..], &["node", "uvicorn"]),
            Section::Growth => (&self.builds[..1], &["etcd"]),
            Section::Soak => (&self.builds[..1], &[]),
        };
        let mut versions = BTreeMap::new();
        let mut missing = Vec::new();
        for build in builds {
            versions.insert(build.subject.to_string(), version(&build.path, "--version")?);
        }
        for &name in peers {
            let Some(path) = self.peer(name) else {
                missing.push(name.to_owned());
                continue;
            };
            let flag = match name {
                "nginx" => "-v",
                "go" => "version",
                _ => "--version",
            };
            versions.insert(name.to_owned(), version(path, flag)?);
        }
        Ok((versions, missing))
    }
}

/// Runs a command to completion and returns its standard output, or its standard error if that is empty.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("failed to run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    let text = if output.stdout.is_empty() { output.stderr } else { output.stdout };
    Ok(String::from_utf8_lossy(&text).trim().to_owned())
}

pub fn find_on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let found = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|path| path.is_file())?;
    std::path::absolute(found).ok()
}

/// Returns the version number in a binary's version message.
fn version(program: &Path, flag: &str) -> Result<String> {
    let text = output(Command::new(program).arg(flag))?;
    let line = text.lines().next().unwrap_or_default();
    let rest = line.trim_start_matches(|character: char| !character.is_ascii_digit());
    Ok(rest.split([' ', ')']).next().unwrap_or_default().to_owned())
}
