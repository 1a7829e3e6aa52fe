//! The table of committed WebAssembly modules and how each is built. Paths are relative to the repository.

use std::path::{Path, PathBuf};

pub const WASIP1: &str = "wasm32-wasip1";
pub const WASIP2: &str = "wasm32-wasip2";

const RUNTIME_TESTS: &str = "crates/runtime/cri-server/tests";
const HOST_INTERFACES_GUEST: &str = "crates/runtime/host-interfaces/tests/guest";
/// Cargo arguments for the large modules.
const SMALLEST: &[&str] = &["--config=profile.release.opt-level='z'"];

/// How to build one module.
pub struct Recipe {
    /// The committed file. It is compressed if its name ends with `.gz`.
    pub module: PathBuf,
    /// The package directory or the only source file.
    pub source: PathBuf,
    /// Other files and directories that affect the module.
    pub shared: Vec<PathBuf>,
    pub compiler: Compiler,
}

#[derive(Clone, Copy)]
pub enum Compiler {
    Cargo { target: &'static str, arguments: &'static [&'static str] },
    Rustc { target: &'static str },
    AssemblyScript,
    C,
    Go,
    Zig,
}

impl Recipe {
    /// The module's file name without extensions, which is unique in the repository.
    pub fn name(&self) -> String {
        self.module.file_prefix().unwrap_or_default().to_string_lossy().into_owned()
    }

    fn new(dir: &str, module: &str, source: &str, compiler: Compiler) -> Self {
        let dir = Path::new(dir);
        Self { module: dir.join(module), source: dir.join(source), shared: Vec::new(), compiler }
    }

    /// A member of a Cargo workspace that has its modules in `prebuilt/`.
    fn member(workspace: &str, package: &str, compiler: Compiler) -> Self {
        let name = package.rsplit('/').next().unwrap_or(package);
        Self {
            shared: ["Cargo.toml", "Cargo.lock"].map(|file| Path::new(workspace).join(file)).into(),
            ..Self::new(workspace, &format!("prebuilt/{name}.wasm"), package, compiler)
        }
    }
}

/// Returns the recipe of every committed module.
pub fn all() -> Vec<Recipe> {
    [samples(), images(), test_guests()].into_iter().flatten().collect()
}

fn samples() -> Vec<Recipe> {
    let sample = |package, target| Recipe::member("wasm-samples", package, cargo(target, &[]));
    let tutorial =
        |module, package| Recipe::new("wasm-samples/tutorial", module, package, cargo(WASIP2, &[]));
    vec![
        sample("examples/caller", WASIP2),
        sample("examples/counter", WASIP2),
        sample("examples/graceful", WASIP2),
        sample("examples/hello", WASIP2),
        sample("examples/tcp-echo", WASIP2),
        sample("test-guests/cli", WASIP1),
        sample("test-guests/crash", WASIP1),
        sample("test-guests/either", WASIP2),
        sample("test-guests/memhog", WASIP2),
        sample("test-guests/spin", WASIP1),
        tutorial("guestbook/guestbook.wasm", "guestbook"),
        tutorial("sensor.wasm", "sensor"),
        tutorial("shortener.wasm", "shortener"),
    ]
}

fn images() -> Vec<Recipe> {
    let image = |package, arguments| Recipe::member("images", package, cargo(WASIP2, arguments));
    let with_posix_io = |mut recipe: Recipe| {
        recipe.shared.push("images/posix-io".into());
        recipe
    };
    vec![
        with_posix_io(image("coreutils", SMALLEST)),
        image("curl", SMALLEST),
        image("nginx", &[]),
        image("pause", &[]),
        with_posix_io(image("toolbox", SMALLEST)),
        Recipe::new("images", "conformance/agnhost.wasm", "agnhost", cargo(WASIP2, &[])),
    ]
}

fn test_guests() -> Vec<Recipe> {
    let runtime = |module, source, compiler| Recipe::new(RUNTIME_TESTS, module, source, compiler);
    let host_interfaces = |module, compiler| Recipe::new(HOST_INTERFACES_GUEST, module, "", compiler);
    vec![
        runtime("cri/sockets-within.wasm", "sockets-within", cargo(WASIP2, &[])),
        runtime("cri/within-p1.wasm", "cri/within.rs", Compiler::Rustc { target: WASIP1 }),
        runtime("cri/within-p2.wasm", "cri/within.rs", Compiler::Rustc { target: WASIP2 }),
        runtime("serving/serving-p2.wasm", "serving", cargo(WASIP2, &["--lib"])),
        runtime("serving/serving-p3.wasm", "serving", cargo(WASIP2, &["--lib", "--features=p3"])),
        runtime("serving/serving-sockets.wasm", "serving", cargo(WASIP2, &["--bin=sockets"])),
        host_interfaces("guest-p1.wasm", cargo(WASIP1, &["--features=p2"])),
        host_interfaces("guest-p2.wasm", cargo(WASIP2, &["--features=p2"])),
        host_interfaces("guest-p3.wasm", cargo(WASIP2, &["--features=p3"])),
        runtime("guests/assemblyscript.wasm", "guests/assemblyscript/main.ts", Compiler::AssemblyScript),
        runtime("guests/c.wasm", "guests/c/main.c", Compiler::C),
        runtime("guests/processes.wasm", "guests/c/processes.c", Compiler::C),
        runtime("guests/zig.wasm", "guests/zig/main.zig", Compiler::Zig),
        Recipe {
            shared: vec!["wasm-samples/examples/go-dial".into()],
            ..runtime("guests/go.wasm.gz", "guests/go", Compiler::Go)
        },
    ]
}

fn cargo(target: &'static str, arguments: &'static [&'static str]) -> Compiler {
    Compiler::Cargo { target, arguments }
}
