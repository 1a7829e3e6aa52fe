//! Detects dependency cycles between a crate's modules, so that a directory can be changed without knowing
//! its dependents.
//!
//! Siblings are compared at every depth. Paths are read as written; re-exports are not followed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, bail};

/// Crates whose top-level files must not form a cycle either. They assemble other crates, so each file is a
/// separate component.
const STRICT_CRATES: [&str; 6] = ["agent", "bootstrap", "cluster", "coracle", "server", "upgrade"];

/// A module's path from the crate root.
type ModulePath = Vec<String>;
/// Each file of a crate, and the paths that it references.
type References = BTreeMap<ModulePath, Vec<ModulePath>>;
/// Each child of a module, and the siblings that it references.
type Uses = BTreeMap<String, BTreeSet<String>>;

/// Checks every crate of the workspace.
///
/// # Errors
/// Lists every cycle that includes a directory module, or a top-level module of one of the [`STRICT_CRATES`].
pub fn check(root: &Path) -> Result<()> {
    let mut violations = Vec::new();
    for directory in crate::layers::metadata(root)?.crate_directories() {
        let name = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let source = directory.join("src");
        if !source.is_dir() {
            continue;
        }
        let mut references = References::new();
        read(&source, &[], &mut references)?;
        let is_strict = STRICT_CRATES.contains(&name.as_str());
        violations.extend(
            cycles(&references, is_strict).map(|cycle| format!("module dependency cycle: {name}::{cycle}")),
        );
    }
    if !violations.is_empty() {
        bail!("{}", violations.join("\n"));
    }
    println!("modules: no cycles");
    Ok(())
}

/// Reads the files below `directory`, which holds the children of `parent`, except for tests.
fn read(directory: &Path, parent: &[String], references: &mut References) -> Result<()> {
    for entry in
        std::fs::read_dir(directory).with_context(|| format!("failed to read {}", directory.display()))?
    {
        let path = entry?.path();
        let module = match &*path.file_stem().unwrap_or_default().to_string_lossy() {
            name if name.ends_with("tests") || name == "testing" => continue,
            "mod" => parent.to_vec(),
            name => [parent, &[name.to_owned()]].concat(),
        };
        if path.is_dir() {
            read(&path, &module, references)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path)
                .with_context(|| format!("failed to read {}", path.display()))?;
            references.insert(module.clone(), referenced_paths(&text, &module));
        }
    }
    Ok(())
}

/// Resolves the paths that begin with `crate::` or `super::` in a module's text, ignoring tests and comments.
fn referenced_paths(text: &str, module: &[String]) -> Vec<ModulePath> {
    let text = crate::tidy::without_tests(text);
    let code: Vec<&str> = text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
    let code = code.join(" ");
    let mut found = Vec::new();
    for (at, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        if !code[..at].ends_with("::") {
            expand_use_tree(&code[at..], module.to_vec(), &mut found);
        }
    }
    found
}

/// Appends each path of the `use` tree that `text` begins with to `path`. Returns the text after the tree.
fn expand_use_tree<'a>(text: &'a str, mut path: ModulePath, found: &mut Vec<ModulePath>) -> &'a str {
    let mut text = text.trim_start();
    if text.starts_with('{') {
        while let Some(item) = text.strip_prefix(['{', ',']) {
            // Skips a glob or an alias.
            text = expand_use_tree(item, path.clone(), found).trim_start_matches(|c| !matches!(c, ',' | '}'));
        }
        return text.strip_prefix('}').unwrap_or(text);
    }
    let rest = text.trim_start_matches(|letter: char| letter.is_alphanumeric() || letter == '_');
    match &text[..text.len() - rest.len()] {
        "" | "self" => {}
        "crate" => path.clear(),
        "super" => _ = path.pop(),
        segment => path.push(segment.to_owned()),
    }
    let Some(subtree) = rest.strip_prefix("::") else {
        found.push(path);
        return rest;
    };
    expand_use_tree(subtree, path, found)
}

/// Returns a crate's cycles in the form `parent::{a, b}`.
fn cycles(references: &References, is_strict: bool) -> impl Iterator<Item = String> {
    let parents: BTreeSet<&[String]> =
        references.keys().filter_map(|path| Some(path.split_last()?.1)).collect();
    parents.into_iter().flat_map(move |parent| {
        let (uses, mut directories) = children(references, parent);
        if is_strict && parent.is_empty() {
            directories.extend(uses.keys().cloned());
        }
        let groups = find_cycles(&uses, &directories).into_iter();
        groups.map(move |group| [parent, &[format!("{{{group}}}")]].concat().join("::"))
    })
}

/// Returns the graph of `parent`'s children, and those of them that are directories.
fn children(references: &References, parent: &[String]) -> (Uses, BTreeSet<String>) {
    let mut uses = Uses::new();
    let mut directories = BTreeSet::new();
    for (module, paths) in references {
        let Some([child, below @ ..]) = module.strip_prefix(parent) else { continue };
        if !below.is_empty() {
            directories.insert(child.clone());
        }
        let siblings = paths.iter().filter_map(|path| path.strip_prefix(parent)?.first());
        uses.entry(child.clone()).or_default().extend(siblings.cloned());
    }
    (uses, directories)
}

/// Returns the strongly connected groups of modules that include a directory.
fn find_cycles(uses: &Uses, directories: &BTreeSet<String>) -> Vec<String> {
    let reached: BTreeMap<&String, BTreeSet<&String>> =
        uses.keys().map(|from| (from, reachable(uses, from))).collect();
    let mut groups = BTreeSet::new();
    for (module, others) in &reached {
        let mutual = others
            .iter()
            .copied()
            .filter(|other| reached.get(other).is_some_and(|modules| modules.contains(module)));
        let group: BTreeSet<&str> = mutual.map(String::as_str).collect();
        if group.len() > 1 && group.iter().any(|one| directories.contains(*one)) {
            groups.insert(group.into_iter().collect::<Vec<_>>().join(", "));
        }
    }
    groups.into_iter().collect()
}

/// Returns all modules reachable from `from`.
fn reachable<'a>(uses: &'a Uses, from: &'a String) -> BTreeSet<&'a String> {
    let mut seen = BTreeSet::new();
    let mut open = vec![from];
    while let Some(module) = open.pop() {
        for next in uses.get(module).into_iter().flatten() {
            if seen.insert(next) {
                open.push(next);
            }
        }
    }
    seen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> ModulePath {
        text.split("::").map(str::to_owned).collect()
    }

    #[test]
    fn resolves_nested_and_relative_paths() {
        let text = "use crate::{a::{x as z, self}, b::*};\n// crate::no\nfn f() { super::c::g(super::super::D) }\n\
                    #[cfg(test)]\nmod tests {use crate::no;}";
        assert_eq!(referenced_paths(text, &path("m::n")), ["a::x", "a", "b", "m::c::g", "D"].map(path));
    }

    #[test]
    fn detects_cycles_in_nested_modules() {
        let edges = [("m", "m::a"), ("m::a::x", "m::b::B"), ("m::b", "m::a::A"), ("m::c", "m::Item")];
        let references = edges.map(|(from, to)| (path(from), vec![path(to)])).into();
        assert_eq!(Vec::from_iter(cycles(&references, false)), ["m::{a, b}"]);
    }

    #[test]
    fn strict_crates_reject_cycles_between_files() {
        let references = [("a", "b::B"), ("b", "a::A")].map(|(from, to)| (path(from), vec![path(to)])).into();
        assert_eq!(Vec::from_iter(cycles(&references, true)), ["{a, b}"]);
        assert_eq!(cycles(&references, false).count(), 0);
    }

    #[test]
    fn reports_only_cycles_that_include_a_directory() {
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        let uses: Uses = [("a", &["b"][..]), ("b", &["c"]), ("c", &["a"]), ("d", &["a"])]
            .map(|(name, used)| (name.to_owned(), set(used)))
            .into();
        assert_eq!(find_cycles(&uses, &set(&["b"])), ["a, b, c"]);
        assert!(find_cycles(&uses, &set(&["d"])).is_empty());
    }
}
