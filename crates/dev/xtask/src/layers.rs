//! Checks crate dependency directions (entry points → assembly → components → pure logic → types) and
//! which components may depend on each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;

/// The workspace crates that each crate may depend on. An unlisted crate fails the check, so new ones must be
/// added here.
const ALLOWED: &[(&str, &[&str])] = &[
    // Types.
    ("coracle-api", &[]),
    ("coracle-hint", &[]),
    // Pure logic.
    ("coracle-api-semantics", &["coracle-api"]),
    ("coracle-objects", &["coracle-api"]),
    ("coracle-authorization", &["coracle-api", "coracle-objects"]),
    ("coracle-routing", &["coracle-api", "coracle-objects"]),
    ("coracle-spin", &[]),
    // Components.
    ("coracle-confinement", &[]),
    ("coracle-ipc", &[]),
    ("coracle-metrics", &[]),
    ("coracle-telemetry", &["coracle-http-client", "coracle-ipc", "coracle-pki", "coracle-util"]),
    ("coracle-objectmetrics", &["coracle-api"]),
    ("coracle-image-rules", &[]),
    ("coracle-util", &[]),
    ("coracle-store", &["coracle-http-server", "coracle-util"]),
    ("coracle-http-client", &[]),
    ("coracle-http-server", &["coracle-util"]),
    ("coracle-pki", &["coracle-util"]),
    ("coracle-acme", &["coracle-http-client", "coracle-pki"]),
    ("coracle-cri", &["coracle-http-server", "coracle-util"]),
    ("coracle-uplink", &["coracle-util"]),
    (
        "coracle-images",
        &["coracle-http-client", "coracle-util", "coracle-pki", "coracle-spin", "coracle-uplink"],
    ),
    ("coracle-registry", &["coracle-http-client", "coracle-images", "coracle-store", "coracle-util"]),
    (
        "coracle-backup",
        &[
            "coracle-http-client",
            "coracle-images",
            "coracle-pki",
            "coracle-registry",
            "coracle-store",
            "coracle-uplink",
            "coracle-util",
        ],
    ),
    (
        "coracle-console",
        &["coracle-http-client", "coracle-api", "coracle-objects", "coracle-pki", "coracle-store"],
    ),
    ("coracle-pod-network", &["coracle-cri", "coracle-ipc", "coracle-pki", "coracle-uplink", "coracle-util"]),
    (
        "coracle-client",
        &[
            "coracle-api",
            "coracle-http-client",
            "coracle-objects",
            "coracle-routing",
            "coracle-uplink",
            "coracle-util",
        ],
    ),
    (
        "coracle-apps-api",
        &[
            "coracle-api",
            "coracle-client",
            "coracle-images",
            "coracle-objects",
            "coracle-routing",
            "coracle-util",
        ],
    ),
    (
        "coracle-apiserver",
        &[
            "coracle-api",
            "coracle-api-semantics",
            "coracle-authorization",
            "coracle-cri",
            "coracle-http-client",
            "coracle-http-server",
            "coracle-objectmetrics",
            "coracle-objects",
            "coracle-pki",
            "coracle-routing",
            "coracle-store",
            "coracle-uplink",
            "coracle-util",
        ],
    ),
    (
        "coracle-controllers",
        &[
            "coracle-acme",
            "coracle-api",
            "coracle-client",
            "coracle-api-semantics",
            "coracle-objects",
            "coracle-pki",
            "coracle-routing",
            "coracle-util",
        ],
    ),
    ("coracle-certmanager", &["coracle-api", "coracle-client", "coracle-objects"]),
    ("coracle-scheduler", &["coracle-api", "coracle-client", "coracle-objects", "coracle-util"]),
    (
        "coracle-kubelet",
        &[
            "coracle-api",
            "coracle-client",
            "coracle-cri",
            "coracle-file-broker",
            "coracle-http-client",
            "coracle-http-server",
            "coracle-image-rules",
            "coracle-objects",
            "coracle-pki",
            "coracle-routing",
            "coracle-uplink",
            "coracle-util",
        ],
    ),
    (
        "coracle-kube-proxy",
        &[
            "coracle-client",
            "coracle-cri",
            "coracle-http-server",
            "coracle-objects",
            "coracle-routing",
            "coracle-util",
        ],
    ),
    (
        "coracle-gateway",
        &[
            "coracle-client",
            "coracle-cri",
            "coracle-http-server",
            "coracle-pod-network",
            "coracle-objects",
            "coracle-pki",
            "coracle-routing",
            "coracle-util",
        ],
    ),
    ("coracle-file-broker", &["coracle-ipc"]),
    ("coracle-host-interfaces", &["coracle-file-broker", "coracle-pki", "coracle-spin", "coracle-util"]),
    ("coracle-engine", &["coracle-confinement", "coracle-images", "coracle-util"]),
    (
        "coracle-wasi",
        &[
            "coracle-cri",
            "coracle-engine",
            "coracle-file-broker",
            "coracle-host-interfaces",
            "coracle-http-client",
            "coracle-http-server",
            "coracle-images",
            "coracle-pki",
            "coracle-pod-network",
            "coracle-spin",
            "coracle-util",
        ],
    ),
    (
        "coracle-containers",
        &[
            "coracle-cri",
            "coracle-engine",
            "coracle-file-broker",
            "coracle-host-interfaces",
            "coracle-http-server",
            "coracle-images",
            "coracle-pod-network",
            "coracle-util",
            "coracle-wasi",
        ],
    ),
    (
        "coracle-worker",
        &[
            "coracle-confinement",
            "coracle-containers",
            "coracle-cri",
            "coracle-engine",
            "coracle-file-broker",
            "coracle-host-interfaces",
            "coracle-images",
            "coracle-ipc",
            "coracle-pki",
            "coracle-pod-network",
            "coracle-util",
            "coracle-wasi",
        ],
    ),
    (
        "coracle-cri-server",
        &[
            "coracle-confinement",
            "coracle-containers",
            "coracle-cri",
            "coracle-engine",
            "coracle-host-interfaces",
            "coracle-images",
            "coracle-pod-network",
            "coracle-util",
            "coracle-wasi",
            "coracle-worker",
        ],
    ),
    (
        "coracle-host-commands",
        &[
            "coracle-cri",
            "coracle-image-rules",
            "coracle-pod-network",
            "coracle-containers",
            "coracle-wasi",
            "coracle-util",
        ],
    ),
    // Assembly.
    (
        "coracle-bootstrap",
        &[
            "coracle-api",
            "coracle-client",
            "coracle-images",
            "coracle-objects",
            "coracle-pki",
            "coracle-routing",
            "coracle-uplink",
            "coracle-util",
        ],
    ),
    ("coracle-upgrade", &["coracle-client", "coracle-images", "coracle-objects", "coracle-util"]),
    (
        "coracle-agent",
        &[
            "coracle-bootstrap",
            "coracle-host-interfaces",
            "coracle-client",
            "coracle-cri",
            "coracle-gateway",
            "coracle-images",
            "coracle-kubelet",
            "coracle-pod-network",
            "coracle-objects",
            "coracle-pki",
            "coracle-kube-proxy",
            "coracle-routing",
            "coracle-containers",
            "coracle-cri-server",
            "coracle-engine",
            "coracle-wasi",
            "coracle-uplink",
            "coracle-util",
        ],
    ),
    (
        "coracle-server",
        &[
            "coracle-api",
            "coracle-apiserver",
            "coracle-apps-api",
            "coracle-authorization",
            "coracle-backup",
            "coracle-bootstrap",
            "coracle-host-interfaces",
            "coracle-client",
            "coracle-console",
            "coracle-controllers",
            "coracle-http-client",
            "coracle-images",
            "coracle-kubelet",
            "coracle-objects",
            "coracle-pki",
            "coracle-registry",
            "coracle-routing",
            "coracle-engine",
            "coracle-wasi",
            "coracle-scheduler",
            "coracle-store",
            "coracle-upgrade",
            "coracle-uplink",
            "coracle-util",
        ],
    ),
    (
        "coracle-cluster",
        &[
            "coracle-agent",
            "coracle-api",
            "coracle-bootstrap",
            "coracle-certmanager",
            "coracle-client",
            "coracle-controllers",
            "coracle-gateway",
            "coracle-host-commands",
            "coracle-images",
            "coracle-kubelet",
            "coracle-pod-network",
            "coracle-objects",
            "coracle-pki",
            "coracle-image-rules",
            "coracle-routing",
            "coracle-containers",
            "coracle-cri-server",
            "coracle-wasi",
            "coracle-server",
            "coracle-util",
        ],
    ),
    // Parts of the command line.
    (
        "coracle-cli-support",
        &[
            "coracle-apiserver",
            "coracle-client",
            "coracle-http-server",
            "coracle-images",
            "coracle-objects",
            "coracle-util",
        ],
    ),
    ("coracle-named-clusters", &["coracle-cli-support", "coracle-image-rules", "coracle-util"]),
    (
        "coracle-drop-ins",
        &[
            "coracle-api",
            "coracle-apiserver",
            "coracle-cli-support",
            "coracle-cluster",
            "coracle-controllers",
            "coracle-gateway",
            "coracle-image-rules",
            "coracle-images",
            "coracle-kubelet",
            "coracle-named-clusters",
            "coracle-objects",
            "coracle-pki",
            "coracle-server",
            "coracle-store",
            "coracle-util",
        ],
    ),
    // Entry points and test support.
    ("coracle-test-support", &[]),
    ("coracle", &["*"]),
    ("coracle-bench", &[]),
    ("coracle-testkit", &[]),
    ("e2e", &["*"]),
    ("xtask", &[]),
];

/// Crates that do no I/O and must not depend on any of the `IMPURE` libraries.
const CORES: [&str; 7] = [
    "coracle-api",
    "coracle-hint",
    "coracle-authorization",
    "coracle-api-semantics",
    "coracle-objects",
    "coracle-routing",
    "coracle-spin",
];
const IMPURE: [&str; 8] = ["tokio", "hyper", "axum", "kube", "reqwest", "rand", "redb", "tonic"];

/// Crates that any crate except the `CORES` may depend on.
const INSTRUMENTATION: [&str; 2] = ["coracle-metrics", "coracle-telemetry"];

/// The crate that any crate may depend on, because every layer reports errors.
const HINT: &str = "coracle-hint";

/// The only crates that may depend on clap. Libraries accept plain configuration types.
const COMMAND_LINES: [&str; 5] =
    ["coracle", "coracle-bench", "coracle-cli-support", "coracle-drop-ins", "xtask"];
/// Crates that the agent-only build must not depend on, even indirectly.
const FULL_BUILD_ONLY: [&str; 5] =
    ["coracle-apiserver", "coracle-drop-ins", "coracle-host-commands", "openraft", "redb"];

/// The fields used from `cargo metadata`.
#[derive(Deserialize)]
pub struct Metadata {
    /// The build output directory.
    pub target_directory: PathBuf,
    packages: Vec<Package>,
    workspace_members: BTreeSet<String>,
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
    id: String,
    name: String,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    kind: Option<String>,
}

/// Checks every crate's dependencies against the table above.
///
/// # Errors
/// Lists every forbidden dependency.
pub fn check(root: &Path) -> Result<()> {
    let metadata = metadata(root)?;
    let graph = graph(&metadata);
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
    let graph = graph(&metadata(root)?);
    let mut text = String::new();
    for (name, _) in ALLOWED {
        if let Some(dependencies) = graph.get(*name) {
            let own: Vec<&str> =
                dependencies.iter().map(String::as_str).filter(|d| graph.contains_key(*d)).collect();
            writeln!(text, "{name} -> {}", own.join(" "))?;
        }
    }
    Ok(text)
}

fn check_graph(graph: &BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    let mut violations = Vec::new();
    for (name, dependencies) in graph {
        let Some((_, allowed)) = ALLOWED.iter().find(|(n, _)| n == name) else {
            violations.push(format!("{name} is missing from ALLOWED in crates/dev/xtask/src/layers.rs"));
            continue;
        };
        for dependency in dependencies {
            let ours = graph.contains_key(dependency);
            let is_instrumentation = INSTRUMENTATION.contains(&dependency.as_str());
            let is_allowed = allowed.contains(&"*")
                || allowed.contains(&dependency.as_str())
                || dependency == HINT
                || (is_instrumentation && !CORES.contains(&name.as_str()));
            if ours && !is_allowed {
                violations.push(format!("{name} must not depend on {dependency}"));
            }
            if dependency.starts_with("clap") && !COMMAND_LINES.contains(&name.as_str()) {
                violations.push(format!("{name} is a library and must not depend on {dependency}"));
            }
            if CORES.contains(&name.as_str()) && IMPURE.contains(&dependency.as_str()) {
                violations.push(format!("{name} is a pure crate and must not depend on {dependency}"));
            }
        }
    }
    violations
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
    let forbidden = FULL_BUILD_ONLY.into_iter().filter(|name| packages.contains(name));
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

fn graph(metadata: &Metadata) -> BTreeMap<String, BTreeSet<String>> {
    let members = metadata.packages.iter().filter(|p| metadata.workspace_members.contains(&p.id));
    members
        .map(|p| {
            // Build dependencies run on the developer's machine, not in the crate.
            let used = p.dependencies.iter().filter(|d| d.kind.is_none()).map(|d| d.name.clone()).collect();
            (p.name.clone(), used)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{check_agent_tree, check_graph};
    use std::collections::{BTreeMap, BTreeSet};

    fn graph(edges: &[(&str, &[&str])]) -> BTreeMap<String, BTreeSet<String>> {
        edges.iter().map(|(n, ds)| ((*n).to_owned(), ds.iter().map(|d| (*d).to_owned()).collect())).collect()
    }

    #[test]
    fn rejects_forbidden_workspace_dependencies() {
        let bad = graph(&[("coracle-kubelet", &["coracle-cri-server"]), ("coracle-cri-server", &[])]);
        assert_eq!(check_graph(&bad), ["coracle-kubelet must not depend on coracle-cri-server"]);
        let good = graph(&[
            ("coracle-cri-server", &["coracle-images", "tokio"]),
            ("coracle-images", &["coracle-http-client"]),
        ]);
        assert!(check_graph(&good).is_empty());
    }

    #[test]
    fn rejects_io_libraries_in_pure_crates() {
        let bad = graph(&[("coracle-routing", &["tokio"])]);
        assert_eq!(check_graph(&bad), ["coracle-routing is a pure crate and must not depend on tokio"]);
    }

    #[test]
    fn rejects_unlisted_crates() {
        assert_eq!(check_graph(&graph(&[("coracle-new", &[])])).len(), 1);
    }

    #[test]
    fn rejects_clap_in_libraries() {
        let graph = graph(&[("coracle-server", &["clap"]), ("coracle", &["clap"])]);
        assert_eq!(check_graph(&graph), ["coracle-server is a library and must not depend on clap"]);
    }

    #[test]
    fn rejects_control_plane_in_agent_only_build() {
        let tree = "coracle v0.1.0\ncoracle-api v0.1.0\nredb v5.0.0\nredb v5.0.0 (*)\n";
        assert_eq!(check_agent_tree(tree), ["the agent-only build must not depend on redb"]);
    }
}
