//! Recognizes what a project's build has produced, and selects those files even though Git ignores them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_images::Selector;
use serde_json::Value;

use super::dependencies::Importer;
use super::manifest::{self, Manifest};
use super::{join, parent};
use crate::files::Files;
use crate::obstacle::Obstacle;
use crate::tool::read_optional;

/// Where compilers and bundlers write, next to a `package.json`.
const OUTPUT_DIRECTORIES: [&str; 4] = ["build", "dist", "lib", "out"];
/// Directories that are served to browsers. They can also hold uploads, so only their scripts and styles are output.
const PUBLIC_DIRECTORIES: [&str; 2] = ["public", "static"];
/// Where static site generators write.
const SITE_DIRECTORIES: [&str; 6] = [".output/public", "dist", "build", "out", "_site", "public"];
/// What `next build` writes for itself, and does not need to serve requests.
const NEXT_UNUSED: [&str; 6] = ["cache", "dev", "diagnostics", "node_modules", "standalone", "types"];
const SCRIPT_EXTENSIONS: [&str; 3] = ["cjs", "js", "mjs"];
const TYPESCRIPT_EXTENSIONS: [&str; 5] = ["cts", "jsx", "mts", "ts", "tsx"];
/// Adapters that write the format of a hosting provider, and the ones that work instead.
const HOSTING_ADAPTERS: [(&str, &str); 4] = [
    ("@astrojs/netlify", "@astrojs/node"),
    ("@astrojs/vercel", "@astrojs/node"),
    ("@sveltejs/adapter-netlify", "@sveltejs/adapter-node"),
    ("@sveltejs/adapter-vercel", "@sveltejs/adapter-node"),
];

/// Reports a framework that can build only for another host.
pub(super) fn hosting_adapter(manifest: &Manifest) -> Option<Obstacle> {
    let (adapter, replacement) = HOSTING_ADAPTERS.into_iter().find(|(name, _)| manifest.depends_on(name))?;
    let alternative = format!("install {replacement}, and select it in the framework's configuration");
    Some(Obstacle::new(adapter, "this adapter builds for another host", &alternative))
}

/// A framework whose build writes a server for Node.js.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Framework {
    Astro,
    Next,
    /// Nuxt, and others that are based on Nitro.
    Nitro,
    SvelteKit,
}

impl Framework {
    /// The framework whose server is in the package in `dir`.
    pub(super) fn detect(dir: &Path, manifest: &Manifest) -> Option<Self> {
        let has = |file: &str| dir.join(file).exists();
        if manifest.depends_on("next") && has(".next/standalone") {
            Some(Self::Next)
        } else if manifest.depends_on("@sveltejs/kit") && has("build/handler.js") {
            Some(Self::SvelteKit)
        } else if manifest.depends_on("astro") && has(Self::Astro.entry()) {
            Some(Self::Astro)
        } else {
            has(Self::Nitro.entry()).then_some(Self::Nitro)
        }
    }

    /// The server's main module in the image, relative to its package.
    pub(super) fn entry(self) -> &'static str {
        match self {
            Self::Astro => "dist/server/entry.mjs",
            Self::Next => "next-server.js",
            Self::Nitro => ".output/server/index.mjs",
            Self::SvelteKit => "build/index.js",
        }
    }

    /// Whether `node FILE` starts the server.
    pub(super) fn is_started_by(self, file: &str) -> bool {
        let is_standalone = file.starts_with(".next/standalone/") && file.ends_with("/server.js");
        file == self.entry() || (self == Self::Next && is_standalone)
    }

    /// What the server needs to accept connections from the gateway, and to know its public URL.
    pub(super) fn assignment(self) -> Option<&'static str> {
        match self {
            Self::Astro => Some("HOST=${HOST:-0.0.0.0}"),
            // The container's own HOSTNAME is the pod's name.
            Self::Next => Some("HOSTNAME=0.0.0.0"),
            Self::Nitro => None,
            Self::SvelteKit => Some("PROTOCOL_HEADER=${PROTOCOL_HEADER-x-forwarded-proto}"),
        }
    }

    /// Adds the files of the server of the package at `location`, and returns what imports its dependencies.
    pub(super) fn collect(
        self,
        selector: &Selector,
        project: &Path,
        location: &str,
        files: &mut Files,
    ) -> Result<Vec<Importer>> {
        let dir = project.join(location);
        let manifest = Manifest::read(&dir)?;
        match self {
            Self::Astro => {
                // Most of the project's dependencies, including Astro, are compiled into the server.
                let server = dir.join("dist/server");
                let mut packages = imported_packages(&selector.all(&server)?);
                // Only its comments and messages import it.
                packages.remove("astro");
                let packages = packages.into_iter().map(|name| (name.clone(), !manifest.depends_on(&name)));
                Ok(vec![Importer { dir, location: location.to_owned(), packages: packages.collect() }])
            }
            Self::Next => {
                // Next.js also copies `.env` and other files of the project, so only its own output is taken.
                let standalone = dir.join(".next/standalone");
                let app = standalone.join(next_app_directory(&dir)?);
                files.insert(join(location, self.entry()), app.join("server.js"));
                files.extend(below(selector, &app.join(".next"), &join(location, ".next"))?);
                files.extend(below(selector, &dir.join(".next/static"), &join(location, ".next/static"))?);
                if dir.join("public").is_dir() {
                    // Builds often write a feed or a site map there, which Git ignores.
                    files.extend(below(selector, &dir.join("public"), &join(location, "public"))?);
                }
                Ok(vec![
                    Importer::of_output(&app, location, &manifest),
                    Importer::of_output(&standalone, location, &manifest),
                    Importer::of_output(&app.join(".next"), &join(location, ".next"), &manifest),
                ])
            }
            Self::Nitro => {
                files.extend(below(selector, &dir.join(".output"), &join(location, ".output"))?);
                let server = join(location, ".output/server");
                Ok(vec![Importer::of_output(&project.join(&server), &server, &manifest)])
            }
            Self::SvelteKit => Ok(vec![Importer::of_package(project, location)?]),
        }
    }

    /// Adds the output for a program of the project that loads the framework itself, as a custom server does.
    pub(super) fn collect_for_custom_server(
        self,
        selector: &Selector,
        project: &Path,
        location: &str,
        files: &mut Files,
    ) -> Result<Vec<Importer>> {
        if self != Self::Next {
            return self.collect(selector, project, location, files);
        }
        let target = join(location, ".next");
        let dir = project.join(&target);
        let mut output = selector.all(&dir)?;
        output.retain(|name, _| !NEXT_UNUSED.iter().any(|unused| Path::new(name).starts_with(unused)));
        files.extend(output.into_iter().map(|(name, path)| (join(&target, &name), path)));
        Ok(vec![Importer::of_output(&dir, &target, &Manifest::default())])
    }
}

/// The directory of the static site that the package in `dir` has built.
pub(super) fn site(dir: &Path) -> Option<PathBuf> {
    let mut candidates = SITE_DIRECTORIES.map(|name| dir.join(name)).to_vec();
    // Angular writes to dist/NAME/browser.
    let projects = dir.join("dist").read_dir().into_iter().flatten().flatten();
    candidates.splice(2..2, projects.map(|entry| entry.path().join("browser")));
    candidates.into_iter().find(|dir| dir.join("index.html").is_file())
}

/// Returns the build output of the packages among the `sources` in `dir`.
pub(super) fn built_files(selector: &Selector, dir: &Path, sources: &Files) -> Result<Files> {
    let mut files = Files::new();
    let manifests = sources.keys().filter(|name| Path::new(name).ends_with(manifest::FILE_NAME));
    for package in manifests.map(|name| parent(name)) {
        for name in OUTPUT_DIRECTORIES.map(|name| join(package, name)) {
            // The other names are also common for source code, among which an ignored file can be a secret.
            if name.ends_with("dist") || !has_files_in(sources, &name) {
                files.extend(below(selector, &dir.join(&name), &name)?);
            }
        }
        for name in PUBLIC_DIRECTORIES.map(|name| join(package, name)) {
            let found = below(selector, &dir.join(&name), &name)?;
            files.extend(found.into_iter().filter(|(name, _)| is_script(name) || name.ends_with(".css")));
        }
    }

    // Without `outDir`, TypeScript writes each module next to its source.
    for name in sources.keys().filter_map(|name| Some(format!("{}.js", name.strip_suffix(".ts")?))) {
        if dir.join(&name).is_file() {
            files.extend(below(selector, &dir.join(&name), &name)?);
        }
    }
    Ok(files)
}

/// Returns a module that Git ignores, with its outermost directory that has no `sources`.
pub(super) fn built_module(selector: &Selector, dir: &Path, sources: &Files, module: &str) -> Result<Files> {
    let mut path = module;
    while !parent(path).is_empty() && !has_files_in(sources, parent(path)) {
        path = parent(path);
    }
    below(selector, &dir.join(path), path)
}

fn has_files_in(files: &Files, dir: &str) -> bool {
    files.keys().any(|name| Path::new(name).starts_with(dir))
}

/// Lists `path`, if it exists, as `location`. Hidden and excluded files are left out, and so is a symbolic link.
pub(super) fn below(selector: &Selector, path: &Path, location: &str) -> Result<Files> {
    if !path.exists() || path.is_symlink() || selector.excludes(path) {
        return Ok(Files::new());
    }
    Ok(selector.all(path)?.into_iter().map(|(name, path)| (join(location, &name), path)).collect())
}

/// Whether a file is a module in JavaScript or TypeScript.
pub(super) fn is_script(name: &str) -> bool {
    has_extension(name, &SCRIPT_EXTENSIONS) || needs_compiler(name)
}

/// Whether a module has syntax that the interpreter lacks.
pub(super) fn needs_compiler(name: &str) -> bool {
    has_extension(name, &TYPESCRIPT_EXTENSIONS)
}

fn has_extension(name: &str, extensions: &[&str]) -> bool {
    name.rsplit_once('.').is_some_and(|(_, extension)| extensions.contains(&extension))
}

/// Where the application is in the standalone output, which mirrors its workspace.
fn next_app_directory(dir: &Path) -> Result<String> {
    let text = read_optional(&dir.join(".next/required-server-files.json"))?.unwrap_or_default();
    let record: Value = serde_json::from_str(&text).context("failed to read the output of `next build`")?;
    Ok(record["relativeAppDir"].as_str().unwrap_or_default().to_owned())
}

/// The packages that a bundler's output imports. Text that only looks like an import names no installed package.
fn imported_packages(files: &Files) -> BTreeSet<String> {
    let mut packages = BTreeSet::new();
    for (_, path) in files.iter().filter(|(name, _)| is_script(name)) {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        for keyword in ["from", "import", "require"] {
            let rests = text.split(keyword).skip(1).map(|rest| rest.trim_start_matches([' ', '(']));
            let specifiers =
                rests.filter_map(|rest| rest.strip_prefix(['"', '\'', '`'])?.split(['"', '\'', '`']).next());
            let bare = specifiers.filter(|specifier| !specifier.starts_with(['.', '/']));
            packages.extend(bare.map(manifest::package_name));
        }
    }
    packages.remove("");
    packages
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::javascript::tests::directory;

    #[test]
    fn selects_ignored_output_but_no_other_ignored_file() {
        let built = ["client/build/index.html", "dist/index.js", "public/app.css", "src/a.js"];
        let others = [
            "dist/.env",
            "key.pem",
            "lib/secrets.js",
            "out/excluded.js",
            "public/uploads/a.png",
            "src/secrets.js",
        ];
        let mut files = vec![(".gitignore", "build\ndist\nout\npublic\n*.js\n*.pem")];
        let sources = ["package.json", "client/package.json", "lib/b.ts", "src/a.ts"];
        files.extend(built.iter().chain(&others).chain(&sources).map(|name| (*name, "")));
        let dir = directory(&files);
        let dir = dir.path().canonicalize().unwrap();

        let selector = Selector::new(&dir, &["/out".to_owned()]).unwrap();
        let found = built_files(&selector, &dir, &selector.unignored(&dir, &[]).unwrap()).unwrap();
        assert_eq!(found.into_keys().collect::<Vec<_>>(), built);
    }

    #[test]
    fn ignored_module_brings_only_its_generated_directory() {
        let dir = directory(&[("api/key.pem", ""), ("api/gen/a.js", ""), ("api/gen/bin/main.js", "")]);
        let sources = Files::from([("api/main.ts".to_owned(), PathBuf::new())]);
        let selector = Selector::new(dir.path(), &[]).unwrap();
        let found = built_module(&selector, dir.path(), &sources, "api/gen/bin/main.js").unwrap();
        assert_eq!(found.into_keys().collect::<Vec<_>>(), ["api/gen/a.js", "api/gen/bin/main.js"]);
    }

    #[test]
    fn takes_only_the_server_from_the_output_of_next() {
        let dir = directory(&[
            (".next/required-server-files.json", r#"{"relativeAppDir": "web"}"#),
            (".next/cache/a", ""),
            (".next/static/a.js", ""),
            ("public/feed.xml", ""),
            (".next/standalone/node_modules/next/index.js", ""),
            (".next/standalone/web/.env", ""),
            (".next/standalone/web/key.pem", ""),
            (".next/standalone/web/server.js", ""),
            (".next/standalone/web/.next/BUILD_ID", ""),
        ]);
        let selector = Selector::new(dir.path(), &[]).unwrap();
        let mut files = Files::new();
        let importers = Framework::Next.collect(&selector, dir.path(), "", &mut files).unwrap();
        assert_eq!(
            files.into_keys().collect::<Vec<_>>(),
            [".next/BUILD_ID", ".next/static/a.js", "next-server.js", "public/feed.xml"]
        );
        assert_eq!(importers[1].packages, [("next".to_owned(), true)]);
    }

    #[test]
    fn finds_the_packages_that_a_bundle_imports() {
        let text = r#"import a from "a/b"; import '@c/d/e'; import './f'; await import('g'); Array.from(h)"#;
        let dir = directory(&[("a.mjs", text)]);
        let files = Files::from([("a.mjs".to_owned(), dir.path().join("a.mjs"))]);
        assert_eq!(Vec::from_iter(imported_packages(&files)), ["@c/d", "a", "g"]);
    }
}
