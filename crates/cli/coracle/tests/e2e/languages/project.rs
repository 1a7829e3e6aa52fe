//! [`Project`]: a directory that `coracle new` creates, with its toolchain and the cluster that it is deployed to.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use coracle_test_support::{Go, code_cache_dir, isolated, skip, tool};
use tempfile::TempDir;

use super::url;
use crate::harness::{Cluster, coracle, stdout, try_stdout};

const FAKE_RUST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/languages/fake-rust");
const RUST_TARGET: &str = "wasm32-wasip2";
/// These configure the build of Coracle, and can be invalid for WebAssembly.
const HOST_VARIABLES: [&str; 3] = ["CARGO_ENCODED_RUSTFLAGS", "RUSTC", "RUSTFLAGS"];

/// A project named `hello`. Constructors that return `None` have recorded a skip.
pub(super) struct Project {
    /// First, so that it stops before its data directory is deleted.
    cluster: Option<Cluster>,
    /// Replaces the default host name, which another test in the shared cluster could have.
    host: Option<String>,
    /// The environment of commands.
    variables: Vec<(&'static str, OsString)>,
    /// The parent of the project's directory.
    pub(super) root: TempDir,
}

impl Project {
    /// Creates a project without looking for its toolchain.
    pub(super) fn new(language: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        let project = Self { cluster: None, host: None, variables: Vec::new(), root };
        stdout(project.coracle(&["new", "hello", "--language", language]).current_dir(&project.root));
        project
    }

    pub(super) fn go() -> Option<Self> {
        let go = Go::find()?;

        let mut project = Self::new("go");
        for (name, value) in go.environment {
            project.export(name, value);
        }
        Some(project)
    }

    /// The project's dependencies are those in `CORACLE_NODE_MODULES`.
    pub(super) fn javascript() -> Option<Self> {
        tool("npm")?;
        let modules = directory_variable("CORACLE_NODE_MODULES", "node-modules")?;

        let project = Self::new("javascript");
        std::os::unix::fs::symlink(modules, project.file("node_modules")).unwrap();
        project.backdate_package_json();
        Some(project)
    }

    /// Builds install packages only from `CORACLE_WHEELS`.
    pub(super) fn python() -> Option<Self> {
        let componentize = tool("componentize-py")?;
        let wheels = wheels()?;

        let mut project = Self::new("python");
        // This selects the Python of its virtual environment.
        project.prepend_to_path(componentize.parent().unwrap());
        project.export("PIP_NO_INDEX", "1");
        project.export("PIP_FIND_LINKS", wheels);
        Some(project)
    }

    /// Builds use only crates that Cargo has already downloaded, and store their output in the test cache.
    pub(super) fn rust() -> Option<Self> {
        tool("cargo")?;
        tool("rustc")?;

        let mut project = Self::new("rust");
        let target_dir = code_cache_dir().with_file_name("cargo-target");
        project.export("CARGO_BUILD_BUILD_DIR", &target_dir);
        project.export("CARGO_TARGET_DIR", &target_dir);
        project.export("CARGO_NET_OFFLINE", "true");

        let query = ["--print", "target-libdir", "--target", RUST_TARGET];
        let libraries = stdout(project.command("rustc").args(query));
        if !Path::new(libraries.trim()).is_dir() {
            skip(RUST_TARGET, "the Rust target is not installed");
            return None;
        }

        if let Err(error) = try_stdout(project.command("cargo").args(["fetch", "--target", RUST_TARGET])) {
            assert!(error.to_string().contains("offline"), "cargo fetch: {error}");
            skip("template-crates", "the Rust template's dependencies have not been downloaded");
            return None;
        }
        Some(project)
    }

    /// The scripts in `fake-rust` stand in for the toolchain. They "compile" the file `src/module` by copying it.
    pub(super) fn simulated_rust() -> Self {
        let mut project = Self::new("rust");
        project.prepend_to_path(Path::new(FAKE_RUST));
        project
    }

    /// Makes commands use a dedicated cluster.
    pub(super) fn use_cluster(&mut self, cluster: Cluster) {
        self.cluster = Some(cluster);
    }

    pub(super) fn use_shared_cluster(&mut self) {
        let cluster = Cluster::shared();
        self.host = Some(cluster.unique_host("localhost"));
        self.use_cluster(cluster);
    }

    /// Starts a cluster as on a developer's machine, except that its nodes trust only the cluster CA.
    pub(super) fn up(&mut self, flags: &[&str]) {
        let data = self.own_data_dir();
        let builder = Cluster::start().local().data_dir(&data).env("SSL_CERT_FILE", data.join("pki/ca.crt"));
        self.use_cluster(builder.flags(flags).launch().unwrap());
    }

    pub(super) fn cluster(&self) -> &Cluster {
        self.cluster.as_ref().expect("the project should have a cluster")
    }

    pub(super) fn export(&mut self, name: &'static str, value: impl Into<OsString>) {
        self.variables.push((name, value.into()));
    }

    pub(super) fn file(&self, path: &str) -> PathBuf {
        self.root.path().join("hello").join(path)
    }

    pub(super) fn append(&self, path: &str, text: &str) {
        fs::write(self.file(path), fs::read_to_string(self.file(path)).unwrap() + text).unwrap();
    }

    /// A manifest that is newer than `node_modules` would make the build download the dependencies.
    pub(super) fn backdate_package_json(&self) {
        fs::File::open(self.file("package.json")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }

    /// Builds and deploys the project with a static file and `GREETING`, and returns its URL.
    pub(super) fn run(&self) -> String {
        fs::create_dir_all(self.file("static")).unwrap();
        fs::write(self.file("static/a.txt"), "asset").unwrap();
        // An interpreter has tens of megabytes to compile.
        url(&stdout(&mut self.deploy(&["--env", "GREETING=hi", "--timeout", "20m"])))
    }

    pub(super) fn deploy(&self, flags: &[&str]) -> Command {
        let mut command = self.coracle(&["deploy", "."]);
        if let Some(host) = &self.host {
            command.args(["--host", host]);
        }
        command.args(flags);
        command
    }

    /// A `coracle` command that runs in the project's directory.
    pub(super) fn coracle(&self, arguments: &[&str]) -> Command {
        let Some(cluster) = &self.cluster else {
            return self.configure(coracle(&self.own_data_dir(), arguments));
        };
        let mut command = coracle(cluster.data_dir(), arguments);
        command.env("KUBECONFIG", cluster.kubeconfig());
        self.configure(command)
    }

    /// A command of the toolchain that runs in the project's directory.
    pub(super) fn command(&self, program: &str) -> Command {
        self.configure(isolated(program))
    }

    fn configure(&self, mut command: Command) -> Command {
        for name in HOST_VARIABLES {
            command.env_remove(name);
        }
        command.current_dir(self.file("")).envs(self.variables.iter().cloned());
        command
    }

    fn prepend_to_path(&mut self, tools: &Path) {
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let path = std::iter::once(tools.to_owned()).chain(std::env::split_paths(&inherited));
        self.export("PATH", std::env::join_paths(path).unwrap());
    }

    fn own_data_dir(&self) -> PathBuf {
        self.root.path().join("data")
    }
}

/// The directory with the Python packages. Records a skip and returns `None` if there is none.
pub(super) fn wheels() -> Option<PathBuf> {
    directory_variable("CORACLE_WHEELS", "wheels")
}

fn directory_variable(name: &str, missing: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name);
    if value.is_none() {
        skip(missing, &format!("{name} is not set"));
    }
    value.map(PathBuf::from)
}
