//! The built-in images from `images/` and the samples from `wasm-samples/`, embedded in every binary under
//! `coracle.local/samples/<name>:latest`.

use coracle_util::image::builtin::{BUSYBOX, image_name};
pub use coracle_util::image::builtin::{REPOSITORY, is_builtin};

use crate::store::{Builtin, BuiltinEntry, Module, StaticBytes};
use crate::{Digest, InvalidReference, Store};

/// The modules' precomputed digests, to avoid hashing at start-up. A test verifies them.
const WASM_LOCK: &str = include_str!("../../../../wasm.lock");
/// The toolbox, which runs every command that names no other module, and the module that it delegates some
/// tools to. Each is a module's name and its path in the image.
const TOOLS: [(&str, &str); 2] = [("toolbox", ""), ("coreutils", "/usr/bin/coreutils")];
/// The directories in which the toolbox lists its tools.
const BIN: BuiltinEntry = BuiltinEntry { path: "/bin", text: None };
const USR_BIN: BuiltinEntry = BuiltinEntry { path: "/usr/bin", text: None };
const NGINX_INDEX: BuiltinEntry = BuiltinEntry {
    path: "/usr/share/nginx/html/index.html",
    text: Some(include_str!("../../../../images/nginx/index.html")),
};
const CURL_ENTRYPOINT: BuiltinEntry = BuiltinEntry {
    path: "/entrypoint.sh",
    text: Some(include_str!("../../../../images/curl/entrypoint.sh")),
};
/// Lets `which` find the module. The magic number tells the shell that this is not a script.
const CURL: BuiltinEntry = BuiltinEntry { path: "/usr/bin/curl", text: Some("\0asm") };

/// A module in the binary, which is also an image.
#[derive(Debug, Clone, Copy)]
pub struct EmbeddedModule {
    /// The name of its Cargo package, and the last part of the image's name.
    pub name: &'static str,
    /// The module.
    pub module: StaticBytes,
}

macro_rules! embed {
    ($($name:literal),*) => {
        &[$(EmbeddedModule {
            name: $name,
            module: StaticBytes::Gzip(include_bytes!(concat!(env!("OUT_DIR"), "/", $name, ".gz"))),
        },)*]
    };
}

/// Every embedded module. The build script compresses them.
pub const ALL: &[EmbeddedModule] = coracle_util::with_builtin_modules!(embed);

impl EmbeddedModule {
    /// The image's full name.
    pub fn reference(&self) -> String {
        image_name(self.name)
    }

    fn builtin(&self) -> Builtin {
        let alone = Builtin::with_digest(
            self.module,
            digest(self.name).unwrap_or_else(|| Digest::of(&self.module.read())),
        );
        // Entry points and commands are those of the images that these replace.
        match self.name {
            "curl" => Builtin {
                entrypoint: &[CURL_ENTRYPOINT.path],
                cmd: &["curl"],
                modules: with_tools(&[("curl", CURL.path)]),
                entries: &[BIN, CURL, CURL_ENTRYPOINT],
                ..alone
            },
            "nginx" => Builtin {
                cmd: &["nginx", "-g", "daemon off;"],
                modules: with_tools(&[("nginx", "/usr/sbin/nginx")]),
                entries: &[BIN, USR_BIN, NGINX_INDEX],
                ..alone
            },
            "pause" => Builtin {
                entrypoint: &["/pause"],
                modules: with_tools(&[("pause", "/pause")]),
                entries: &[BIN, USR_BIN],
                ..alone
            },
            "toolbox" => {
                Builtin { cmd: &["sh"], modules: with_tools(&[]), entries: &[BIN, USR_BIN], ..alone }
            }
            _ => alone,
        }
    }
}

/// The modules of an image that has the toolbox and these modules at these paths.
fn with_tools(modules: &[(&'static str, &'static str)]) -> Vec<Module> {
    let all = TOOLS.iter().chain(modules);
    all.filter_map(|(name, path)| Some(Module { path: (*path).to_owned(), digest: digest(name)? })).collect()
}

/// The digest of a module, as `cargo xtask wasm` recorded it.
fn digest(name: &str) -> Option<Digest> {
    let mut lines = WASM_LOCK.lines().map(|line| line.split(' '));
    lines
        .find_map(|mut words| (words.next() == Some(name)).then(|| words.nth(1))?)
        .and_then(|digest| format!("sha256:{digest}").parse().ok())
}

/// Makes every embedded module an image of `store`.
///
/// # Errors
/// Never for the names in [`ALL`], which a test parses.
pub fn register(store: &Store) -> Result<(), InvalidReference> {
    ALL.iter().try_for_each(|embedded| store.add_builtin(&embedded.reference(), embedded.builtin()))?;
    let toolbox = ALL.iter().filter(|embedded| embedded.name == "toolbox");
    let named = toolbox.flat_map(|toolbox| BUSYBOX.map(|name| (name, toolbox)));
    named.into_iter().try_for_each(|(name, toolbox)| store.add_builtin(name, toolbox.builtin()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    /// Size limit of most modules, in bytes.
    const MODULE_BYTES_MAX: u64 = 400 << 10;
    /// Size limit of the toolbox and curl, including third-party tools.
    const TOOLBOX_BYTES_MAX: u64 = 5 << 20;
    /// `agnhost` replaces a Kubernetes conformance test image, and `posix-io` is a library.
    const NOT_EMBEDDED: [&str; 2] = ["agnhost", "posix-io"];

    #[test]
    fn recorded_digests_match_the_modules() {
        for embedded in ALL {
            assert_eq!(digest(embedded.name), Some(Digest::of(&embedded.module.read())), "{}", embedded.name);
            assert_eq!(embedded.module.size(), embedded.module.read().len() as u64);
        }
    }

    #[test]
    fn modules_stay_within_their_size_limits() {
        let is_tool = |embedded: &&EmbeddedModule| ["coreutils", "curl", "toolbox"].contains(&embedded.name);
        let (tools, others): (Vec<&EmbeddedModule>, Vec<&EmbeddedModule>) = ALL.iter().partition(is_tool);
        assert!(tools.iter().map(|embedded| embedded.module.size()).sum::<u64>() <= TOOLBOX_BYTES_MAX);
        assert!(others.iter().all(|embedded| embedded.module.size() <= MODULE_BYTES_MAX));
    }

    #[test]
    fn every_package_is_embedded() {
        let packages: BTreeSet<String> = ["images", "wasm-samples/examples", "wasm-samples/test-guests"]
            .into_iter()
            .flat_map(|group| fs::read_dir(Path::new(env!("CORACLE_ROOT")).join(group)).unwrap())
            .map(|entry| entry.unwrap())
            .filter(|entry| entry.path().join("Cargo.toml").exists())
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .filter(|name| !NOT_EMBEDDED.contains(&name.as_str()))
            .collect();
        assert_eq!(packages, ALL.iter().map(|embedded| embedded.name.to_owned()).collect());
    }

    #[test]
    fn they_are_images() {
        let store = Store::open(None).unwrap();
        register(&store).unwrap();
        let hello = store.resolve("coracle.local/samples/hello").unwrap();
        assert!(hello.builtin);
        assert_eq!(store.list().len(), ALL.len());
        let busybox = store.resolve("busybox").unwrap();
        assert_eq!(busybox.id, store.resolve("coracle.local/samples/toolbox").unwrap().id);
        let image = store.image(&busybox).unwrap();
        assert_eq!((image.run.cmd().clone().unwrap(), image.modules.len()), (vec!["sh".to_owned()], 2));
        assert!(store.module(&image.modules[1].digest).is_ok());
    }
}
