//! Explains a failed build: names every package that does not compile for WASI, the reason and an alternative.

use std::collections::{HashMap, HashSet, VecDeque};

use super::packages::Package;
use crate::obstacle::Obstacle;

const KAFKA: &str = "github.com/twmb/franz-go";
const IMAGES: &str = "the standard library's image packages and golang.org/x/image";
const SQLITE: &str = "github.com/mattn/go-sqlite3 or modernc.org/sqlite, which Coracle substitutes";

/// Prefixes of import paths, and what to use instead.
const ALTERNATIVES: [(&str, &str); 14] = [
    ("github.com/DataDog/zstd", "github.com/klauspost/compress/zstd"),
    ("github.com/boltdb/bolt", SQLITE),
    ("github.com/chai2010/webp", IMAGES),
    ("github.com/cockroachdb/pebble", "github.com/syndtr/goleveldb"),
    ("github.com/confluentinc/confluent-kafka-go", KAFKA),
    ("github.com/davidbyttow/govips", IMAGES),
    ("github.com/dgraph-io/", "github.com/syndtr/goleveldb"),
    ("github.com/godror/godror", "github.com/sijms/go-ora"),
    ("github.com/h2non/bimg", IMAGES),
    ("github.com/libgit2/git2go", "github.com/go-git/go-git"),
    ("github.com/linxGnu/grocksdb", "github.com/syndtr/goleveldb"),
    ("go.etcd.io/bbolt", SQLITE),
    ("gopkg.in/confluentinc/confluent-kafka-go", KAFKA),
    ("modernc.org/libc", SQLITE),
];

/// Returns the packages that have an error, each with its shortest import chain. The main package comes last in
/// `packages`. `uses_cgo` inspects a package's files.
pub(super) fn find(packages: &[Package], uses_cgo: impl Fn(&Package) -> bool) -> Vec<Obstacle> {
    let Some((main, dependencies)) = packages.split_last() else { return Vec::new() };
    let mut unvisited: HashMap<_, _> =
        dependencies.iter().map(|package| (&package.import_path, package)).collect();
    let mut queue = VecDeque::from([(main, main.import_path.clone())]);
    let mut modules = HashSet::new();
    let mut obstacles = Vec::new();
    while let Some((package, chain)) = queue.pop_front() {
        for imported in package.imports.iter().filter_map(|path| unvisited.remove(path)) {
            queue.push_back((imported, format!("{chain}\n      imports {}", imported.import_path)));
        }

        // Go's own output explains a package that was not found.
        let Some(error) = package.error.as_ref().filter(|_| package.dir.is_absolute()) else { continue };
        let needs_cgo = uses_cgo(package);
        let is_external = !package.module.version.is_empty();
        if package.import_path == main.import_path && !needs_cgo {
            continue;
        }
        // One package stands for its module, because they have the same remedy.
        if is_external && !modules.insert(&package.module.path) {
            continue;
        }

        let path = &package.import_path;
        let reason = if needs_cgo { "requires cgo" } else { reason(package, &error.err) };
        let reason = format!("{reason}\n    {chain}");
        obstacles.push(Obstacle::new(&format!("package {path}"), &reason, &alternative(package, needs_cgo)));
    }
    obstacles
}

/// Whether a package has a file that was excluded because cgo is disabled.
pub(super) fn uses_cgo(package: &Package) -> bool {
    package.ignored_go_files.iter().any(|name| {
        // An unreadable file only makes the explanation less specific.
        let source = std::fs::read_to_string(package.dir.join(name)).unwrap_or_default();
        !name.ends_with("_test.go") && source.lines().any(|line| line.trim_end() == "import \"C\"")
    })
}

fn reason<'a>(package: &Package, output: &'a str) -> &'a str {
    if package.go_files.is_empty() {
        return "no source file supports this platform";
    }
    // The compiler prints the package's name, and then `FILE:LINE:COLUMN: MESSAGE` for each error.
    let first = output.lines().find(|line| !line.starts_with('#')).unwrap_or(output);
    first.split_once(": ").map_or(first, |(_, message)| message)
}

fn alternative(package: &Package, needs_cgo: bool) -> String {
    const EXCLUDE: &str = "or move its import to a file with the constraint `//go:build !wasip1`";
    match ALTERNATIVES.iter().find(|(prefix, _)| package.import_path.starts_with(prefix)) {
        Some((_, alternative)) => format!("use {alternative}"),
        None if needs_cgo => format!("use a package that is written only in Go, {EXCLUDE}"),
        None if package.module.version.is_empty() => format!("add a source file for wasip1, {EXCLUDE}"),
        None => format!("update the package, {EXCLUDE}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_each_failed_module_with_its_shortest_import_chain() {
        let failed = |path: &str, module: &str, output: &str| {
            json!({
                "ImportPath": path, "Dir": "/", "GoFiles": ["a.go"],
                "Module": {"Path": module, "Version": "v1.0.0"}, "Error": {"Err": output},
            })
        };
        let packages = json!([
            failed("c/inner", "c", "# c/inner\na.go:1:1: undefined: other"),
            failed("c", "c", "# c\na.go:1:1: undefined: syscall.Mount"),
            failed("github.com/h2non/bimg", "bimg", ""),
            {"ImportPath": "b", "Imports": ["c", "c/inner"]},
            {"ImportPath": "a", "Imports": ["b"]},
            {"ImportPath": "main", "Imports": ["a", "b", "github.com/h2non/bimg"]},
        ]);
        let packages: Vec<Package> = serde_json::from_value(packages).unwrap();

        let obstacles = find(&packages, |package| package.module.path == "bimg");
        let problems = obstacles.iter().map(|obstacle| format!("{}: {}", obstacle.subject, obstacle.reason));
        assert_eq!(
            problems.collect::<Vec<_>>(),
            [
                "package github.com/h2non/bimg: requires cgo\n    main\n      imports github.com/h2non/bimg",
                "package c: undefined: syscall.Mount\n    main\n      imports b\n      imports c",
            ]
        );
        assert_eq!(obstacles[0].alternative, format!("use {IMAGES}"));
        assert_eq!(find(&packages[3..], |_| false), []);
    }
}
