//! The cache that all tests share, and the variables that keep child processes out of the user's directories.

use std::fs::{self, Permissions};
use std::hash::{DefaultHasher, Hasher as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The variable that selects Coracle's code cache. An empty value selects the default.
pub const CODE_CACHE_VARIABLE: &str = "CORACLE_CODE_CACHE_DIR";

/// The files that determine the code for a module. Cache entries already depend on the engine's settings, but not
/// on how the runtime rewrites a module before compiling it.
const COMPILER_FILES: [&str; 4] = [
    "Cargo.lock",
    "crates/runtime/engine/src/config.rs",
    "crates/runtime/engine/src/go.rs",
    "crates/runtime/engine/src/release_candidate.rs",
];
const CODE_DIR_PREFIX: &str = "code-";

/// Returns `target/PROFILE/test-cache`, or a directory in `TMPDIR` if this user cannot own that one.
pub(crate) fn cache_dir() -> &'static Path {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| {
        // Test binaries are below `target/PROFILE/build`.
        let program = std::env::current_exe().unwrap();
        let build_dir = program.ancestors().find(|dir| dir.ends_with("build"));
        let in_target = build_dir.map(|dir| dir.with_file_name("test-cache"));
        // Only the owner can set permissions. Native code must not come from another user.
        let claim = |dir: &PathBuf| {
            fs::create_dir_all(dir)
                .and_then(|()| fs::set_permissions(dir, Permissions::from_mode(0o700)))
                .is_ok()
        };
        let mut candidates = in_target.into_iter().chain([std::env::temp_dir().join("coracle-test-cache")]);
        candidates.find(claim).expect("failed to create the test cache; set TMPDIR")
    });
    DIR.as_path()
}

/// Returns `CORACLE_TEST_BINARY`, the binary that multi-process tests run instead of the one that Cargo built.
///
/// # Panics
/// Unless it is an absolute path to a file named `coracle`. Tests change directories and look it up on `PATH`.
#[must_use]
pub fn external_binary() -> Option<&'static str> {
    static BINARY: LazyLock<Option<String>> = LazyLock::new(|| {
        let path = std::env::var_os("CORACLE_TEST_BINARY")?.to_string_lossy().into_owned();
        assert!(
            path.starts_with('/') && path.ends_with("/coracle") && Path::new(&path).is_file(),
            "invalid CORACLE_TEST_BINARY: expected the absolute path of a file named coracle"
        );
        Some(path)
    });
    BINARY.as_deref()
}

/// Returns the shared cache of compiled WebAssembly modules. The first call deletes those of other compilers.
#[must_use]
pub fn code_cache_dir() -> &'static Path {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| {
        let mut hasher = DefaultHasher::new();
        // An external binary must run the output of its own compiler.
        if let Some(binary) = external_binary() {
            hasher.write(binary.as_bytes());
            return cache_dir().join(format!("external-code-{:016x}", hasher.finish()));
        }
        for file in COMPILER_FILES {
            let content = fs::read(Path::new(env!("CORACLE_ROOT")).join(file));
            hasher.write(&content.unwrap_or_else(|error| panic!("failed to read {file}: {error}")));
        }
        let dir = cache_dir().join(format!("{CODE_DIR_PREFIX}{:016x}", hasher.finish()));
        for entry in fs::read_dir(cache_dir()).unwrap().flatten() {
            if entry.file_name().to_string_lossy().starts_with(CODE_DIR_PREFIX) && entry.path() != dir {
                // Another test process may be deleting it too.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        dir
    });
    DIR.as_path()
}

/// Variables that make Coracle and the tools that it runs use the shared cache.
#[must_use]
pub fn cache_variables() -> [(&'static str, PathBuf); 3] {
    [
        (CODE_CACHE_VARIABLE, code_cache_dir().to_owned()),
        ("XDG_CACHE_HOME", cache_dir().join("tools")),
        ("npm_config_cache", cache_dir().join("npm")),
    ]
}

/// Variables that make `home` a process's home directory, even if the user has set XDG directories.
#[must_use]
pub fn home_variables(home: &Path) -> [(&'static str, PathBuf); 6] {
    [
        ("HOME", home.to_owned()),
        ("KUBECACHEDIR", home.join(".kube/cache")),
        ("XDG_CACHE_HOME", home.join(".cache")),
        ("XDG_CONFIG_HOME", home.join(".config")),
        ("XDG_DATA_HOME", home.join(".local/share")),
        ("XDG_STATE_HOME", home.join(".local/state")),
    ]
}
