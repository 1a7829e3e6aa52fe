//! What to do about packages with native add-ons, which the interpreter cannot load.

use super::dependencies::Package;
use super::manifest::Manifest;
use super::output::is_script;
use crate::files::Files;
use crate::obstacle::Obstacle;
use crate::report;

const REASON: &str = "it needs a native add-on";
const ALTERNATIVES: [(&[&str], &str); 10] = [
    (&["@node-rs/argon2", "argon2"], "hash passwords with scrypt from node:crypto"),
    (
        &["@node-rs/bcrypt", "bcrypt"],
        "use scrypt from node:crypto, or the slower bcryptjs for existing hashes",
    ),
    (&["better-sqlite3", "libsql", "sqlite3"], "use node:sqlite"),
    (&["@napi-rs/canvas", "canvas", "skia-canvas"], "generate SVG, or draw with pureimage"),
    (&["sharp"], "process images during the build or in another service"),
    (&["@prisma/client"], "use Drizzle, Kysely or Knex"),
    (&["libpq", "pg-native"], "use pg"),
    (&["@confluentinc/kafka-javascript", "node-rdkafka"], "use kafkajs"),
    (&["grpc"], "use the service's REST or Connect API"),
    (&["re2"], "use re2js"),
];
/// Packages that have a fallback in JavaScript, that only speed up another package, or that only a build runs. A name
/// that ends in a slash stands for a scope.
const HARMLESS: [&str; 27] = [
    "@biomejs/",
    "@next/",
    "@parcel/",
    "@rspack/",
    "@swc/",
    "@tailwindcss/",
    "bufferutil",
    "cbor-extract",
    "esbuild",
    "fsevents",
    "lightningcss",
    "msgpackr-extract",
    "next",
    "node-sass",
    "oxc-minify",
    "oxc-parser",
    "oxc-transform",
    "oxlint",
    "rolldown",
    "rollup",
    "sass-embedded",
    "ssh2",
    "turbo",
    "typescript",
    "unrs-resolver",
    "utf-8-validate",
    "workerd",
];

/// Whether a package needs native code, even if its installation has not fetched or compiled any.
pub(super) fn is_known(name: &str) -> bool {
    alternative(name).is_some()
}

/// The obstacles that are apparent without installing anything.
pub(super) fn listed(manifest: &Manifest) -> Vec<Obstacle> {
    let known = manifest.names("dependencies").filter(|name| is_known(name));
    known.map(|name| obstacle(name, name)).collect()
}

/// Returns an obstacle for each add-on that one of the project's `files` imports, and warns about the others.
pub(super) fn check<'a>(packages: impl Iterator<Item = &'a Package>, files: &Files) -> Vec<Obstacle> {
    let mut obstacles = Vec::new();
    for Package { name, parent, .. } in packages.filter(|package| is_needed(package)) {
        if let Some(parent) = parent {
            report::warning(obstacle(name, &format!("{name} (a dependency of {parent})")).to_string());
        } else if let Some(file) = file_that_imports(name, files) {
            let mut found = obstacle(name, &format!("{name} (used in {file})"));
            found.alternative += "; if the application runs without it, move it to optionalDependencies";
            obstacles.push(found);
        } else {
            report::warning(obstacle(name, name).to_string());
        }
    }
    obstacles
}

fn is_needed(package: &Package) -> bool {
    let matches =
        |entry: &&str| package.name == *entry || (entry.ends_with('/') && package.name.starts_with(entry));
    package.is_native && !package.is_optional && !HARMLESS.iter().any(matches)
}

/// Another string with the name does not count. It is often one of several drivers that a setting selects.
fn file_that_imports<'a>(package: &str, files: &'a Files) -> Option<&'a String> {
    let patterns: Vec<_> = ["require(", "import(", "import ", "from "]
        .into_iter()
        .flat_map(|keyword| [format!("{keyword}'{package}'"), format!("{keyword}\"{package}\"")])
        .collect();
    let mut scripts = files.iter().filter(|(name, _)| is_script(name));
    let found = scripts.find(|(_, path)| {
        std::fs::read_to_string(path).is_ok_and(|text| patterns.iter().any(|pattern| text.contains(pattern)))
    });
    found.map(|(name, _)| name)
}

fn obstacle(name: &str, subject: &str) -> Obstacle {
    Obstacle::new(subject, REASON, alternative(name).unwrap_or("use a package that is written in JavaScript"))
}

fn alternative(name: &str) -> Option<&'static str> {
    ALTERNATIVES.iter().find(|(names, _)| names.contains(&name)).map(|(_, text)| *text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::javascript::dependencies::{Dependencies, Importer};
    use crate::javascript::tests::directory;

    #[test]
    fn only_required_add_ons_that_the_project_uses_are_obstacles() {
        let manifest = r#"{
            "dependencies": {"bcrypt": "", "bufferutil": "", "sharp": ""},
            "optionalDependencies": {"sqlite3": ""}
        }"#;
        let dir = directory(&[
            ("package.json", manifest),
            ("app.js", "require('bcrypt'); require('bufferutil'); require('sqlite3'); use('sharp');"),
            ("node_modules/bcrypt/index.js", ""),
            ("node_modules/bufferutil/a.node", ""),
            ("node_modules/sharp/index.js", ""),
            ("node_modules/sqlite3/a.node", ""),
        ]);
        let dependencies = Dependencies::collect(&[Importer::of_package(dir.path(), "").unwrap()]).unwrap();
        let files = Files::from([("app.js".to_owned(), dir.path().join("app.js"))]);

        let obstacles = check(dependencies.packages(), &files);
        let subjects: Vec<_> = obstacles.iter().map(|obstacle| obstacle.subject.as_str()).collect();
        assert_eq!(subjects, ["bcrypt (used in app.js)"]);
    }
}
