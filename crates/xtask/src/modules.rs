//! Detects dependency cycles between a crate's modules, so that a directory can be changed without knowing
//! its dependents.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, bail};

/// Each top-level module of a crate, and the others that it references.
type Uses = BTreeMap<String, BTreeSet<String>>;

/// Checks every crate of the workspace.
///
/// # Errors
/// Lists every cycle that includes a directory module.
pub fn check(root: &Path) -> Result<()> {
    let mut violations = Vec::new();
    for entry in std::fs::read_dir(root.join("crates")).context("crates")? {
        let entry = entry?;
        let (name, source) = (entry.file_name().to_string_lossy().into_owned(), entry.path().join("src"));
        if !source.is_dir() {
            continue;
        }
        let (uses, folders) = read(&source)?;
        let cycles = find_cycles(&uses, &folders);
        violations
            .extend(cycles.iter().map(|cycle| format!("{name}: these modules know each other: {cycle}")));
    }
    if !violations.is_empty() {
        bail!("{}", violations.join("\n"));
    }
    println!("modules: no circles");
    Ok(())
}

/// Returns a crate's module graph and the set of modules that are directories.
fn read(source: &Path) -> Result<(Uses, BTreeSet<String>)> {
    let (mut uses, mut folders) = (Uses::new(), BTreeSet::new());
    for entry in std::fs::read_dir(source).with_context(|| source.display().to_string())? {
        let path = entry?.path();
        let module = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            folders.insert(module.clone());
        }
        collect(&path, uses.entry(module).or_default())?;
    }
    let modules: BTreeSet<String> = uses.keys().cloned().collect();
    for (module, used) in &mut uses {
        used.retain(|other| other != module && modules.contains(other));
    }
    Ok((uses, folders))
}

fn collect(path: &Path, used: &mut BTreeSet<String>) -> Result<()> {
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            collect(&entry?.path(), used)?;
        }
        return Ok(());
    }
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    let is_for_tests =
        matches!(&*name, "tests" | "testing") || path.components().any(|c| c.as_os_str() == "tests");
    if path.extension().is_some_and(|e| e == "rs") && !is_for_tests {
        let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
        used.extend(referenced_modules(&text));
    }
    Ok(())
}

/// Returns the top-level modules that a file references through `crate::`, ignoring tests and comments.
fn referenced_modules(text: &str) -> BTreeSet<String> {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code: Vec<&str> = text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
    let code = code.join(" ");
    let mut found = BTreeSet::new();
    for rest in code.split("crate::").skip(1) {
        match rest.strip_prefix('{') {
            Some(list) => found.extend(first_segments(list)),
            None => found.extend(word(rest)),
        }
    }
    found
}

/// Returns the first segment of each path in a `use` list, up to its closing brace.
fn first_segments(list: &str) -> Vec<String> {
    let (mut depth, mut found, mut begins) = (0, Vec::new(), true);
    for (at, letter) in list.char_indices() {
        match letter {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => begins = true,
            _ if begins && !letter.is_whitespace() => {
                found.extend(word(&list[at..]));
                begins = false;
            }
            _ => {}
        }
    }
    found
}

fn word(text: &str) -> Option<String> {
    let end = text.find(|letter: char| !letter.is_alphanumeric() && letter != '_').unwrap_or(text.len());
    Some(text[..end].to_owned()).filter(|word| !word.is_empty())
}

/// Returns the strongly connected groups of modules that include a directory.
fn find_cycles(uses: &Uses, folders: &BTreeSet<String>) -> Vec<String> {
    let reached: BTreeMap<&String, BTreeSet<&String>> =
        uses.keys().map(|from| (from, reachable(uses, from))).collect();
    let mut groups = BTreeSet::new();
    for (module, others) in &reached {
        let mutual = others.iter().copied().filter(|other| reached[*other].contains(module));
        let group: BTreeSet<&str> = mutual.map(String::as_str).collect();
        if group.len() > 1 && group.iter().any(|one| folders.contains(*one)) {
            groups.insert(group.into_iter().collect::<Vec<_>>().join(", "));
        }
    }
    groups.into_iter().collect()
}

/// Returns all modules reachable from `from`.
fn reachable<'a>(uses: &'a Uses, from: &'a String) -> BTreeSet<&'a String> {
    let (mut seen, mut open) = (BTreeSet::new(), vec![from]);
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

    #[test]
    fn names_are_found_in_every_form() {
        let text = "use crate::{a::{x, y}, b};\n// crate::no\nfn f() { crate::c::g() }\n#[cfg(test)]\nmod tests {use crate::d;}";
        assert_eq!(referenced_modules(text), ["a", "b", "c"].map(str::to_owned).into());
    }

    #[test]
    fn circles_with_a_folder_are_told() {
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        let uses: Uses = [("a", &["b"][..]), ("b", &["c"]), ("c", &["a"]), ("d", &["a"])]
            .map(|(name, used)| (name.to_owned(), set(used)))
            .into();
        assert_eq!(find_cycles(&uses, &set(&["b"])), ["a, b, c"]);
        assert!(find_cycles(&uses, &set(&["d"])).is_empty());
    }
}
