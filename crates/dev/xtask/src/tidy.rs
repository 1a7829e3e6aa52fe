//! Style checks that no lint covers: module docs, file length, hints, doctests, purity, the use of `kube::Api`,
//! and the comments that link tests to the threat model.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};

/// Maximum lines per source file, excluding tests (see `docs/contributing/code-style.md`).
const FILE_LINES_MAX: usize = 800;

/// The document whose resources and guarantees each need a test.
const THREAT_MODEL: &str = "docs/concepts/threat-model.md";

/// Starts the comment above a test that names what it covers in [`THREAT_MODEL`]. Semicolons separate the names.
const THREAT_COMMENT: &str = "// Threat model:";

/// Where `kube::Api` is allowed: the watchers of untyped objects, and crates that are not part of the binary.
const KUBE_API_USERS: [&str; 4] = [
    "crates/common/client/src/informer/",
    "crates/control-plane/controllers/src/garbagecollector/",
    "crates/dev/bench/",
    "crates/testing/testkit/",
];

/// The code that may write hints into text: the renderer, and the test kit, which depends on no other Coracle crate.
const HINT_RENDERERS: [&str; 2] = ["crates/common/hint/src/message.rs", "crates/testing/testkit/"];

/// Returns a message for each rule that a Rust file breaks. `name` is relative to the root of the checkout.
pub fn check_source(name: &str, text: &str) -> Vec<String> {
    [check_file, check_hints, check_doctests, crate::purity::check_file]
        .iter()
        .flat_map(|check| check(name, text))
        .collect()
}

/// Checks that the comments above tests name parts of [`THREAT_MODEL`], and that each of its rows has a test.
///
/// # Errors
/// Lists the invalid comments and the rows without a test.
pub fn check_threat_model(root: &Path) -> Result<()> {
    let mut files = Vec::new();
    for directory in ["crates", "tests"] {
        collect(&root.join(directory), &mut files)?;
    }
    let mut sources = Vec::new();
    for file in &files {
        let text =
            std::fs::read_to_string(file).with_context(|| format!("failed to read {}", file.display()))?;
        let name = file.strip_prefix(root).unwrap_or(file).display().to_string();
        sources.push((name, text));
    }

    let threat_model = root.join(THREAT_MODEL);
    let text = std::fs::read_to_string(&threat_model)
        .with_context(|| format!("failed to read {}", threat_model.display()))?;
    let violations = check_threat_comments(&text, &sources);
    if !violations.is_empty() {
        bail!("{}", violations.join("\n"));
    }
    Ok(())
}

fn check_file(name: &str, text: &str) -> Vec<String> {
    let mut violations = Vec::new();
    if !text.starts_with("//!") {
        violations.push(format!("{name}: missing module documentation (//!) on the first line"));
    }
    let lines = text.lines().take_while(|l| l.trim() != "#[cfg(test)]").count();
    let is_test = name.ends_with("tests.rs") || name.contains("/tests/");
    if lines > FILE_LINES_MAX && !is_test {
        violations.push(format!("{name}: file has {lines} lines, but the limit is {FILE_LINES_MAX}"));
    }
    let is_product = name.starts_with("crates/") && name.contains("/src/") && !is_test;
    if is_product && !KUBE_API_USERS.iter().any(|user| name.starts_with(user)) && uses_kube_api(text) {
        violations
            .push(format!("{name}: use coracle_client::Api, which is compiled once, instead of kube's Api"));
    }
    violations
}

/// Whether the code above the tests imports `kube::Api` or names it by its path.
fn uses_kube_api(text: &str) -> bool {
    let code = without_tests(text);
    let mut imports = code.split("\nuse kube::").skip(1).filter_map(|rest| rest.split(';').next());
    let paths = ["::", "<"].map(|next| format!("kube::Api{next}"));
    imports.any(|import| import.split(|letter: char| !letter.is_alphanumeric()).any(|word| word == "Api"))
        || paths.iter().any(|path| code.contains(path.as_str()))
}

/// Reports string literals outside tests that have a hint after a line break.
fn check_hints(name: &str, text: &str) -> Vec<String> {
    let is_test = name.ends_with("tests.rs") || name.split('/').any(|part| part == "tests");
    if is_test || HINT_RENDERERS.iter().any(|renderer| name.starts_with(renderer)) {
        return Vec::new();
    }
    let code = without_tests(text);
    let mut violations = Vec::new();
    let mut previous = "";
    for (line, number) in code.lines().map(str::trim).zip(1..) {
        let has_label = line.match_indices("hint:").any(|(index, _)| match &line[..index] {
            "" => previous.ends_with("\\n\\"),
            before => before.ends_with("\\n"),
        });
        if has_label && !line.starts_with("//") {
            violations.push(format!("{name}:{number}: use coracle_hint instead of a hint in a string"));
        }
        previous = line;
    }
    violations
}

/// Reports Rust code blocks in documentation. `cargo xtask test` does not start rustdoc for each crate to find them.
fn check_doctests(name: &str, text: &str) -> Vec<String> {
    let lines = text.lines().map(str::trim);
    let documentation = lines.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    let fences = documentation.filter_map(|line| line.trim().strip_prefix("```"));

    let mut violations = Vec::new();
    for attributes in fences.step_by(2) {
        let language = attributes.split(',').next().unwrap_or_default();
        if ["", "rust", "no_run", "should_panic", "compile_fail"].contains(&language) {
            violations
                .push(format!("{name}: doctests do not run; write a unit test, or mark the block as text"));
        }
    }
    violations
}

/// Compares the threat model's `page` with the comments in `sources`, which holds file names and contents.
fn check_threat_comments(page: &str, sources: &[(String, String)]) -> Vec<String> {
    let rows = threat_rows(page);
    let headings = page.lines().filter(|line| line.starts_with("##"));
    let sections: Vec<&str> = headings.map(|line| line.trim_start_matches('#').trim()).collect();

    let mut violations = Vec::new();
    let mut untested = rows.clone();
    for (file, text) in sources {
        let mut lines = text.lines().map(str::trim).zip(1_usize..).peekable();
        while let Some((line, number)) = lines.next() {
            let Some(names) = line.strip_prefix(THREAT_COMMENT) else { continue };
            if !lines.peek().is_some_and(|(next, _)| next.starts_with("#[")) {
                violations.push(format!("{file}:{number}: expected a test's attributes after this comment"));
                continue;
            }

            for name in names.split(';').map(str::trim) {
                untested.retain(|row| *row != name);
                if !rows.contains(&name) && !sections.contains(&name) {
                    violations
                        .push(format!("{file}:{number}: {THREAT_MODEL} has no row or section {name:?}"));
                }
            }
        }
    }

    for row in untested {
        violations.push(format!("{THREAT_MODEL}: no test has the comment `{THREAT_COMMENT} {row}`"));
    }
    violations
}

/// Returns the names of the table rows under "Resources", and of the list items under "Guarantees".
fn threat_rows(page: &str) -> Vec<&str> {
    let mut rows = Vec::new();
    let mut chapter = "";
    for line in page.lines() {
        chapter = line.strip_prefix("## ").unwrap_or(chapter);
        let row = match chapter {
            "Resources" if !line.starts_with("| Resource |") => line.strip_prefix("| "),
            "Guarantees" => line.strip_prefix("- "),
            _ => None,
        };

        let Some(row) = row else { continue };
        let name = row.split([':', '|']).next().unwrap_or_default();
        rows.push(name.trim_matches([' ', '*']));
    }
    rows
}

/// Returns the part of a source file above its inline test module.
pub fn without_tests(text: &str) -> &str {
    text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default()
}

/// Appends the Rust files below `directory` to `files`.
///
/// # Errors
/// If a directory cannot be read.
pub fn collect(directory: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    for entry in
        std::fs::read_dir(directory).with_context(|| format!("failed to read {}", directory.display()))?
    {
        let path = entry?.path();
        if path.is_dir() && !path.ends_with("target") {
            collect(&path, files)?;
        } else if path.extension().is_some_and(|e| e == "rs") {
            files.push(path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{check_doctests, check_file, check_hints, check_threat_comments, threat_rows};

    const THREAT_PAGE: &str = concat!(
        "## Trust boundaries\n| Agent | Its pods |\n",
        "## Resources\n- A gap.\n### Memory\n| Resource | Owner |\n|---|---|\n| Logs: rotated | Pod |\n",
        "## Guarantees\n### Nodes\n- **Stolen keys:** They expire.\n  More text.\n",
        "## Known weaknesses\n- **Disks are shared.**\n",
    );

    fn threat_violations(source: &str) -> Vec<String> {
        check_threat_comments(THREAT_PAGE, &[("a.rs".to_owned(), source.to_owned())])
    }

    #[test]
    fn rejects_doctests_but_not_other_code_blocks() {
        for (language, count) in [("", 1), ("rust,no_run", 1), ("text", 0), ("toml", 0)] {
            let text = format!("/// ```{language}\n/// a\n/// ```\n");
            assert_eq!(check_doctests("a.rs", &text).len(), count, "{language}");
        }
    }

    #[test]
    fn rejects_hints_in_strings_outside_tests_and_the_renderer() {
        let inline = r#"bail!("a\nhint: b");"#;
        for (name, text, count) in [
            ("crates/a/src/b.rs", inline, 1),
            ("crates/a/src/b.rs", "bail!(\"a\\n\\\n    hint: b\");", 1),
            ("crates/a/src/b.rs", "struct A {\n    hint: String,\n}", 0),
            ("crates/a/src/b.rs", r"// a\nhint: b", 0),
            ("crates/a/src/b.rs", "#[cfg(test)]\nmod tests {\n\"a\\nhint: b\"", 0),
            ("crates/a/tests/b.rs", inline, 0),
            ("crates/common/hint/src/message.rs", inline, 0),
        ] {
            assert_eq!(check_hints(name, text).len(), count, "{name}: {text}");
        }
    }

    #[test]
    fn only_resources_and_guarantees_are_threat_rows() {
        assert_eq!(threat_rows(THREAT_PAGE), ["Logs", "Stolen keys"]);
    }

    #[test]
    fn accepts_threat_comments_that_name_rows_and_sections() {
        let source = "    // Threat model: Logs; Stolen keys\n    #[test]\n// Threat model: Nodes\n#[test]\n";
        assert_eq!(threat_violations(source), Vec::<String>::new());
    }

    #[test]
    fn reports_invalid_threat_comments_and_untested_rows() {
        for (source, expected) in [
            ("// Threat model: Logs; Stolen keys; Agent\n#[test]", "no row or section \"Agent\""),
            ("// Threat model: Logs; Nodes\n#[test]", "`// Threat model: Stolen keys`"),
            (
                "// Threat model: Logs; Stolen keys\n#[test]\n// Threat model: Logs\nfn f() {}",
                "a.rs:3: expected",
            ),
        ] {
            let violations = threat_violations(source);
            assert_eq!(violations.len(), 1, "{source}: {violations:?}");
            assert!(violations[0].contains(expected), "{source}: {violations:?}");
        }
    }

    #[test]
    fn requires_module_documentation() {
        assert_eq!(check_file("a.rs", "fn f() {}\n").len(), 1);
        assert!(check_file("a.rs", "//! Does a thing.\nfn f() {}\n").is_empty());
    }

    #[test]
    fn rejects_kube_api_in_product_code() {
        for (name, code, violations) in [
            ("crates/a/src/b.rs", "use kube::{Api, Client};", 1),
            ("crates/a/src/b.rs", "fn f(pods: kube::Api<Pod>) {}", 1),
            ("crates/a/src/b.rs", "use kube::api::ApiResource;\nuse coracle_client::Api;", 0),
            ("crates/a/src/b.rs", "#[cfg(test)]\nmod tests {\nuse kube::Api;\n}", 0),
            ("crates/a/src/tests.rs", "use kube::Api;", 0),
        ] {
            assert_eq!(check_file(name, &format!("//! x\n{code}")).len(), violations, "{name}: {code}");
        }
    }

    #[test]
    fn limits_file_length_excluding_tests() {
        let long = format!("//! x\n{}", "// line\n".repeat(800));
        assert_eq!(check_file("a.rs", &long).len(), 1);
        let tested = format!("//! x\n#[cfg(test)]\n{}", "// line\n".repeat(900));
        assert!(check_file("a.rs", &tested).is_empty());
    }
}
