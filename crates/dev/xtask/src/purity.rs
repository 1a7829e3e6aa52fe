//! Checks that pure modules use no I/O, clocks, threads or random numbers.
//!
//! A module is pure if it or one of its ancestors is named `plan`, or if it is in one of the [`PURE_CRATES`] or the
//! scheduler. Tests are exempt.

use crate::layers::PURE_CRATES;

/// The modules of the scheduler that execute its decisions, as paths below `crates/`.
const DRIVERS: [&str; 5] = [
    "control-plane/scheduler/src/binder.rs",
    "control-plane/scheduler/src/driver/",
    "control-plane/scheduler/src/lib.rs",
    "control-plane/scheduler/src/metrics.rs",
    "control-plane/scheduler/src/reporter.rs",
];

/// Names that perform I/O or read ambient state.
const IMPURE: [&str; 17] = [
    "async",
    "coracle_client",
    "coracle_util",
    "kube",
    "rand",
    "rustix",
    "tokio",
    "std::env",
    "std::fs",
    "std::process",
    "std::thread",
    "TcpStream",
    "UdpSocket",
    "Instant::now",
    "SystemTime::now",
    "Timestamp::now",
    "Zoned::now",
];

/// Returns a message for each impure name in the file at `path`, which is relative to the workspace root.
pub fn check_file(path: &str, text: &str) -> Vec<String> {
    if !is_pure(path) {
        return Vec::new();
    }
    let code = crate::tidy::without_tests(text);
    let mut violations = Vec::new();
    for (line, number) in code.lines().zip(1..) {
        // Every second part is a string literal.
        let code: String = line.split('"').step_by(2).collect();
        let code = code.split("//").next().unwrap_or_default();
        let used = IMPURE.iter().filter(|name| mentions(code, name));
        violations.extend(used.map(|name| format!("{path}:{number}: a pure module must not use `{name}`")));
    }
    violations
}

fn is_pure(path: &str) -> bool {
    let Some(path) = path.strip_prefix("crates/") else { return false };
    let mut modules = path.trim_end_matches(".rs").split('/');
    let is_test = modules.clone().any(|module| module.ends_with("tests") || module == "testing");
    let is_driver = DRIVERS.iter().any(|driver| path.starts_with(driver));
    let is_in_pure_crate = match path.split('/').collect::<Vec<_>>()[..] {
        [_group, name, "src", ..] => PURE_CRATES.contains(&name) || name == "scheduler",
        _ => false,
    };
    !is_test && !is_driver && (is_in_pure_crate || modules.any(|module| module == "plan"))
}

/// Whether `name` occurs in `code` other than as a part of a longer word.
fn mentions(code: &str, name: &str) -> bool {
    let is_word = |letter: char| letter.is_alphanumeric() || matches!(letter, '_' | '-');
    code.match_indices(name)
        .any(|(at, _)| !code[..at].ends_with(is_word) && !code[at + name.len()..].starts_with(is_word))
}

#[cfg(test)]
mod tests {
    use super::check_file;

    #[test]
    fn applies_to_plans_and_pure_crates_but_not_to_drivers_or_tests() {
        for (path, is_pure) in [
            ("control-plane/controllers/src/job/plan.rs", true),
            ("control-plane/controllers/src/job/plan/pods.rs", true),
            ("control-plane/controllers/src/job/plan/tests.rs", false),
            ("control-plane/controllers/src/job/mod.rs", false),
            ("control-plane/scheduler/src/queue.rs", true),
            ("control-plane/scheduler/src/driver/mod.rs", false),
        ] {
            let violations = check_file(&format!("crates/{path}"), "let now = Timestamp::now();");
            assert_eq!(violations.len(), usize::from(is_pure), "{path}");
        }
    }

    #[test]
    fn ignores_comments_strings_longer_words_and_inline_tests() {
        let text =
            "// tokio\nf(\"kube\", operand);\nuse std::fs;\n#[cfg(test)]\nmod tests {\nuse tokio::time;";
        let violations = check_file("crates/common/api/src/a.rs", text);
        assert_eq!(violations, ["crates/common/api/src/a.rs:3: a pure module must not use `std::fs`"]);
    }
}
