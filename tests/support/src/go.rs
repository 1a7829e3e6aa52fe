//! Runs the Go toolchain without using the network or writing to the home directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cache::cache_dir;
use crate::{skip, tool};

/// The release that `coracle build` supports.
const RELEASE: &str = "go1.27";

/// The Go toolchain on `PATH`.
#[derive(Debug)]
pub struct Go {
    /// Variables for every process that runs `go`, directly or indirectly.
    pub environment: Vec<(&'static str, String)>,
    program: PathBuf,
}

impl Go {
    /// Records a skip and returns `None` if Go is missing or too old.
    #[must_use]
    pub fn find() -> Option<Self> {
        let go = Self { program: tool("go")?, environment: environment() };
        let tags = go.command().args(["list", "-f", "{{context.ReleaseTags}}", "unsafe"]).output().unwrap();
        if !String::from_utf8_lossy(&tags.stdout).contains(RELEASE) {
            skip("go", &format!("{} is older than {RELEASE}", go.program.display()));
            return None;
        }
        Some(go)
    }

    /// Returns a `go` command that runs in `module`, a directory relative to the workspace root. Records a skip and
    /// returns `None` if the module's dependencies have not been downloaded.
    #[must_use]
    pub fn in_module(&self, module: &str) -> Option<Command> {
        let command = || {
            let mut command = self.command();
            command.current_dir(Path::new(env!("CORACLE_ROOT")).join(module));
            command
        };
        // Go creates the module cache when it looks for a module, even if it cannot download one.
        let cache = command().args(["env", "GOMODCACHE"]).output().unwrap().stdout;
        if Path::new(String::from_utf8_lossy(&cache).trim()).join("k8s.io").is_dir() {
            let listed = command().args(["list", "-deps", "-test", "."]).output().unwrap();
            if listed.status.success() {
                return Some(command());
            }
            let errors = String::from_utf8_lossy(&listed.stderr);
            assert!(errors.contains("GOPROXY=off"), "failed to list the packages of {module}: {errors}");
        }
        skip("client-go", &format!("run `go -C {module} mod download`"));
        None
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.envs(self.environment.iter().cloned());
        command
    }
}

fn environment() -> Vec<(&'static str, String)> {
    let cache = cache_dir().display();
    vec![
        ("GOCACHE", std::env::var("GOCACHE").unwrap_or_else(|_| format!("{cache}/go-build"))),
        // Go has no other variable that keeps its usage counters out of the home directory.
        ("TEST_TELEMETRY_DIR", format!("{cache}/go-telemetry")),
        // One compiler at a time, because other tests run concurrently. Git rejects another user's checkout.
        ("GOFLAGS", "-p=1 -buildvcs=false".to_owned()),
        ("GOPROXY", "off".to_owned()),
        ("GOTOOLCHAIN", "local".to_owned()),
        ("GOWORK", "off".to_owned()),
        ("CGO_ENABLED", "0".to_owned()),
    ]
}
