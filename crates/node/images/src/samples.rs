//! The modules from `wasm-samples/`, embedded in every binary under
//! `coracle.local/samples/<name>:latest`.

use crate::store::{Builtin, BuiltinEntry, Module};
use crate::{Digest, InvalidReference, Reference, Store};

/// The prefix of the samples' image names.
pub const REPOSITORY: &str = "coracle.local/samples";

/// Common image names that are aliases of the `toolbox` sample. An image loaded under one of them takes
/// precedence.
const BUSYBOX: [&str; 3] = ["busybox:latest", "busybox:stable", "busybox:1.28"];

/// The modules' precomputed digests, to avoid hashing at start-up. A test verifies them.
const SOURCES: &str = include_str!("../../../../wasm-samples/prebuilt/SOURCES");
/// The toolbox, which runs every command that names no other module, and the module that it delegates some
/// tools to. Each is a sample's name and its path in the image.
const TOOLS: [(&str, &str); 2] = [("toolbox", ""), ("coreutils", "/usr/bin/coreutils")];
/// The directories in which the toolbox lists its tools.
const BIN: BuiltinEntry = BuiltinEntry { path: "/bin", text: None };
const USR_BIN: BuiltinEntry = BuiltinEntry { path: "/usr/bin", text: None };
const NGINX_INDEX: BuiltinEntry = BuiltinEntry {
    path: "/usr/share/nginx/html/index.html",
    text: Some(include_str!("../../../../wasm-samples/images/nginx/index.html")),
};
const CURL_ENTRYPOINT: BuiltinEntry = BuiltinEntry {
    path: "/entrypoint.sh",
    text: Some(include_str!("../../../../wasm-samples/images/curl/entrypoint.sh")),
};
/// Lets `which` find the module. The magic number tells the shell that this is not a script.
const CURL: BuiltinEntry = BuiltinEntry { path: "/usr/bin/curl", text: Some("\0asm") };

/// A guest program.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// The package name in `wasm-samples/`, and the last part of the image's name.
    pub name: &'static str,
    /// The module.
    pub module: &'static [u8],
}

macro_rules! samples {
    ($($name:literal),* $(,)?) => {
        /// Every sample, by name.
        pub const ALL: &[Sample] = &[$(Sample {
            name: $name,
            module: include_bytes!(concat!("../../../../wasm-samples/prebuilt/", $name, ".wasm")),
        }),*];
    };
}

samples![
    "caller",
    "cli",
    "coreutils",
    "counter",
    "crash",
    "curl",
    "either",
    "graceful",
    "hello",
    "memhog",
    "nginx",
    "pause",
    "policy",
    "spin",
    "tcp-echo",
    "toolbox"
];

impl Sample {
    /// The image's full name.
    pub fn reference(&self) -> String {
        format!("{REPOSITORY}/{}:latest", self.name)
    }

    fn builtin(&self) -> Builtin {
        let alone =
            Builtin::with_digest(self.module, digest(self.name).unwrap_or_else(|| Digest::of(self.module)));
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

/// The modules of an image that has the toolbox and these samples at these paths.
fn with_tools(samples: &[(&'static str, &'static str)]) -> Vec<Module> {
    let all = TOOLS.iter().chain(samples);
    all.filter_map(|(name, path)| Some(Module { path: (*path).to_owned(), digest: digest(name)? })).collect()
}

/// The digest of a sample's module, as it was recorded when that was built.
fn digest(name: &str) -> Option<Digest> {
    let mut lines = SOURCES.lines().map(|line| line.split(' '));
    lines
        .find_map(|mut words| (words.next() == Some(name)).then(|| words.nth(1))?)
        .and_then(|digest| format!("sha256:{digest}").parse().ok())
}

/// Whether `image` names a sample, by tag or by digest.
pub fn is_builtin(image: &Reference) -> bool {
    let names = ALL.iter().map(Sample::reference).chain(BUSYBOX.map(str::to_owned));
    names
        .filter_map(|name| name.parse::<Reference>().ok())
        .any(|name| name == *image || (image.digest().is_some() && name.repository() == image.repository()))
}

/// Makes every sample an image of `store`.
///
/// # Errors
/// Never for the names in [`ALL`], which a test parses.
pub fn register(store: &Store) -> Result<(), InvalidReference> {
    ALL.iter().try_for_each(|sample| store.add_builtin(&sample.reference(), sample.builtin()))?;
    let toolbox = ALL.iter().filter(|sample| sample.name == "toolbox");
    let named = toolbox.flat_map(|toolbox| BUSYBOX.map(|name| (name, toolbox)));
    named.into_iter().try_for_each(|(name, toolbox)| store.add_builtin(name, toolbox.builtin()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::fs;
    use std::path::{Path, PathBuf};

    /// Largest module of a sample, in bytes.
    const SAMPLE_BYTES_MAX: usize = 400 << 10;
    /// Size limit of the toolbox and curl, including third-party tools.
    const TOOLBOX_BYTES_MAX: usize = 5 << 20;
    /// A stand-in for a Kubernetes conformance test image. Its module is in `wasm-samples/conformance` and is
    /// not embedded.
    const NOT_EMBEDDED: &str = "agnhost";

    fn root() -> PathBuf {
        Path::new(env!("CORACLE_ROOT")).join("wasm-samples")
    }

    /// Returns the name and directory of every Cargo package in `wasm-samples/<group>/`.
    fn packages() -> BTreeMap<String, PathBuf> {
        ["examples", "images", "test-guests"]
            .into_iter()
            .flat_map(|group| fs::read_dir(root().join(group)).unwrap())
            .map(|entry| entry.unwrap())
            .filter(|entry| entry.path().join("Cargo.toml").exists())
            .map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
            .collect()
    }

    fn files_below(dir: &Path, found: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => files_below(&path, found),
                false => found.push(path),
            }
        }
    }

    /// As `build.sh` computes it: the digest of a `sha256sum` listing of a sample's files, and of those that it shares.
    fn sources_of(sample: &str, shared: &[&str]) -> String {
        let root = root();
        let mut files: Vec<PathBuf> = shared.iter().map(|name| root.join(name)).collect();
        files_below(&packages()[sample], &mut files);
        let mut lines: Vec<(String, String)> = files
            .iter()
            .map(|path| {
                let name = path.strip_prefix(&root).unwrap().display().to_string();
                (name, Digest::of(&fs::read(path).unwrap()).to_hex())
            })
            .collect();
        lines.sort();
        let listing: String = lines.iter().map(|(name, digest)| format!("{digest}  {name}\n")).collect();
        Digest::of(listing.as_bytes()).to_hex()
    }

    #[test]
    fn every_module_was_built_from_the_sources_beside_it() {
        let record = fs::read_to_string(root().join("prebuilt/SOURCES")).unwrap();
        let recorded: BTreeMap<&str, (&str, &str)> = record
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(|line| {
                let mut words = line.split(' ');
                let mut word = || words.next().unwrap();
                (word(), (word(), word()))
            })
            .collect();
        assert_eq!(
            recorded.keys().copied().collect::<Vec<_>>(),
            ALL.iter().map(|sample| sample.name).collect::<Vec<_>>(),
        );
        for sample in ALL {
            let (sources, module) = recorded[sample.name];
            let name = sample.name;
            let own = sources_of(name, &["Cargo.lock", "Cargo.toml"]);
            assert_eq!(own, sources, "{name} changed: run wasm-samples/build.sh");
            assert_eq!(Digest::of(sample.module).to_hex(), module, "{name}.wasm");
            assert_eq!(digest(name), Some(Digest::of(sample.module)));
        }
        let is_tool = |sample: &&Sample| ["coreutils", "curl", "toolbox"].contains(&sample.name);
        let (tools, others): (Vec<&Sample>, Vec<&Sample>) = ALL.iter().partition(is_tool);
        assert!(tools.iter().map(|sample| sample.module.len()).sum::<usize>() <= TOOLBOX_BYTES_MAX);
        assert!(others.iter().all(|sample| sample.module.len() <= SAMPLE_BYTES_MAX));
    }

    #[test]
    fn the_module_for_conformance_tests_was_built_from_its_sources() {
        let read = |name: &str| fs::read(root().join("conformance").join(name)).unwrap();
        let module = Digest::of(&read("agnhost.wasm")).to_hex();
        let expected = format!("{NOT_EMBEDDED} {} {module}\n", sources_of(NOT_EMBEDDED, &[]));
        let record = String::from_utf8(read("SOURCES")).unwrap();
        assert!(record.ends_with(&expected), "run wasm-samples/build.sh: {record} is not {expected}");
    }

    #[test]
    fn every_directory_is_a_sample() {
        let names: Vec<String> = packages().into_keys().filter(|name| name != NOT_EMBEDDED).collect();
        assert_eq!(names, ALL.iter().map(|sample| sample.name).collect::<Vec<_>>());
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
