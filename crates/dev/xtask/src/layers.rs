//! Checks the dependencies between the crates and their groups. See `docs/concepts/architecture.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;

/// The directories of `crates/`, lowest first. A crate may depend on its own group and on those before it.
const GROUPS: [&str; 11] = [
    "common",
    "network",
    "runtime",
    "node",
    "apps",
    "control-plane",
    "operations",
    "testing",
    "assembly",
    "cli",
    "dev",
];

/// Crates, and what they must not depend on, even indirectly, although the order of [`GROUPS`] allows it.
const FORBIDDEN: [(&[&str], &[&str]); 10] = [
    // These are ordinary API clients, which work with any API server.
    (&["controllers", "scheduler"], &["apiserver", "store"]),
    // The kubelet works with any CRI runtime.
    (&["kubelet"], &["engine"]),
    (&["server"], &["kubelet", "cri-server"]),
    (&["apiserver"], &["client", "cri", "engine", "images"]),
    // These need a protocol or a trait, not the large crate that uses it too.
    (&["keyvalue-server"], &["host-interfaces"]),
    (&["build"], &["wasi"]),
    (&["backup-service"], &["apps-api"]),
    // Many crates depend on these, and would be rebuilt for every change to a single feature.
    (&["apiserver", "apps-api"], &["routing", "device-rollout"]),
    (&["backup", "bootstrap", "cli-support"], &["apiserver", "routing", "uplink"]),
    (&["images", "pod-network"], &["routing", "uplink"]),
];

/// The prefix of package names, which the names of their directories omit.
const PREFIX: &str = "coracle-";

/// Crates that do no I/O. They depend only on each other, and on none of the `IMPURE` libraries.
pub const PURE_CRATES: [&str; 16] = [
    "allowed-hosts",
    "api",
    "api-semantics",
    "apps-types",
    "authorization",
    "device-rollout",
    "hint",
    "host-ownership",
    "json",
    "keyvalue-protocol",
    "objects",
    "routing",
    "spin",
    "text",
    "traffic",
    "upgrade-types",
];
const IMPURE: [&str; 8] = ["tokio", "hyper", "axum", "kube", "reqwest", "rand", "redb", "tonic"];

/// The only crates that may depend on clap. Libraries accept plain configuration types.
const COMMAND_LINES: [&str; 6] = ["coracle", "bench", "cli-support", "differential", "drop-ins", "xtask"];
/// Crates that the agent-only build must not depend on, even indirectly.
const FULL_BUILD_ONLY: &[&str] = &[
    // The control plane.
    "coracle-apiserver",
    "coracle-apps-api",
    "coracle-apps-types",
    "coracle-cluster-migration",
    "coracle-controllers",
    "coracle-runs",
    "coracle-upgrade-controller",
    "aide",
    "openraft",
    "redb",
    // Development commands.
    "coracle-build",
    "coracle-console",
    "clap_complete",
    "clap_mangen",
    // Test tools.
    "coracle-drop-ins",
    "coracle-host-commands",
    "coracle-named-clusters",
    "coracle-testkit",
];

/// The fields used from `cargo metadata`.
#[derive(Deserialize)]
pub struct Metadata {
    /// The build output directory.
    pub target_directory: PathBuf,
    packages: Vec<Package>,
}

impl Metadata {
    /// Returns the directory of each workspace crate.
    pub fn crate_directories(&self) -> impl Iterator<Item = &Path> {
        self.packages.iter().filter_map(|package| package.manifest_path.parent())
    }
}

#[derive(Deserialize)]
struct Package {
    manifest_path: PathBuf,
    name: String,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    kind: Option<String>,
}

/// The crates below `crates/`, by their names without [`PREFIX`].
type Graph<'a> = BTreeMap<&'a str, Crate<'a>>;

struct Crate<'a> {
    group: &'a str,
    /// Its direct dependencies within the workspace.
    dependencies: BTreeSet<&'a str>,
    /// Its direct dependencies outside the workspace.
    libraries: BTreeSet<&'a str>,
}

/// Checks every crate's dependencies against the tables above.
///
/// # Errors
/// Lists every forbidden dependency.
pub fn check(root: &Path) -> Result<()> {
    let metadata = metadata(root)?;
    let graph = graph(&metadata, root);
    let mut violations = check_graph(&graph);
    violations.extend(check_agent_tree(&tree(
        root,
        &["--package=coracle", "--no-default-features", "--edges=no-dev"],
    )?));
    if !violations.is_empty() {
        bail!("{}", violations.join("\n"));
    }
    println!("layers: {} crates", graph.len());
    Ok(())
}

/// Returns the dependency map, with one line per crate.
///
/// # Errors
/// If `cargo metadata` fails.
pub fn map(root: &Path) -> Result<String> {
    let metadata = metadata(root)?;
    let graph = graph(&metadata, root);
    let mut text = String::new();
    for group in GROUPS {
        for (name, member) in graph.iter().filter(|(_, member)| member.group == group) {
            let dependencies = Vec::from_iter(member.dependencies.iter().copied()).join(" ");
            let rebuilt = graph.keys().filter(|other| reachable(&graph, other).contains(name)).count();
            writeln!(text, "{group}/{name} (an edit rebuilds {rebuilt}) -> {dependencies}")?;
        }
    }
    Ok(text)
}

fn check_graph(graph: &Graph<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    for (name, member) in graph {
        let Some(own_layer) = layer(member.group) else {
            violations.push(format!("{name} is in the unknown group {}", member.group));
            continue;
        };
        let is_pure = PURE_CRATES.contains(name);

        for dependency in &member.dependencies {
            let group = graph.get(dependency).map_or("tests", |other| other.group);
            if layer(group).is_none_or(|other_layer| other_layer > own_layer) {
                violations.push(format!(
                    "{name} must not depend on {dependency}: {group} is above {}",
                    member.group
                ));
            }
            if is_pure && !PURE_CRATES.contains(dependency) {
                violations.push(format!("{name} is a pure crate and must not depend on {dependency}"));
            }
        }

        for library in &member.libraries {
            if library.starts_with("clap") && !COMMAND_LINES.contains(name) {
                violations.push(format!("{name} is a library and must not depend on {library}"));
            }
            if is_pure && IMPURE.contains(library) {
                violations.push(format!("{name} is a pure crate and must not depend on {library}"));
            }
        }

        let reachable = reachable(graph, name);
        for (_, forbidden) in FORBIDDEN.iter().filter(|(crates, _)| crates.contains(name)) {
            for dependency in forbidden.iter().filter(|other| reachable.contains(*other)) {
                violations.push(format!("{name} must not depend on {dependency}, even indirectly"));
            }
        }
    }
    violations
}

/// The position of a group in [`GROUPS`].
fn layer(group: &str) -> Option<usize> {
    GROUPS.iter().position(|known| *known == group)
}

/// A crate, and the workspace crates that it depends on directly or indirectly.
fn reachable<'a>(graph: &Graph<'a>, start: &'a str) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(name) = pending.pop() {
        if found.insert(name)
            && let Some(member) = graph.get(name)
        {
            pending.extend(&member.dependencies);
        }
    }
    found
}

/// Runs `cargo tree` with `arguments` and returns one package per line.
///
/// # Errors
/// If `cargo tree` fails.
pub fn tree(root: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new(crate::cargo_program())
        .args(["tree", "--locked", "--prefix=none", "--color=never"])
        .args(arguments)
        .current_dir(root)
        .output()
        .context("failed to run cargo tree")?;
    if !output.status.success() {
        bail!("cargo tree failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8(output.stdout)?)
}

fn check_agent_tree(tree: &str) -> Vec<String> {
    let packages: BTreeSet<&str> = tree.lines().filter_map(|line| line.split(' ').next()).collect();
    let forbidden = FULL_BUILD_ONLY.iter().copied().filter(|name| packages.contains(name));
    forbidden.map(|name| format!("the agent-only build must not depend on {name}")).collect()
}

/// Runs `cargo metadata` for the workspace.
///
/// # Errors
/// If `cargo metadata` fails.
pub fn metadata(root: &Path) -> Result<Metadata> {
    let output = Command::new(crate::cargo_program())
        .args(["metadata", "--no-deps", "--format-version", "1", "--locked"])
        .current_dir(root)
        .output()
        .context("failed to run cargo metadata")?;
    if !output.status.success() {
        bail!("cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    serde_json::from_slice(&output.stdout).context("failed to parse the output of cargo metadata")
}

fn graph<'a>(metadata: &'a Metadata, root: &Path) -> Graph<'a> {
    let mut graph = Graph::new();
    for package in &metadata.packages {
        let Ok(path) = package.manifest_path.strip_prefix(root.join("crates")) else { continue };
        let group = path.iter().next().and_then(|group| group.to_str()).unwrap_or_default();
        // Build and test dependencies are not part of the crate.
        let used = package.dependencies.iter().filter(|dependency| dependency.kind.is_none());
        let names: Vec<&str> = used.map(|dependency| dependency.name.as_str()).collect();
        graph.insert(package.name.trim_start_matches(PREFIX), Crate::new(group, &names));
    }
    graph
}

impl<'a> Crate<'a> {
    fn new(group: &'a str, packages: &[&'a str]) -> Self {
        let dependencies = packages.iter().filter_map(|name| name.strip_prefix(PREFIX)).collect();
        let libraries = packages.iter().copied().filter(|name| !name.starts_with(PREFIX)).collect();
        Self { group, dependencies, libraries }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_dependencies_that_break_a_rule() {
        for (group, name, dependency, expected) in [
            ("assembly", "agent", "coracle-wasi", ""),
            ("runtime", "worker", "coracle-wasi", ""),
            (
                "network",
                "gateway",
                "coracle-wasi",
                "gateway must not depend on wasi: runtime is above network",
            ),
            (
                "cli",
                "coracle",
                "coracle-test-support",
                "coracle must not depend on test-support: tests is above cli",
            ),
            ("apps", "build", "coracle-wasi", "build must not depend on wasi, even indirectly"),
            ("node", "kubelet", "coracle-wasi", "kubelet must not depend on engine, even indirectly"),
            ("network", "routing", "coracle-util", "routing is a pure crate and must not depend on util"),
            ("network", "routing", "tokio", "routing is a pure crate and must not depend on tokio"),
            ("assembly", "agent", "clap", "agent is a library and must not depend on clap"),
            ("cli", "coracle", "clap", ""),
            ("misc", "new", "tokio", "new is in the unknown group misc"),
        ] {
            let graph = Graph::from([
                ("util", Crate::new("common", &[])),
                ("engine", Crate::new("runtime", &["coracle-util"])),
                ("wasi", Crate::new("runtime", &["coracle-engine"])),
                (name, Crate::new(group, &[dependency])),
            ]);
            assert_eq!(check_graph(&graph).concat(), expected);
        }
    }

    #[test]
    fn rejects_control_plane_in_agent_only_build() {
        let tree = "coracle v0.1.0\ncoracle-api v0.1.0\nredb v5.0.0\nredb v5.0.0 (*)\n";
        assert_eq!(check_agent_tree(tree), ["the agent-only build must not depend on redb"]);
    }
}
