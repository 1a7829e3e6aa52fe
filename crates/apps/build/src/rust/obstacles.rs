//! Finds the packages and the lines of a project that cannot work on WASI, which has no threads, processes or signals.
//!
//! tokio's `full` feature is accepted, because unused features do no harm. Lines are matched as text, so one counts
//! only if the feature that it needs is enabled for WASI. A project can thus keep such code for other targets.

use std::path::Path;

use anyhow::{Context as _, Result};

use super::dependencies::Dependency;
use crate::obstacle::Obstacle;

/// The first release of tokio that can create sockets on WASI.
const TOKIO_WITH_SOCKETS: (u64, u64) = (1, 51);

/// The use of a feature of tokio.
struct Rule {
    feature: &'static str,
    patterns: &'static [&'static str],
    reason: &'static str,
    alternative: &'static str,
}

const RULES: [Rule; 6] = [
    Rule {
        feature: "rt-multi-thread",
        patterns: &["#[tokio::main"],
        reason: "the default runtime requires threads",
        alternative: "change the attribute to `#[tokio::main(flavor = \"current_thread\")]`",
    },
    Rule {
        feature: "rt-multi-thread",
        patterns: &["new_multi_thread(", "runtime::Runtime::new(", " Runtime::new("],
        reason: "the multi-thread runtime requires threads",
        alternative: "create the runtime with `Builder::new_current_thread().enable_all().build()`",
    },
    Rule {
        feature: "fs",
        patterns: &["tokio::fs"],
        reason: "tokio::fs requires threads",
        alternative: "replace `tokio::fs` with `std::fs`",
    },
    Rule {
        feature: "io-std",
        patterns: &["tokio::io::stdin", "tokio::io::stdout", "tokio::io::stderr"],
        reason: "tokio's standard streams require threads",
        alternative: "use the standard streams of `std::io`",
    },
    Rule {
        feature: "signal",
        patterns: &["tokio::signal", "signal::ctrl_c("],
        reason: "WASI has no signals",
        alternative: "remove the signal handler; Coracle drains connections before it stops a program",
    },
    Rule {
        feature: "process",
        patterns: &["tokio::process"],
        reason: "WASI cannot start processes",
        alternative: "replace the command with a library, or run it as a separate application",
    },
];

/// Packages that need threads: the name, the feature if any, and the alternative.
const NEEDS_THREADS: [(&str, Option<&str>, &str); 3] = [
    ("actix-server", None, "use axum instead of Actix Web"),
    ("rocket", None, "use axum instead of Rocket"),
    (
        "tower-http",
        Some("fs"),
        "disable tower-http's `fs` feature, and read files with `std::fs` or embed them",
    ),
];

/// Packages that compile only if their C library was built for WASI, and the alternative.
const NEEDS_C_LIBRARY: [(&str, &str); 6] = [
    ("aws-lc-sys", "select the `ring` provider of rustls instead of aws-lc"),
    ("libsqlite3-sys", "enable the `bundled` feature of libsqlite3-sys, and set CC to the WASI SDK's clang"),
    ("mysqlclient-sys", "use a MySQL client that is written in Rust, such as mysql_async"),
    ("openssl-sys", "select the `rustls` feature of your HTTP and database clients instead of `native-tls`"),
    ("pq-sys", "use a PostgreSQL client that is written in Rust, such as tokio-postgres"),
    ("ring", "set CC to the WASI SDK's clang, which ring needs for its C code"),
];

/// What an inspection found.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) obstacles: Vec<Obstacle>,
    /// Lines that fail only if they run.
    pub(super) warnings: Vec<Obstacle>,
}

/// Inspects the dependencies, and the sources of the project's own packages. Paths are reported relative to `project`.
pub(super) fn find(project: &Path, dependencies: &[Dependency]) -> Result<Findings> {
    let mut findings = Findings { obstacles: in_packages(dependencies), warnings: Vec::new() };
    let Some(tokio) = dependencies.iter().find(|package| package.name == "tokio") else {
        return Ok(findings);
    };

    let sources = dependencies.iter().filter_map(|package| Some(package.dir.as_ref()?.join("src")));
    for dir in sources.filter(|dir| dir.is_dir()) {
        for entry in walkdir::WalkDir::new(&dir).sort_by_file_name() {
            let entry = entry.with_context(|| format!("failed to list {}", dir.display()))?;
            let path = entry.path();
            if entry.file_type().is_file() && path.extension().is_some_and(|extension| extension == "rs") {
                let source =
                    std::fs::read(path).with_context(|| format!("failed to read {}", path.display()))?;
                let name = path.strip_prefix(project).unwrap_or(path);
                findings.inspect(name, &String::from_utf8_lossy(&source), tokio);
            }
        }
    }
    Ok(findings)
}

/// Returns the packages that may fail to compile because they need a C library.
pub(super) fn c_libraries(dependencies: &[Dependency]) -> Vec<Obstacle> {
    let is_used = |name: &str| dependencies.iter().any(|package| package.name == name);
    let used = NEEDS_C_LIBRARY.into_iter().filter(|(name, _)| is_used(name));
    let reason = "requires C code built for WASI";
    used.map(|(name, alternative)| Obstacle::new(&format!("package {name}"), reason, alternative)).collect()
}

fn in_packages(dependencies: &[Dependency]) -> Vec<Obstacle> {
    let mut obstacles = Vec::new();
    for package in dependencies {
        if package.name == "tokio" && package.has_feature("net") && package.version < TOKIO_WITH_SOCKETS {
            let (major, minor) = TOKIO_WITH_SOCKETS;
            let reason = format!("has no sockets on WASI before version {major}.{minor}");
            obstacles.push(Obstacle::new("package tokio", &reason, "run `cargo update tokio`"));
        }
        for (name, feature, alternative) in NEEDS_THREADS {
            if package.name == name && feature.is_none_or(|feature| package.has_feature(feature)) {
                obstacles.push(Obstacle::new(&format!("package {name}"), "requires threads", alternative));
            }
        }
    }
    obstacles
}

impl Findings {
    fn inspect(&mut self, file: &Path, source: &str, tokio: &Dependency) {
        // By convention, a file's tests come last.
        let lines = source.lines().map(str::trim).take_while(|line| *line != "#[cfg(test)]");
        for (number, line) in (1..).zip(lines) {
            if line.starts_with("//")
                || line.contains("current_thread")
                || line.contains("flavor = \"local\"")
            {
                continue;
            }
            let place = format!("{}:{number}", file.display());

            let matches = |rule: &&Rule| rule.patterns.iter().any(|pattern| line.contains(pattern));
            for rule in RULES.iter().filter(matches).filter(|rule| tokio.has_feature(rule.feature)) {
                let reason = format!("{} (tokio feature `{}`)\n      {line}", rule.reason, rule.feature);
                self.obstacles.push(Obstacle::new(&place, &reason, rule.alternative));
            }
            if line.contains("spawn_blocking(") {
                let reason = "spawn_blocking panics on WASI, which has no threads";
                self.warnings.push(Obstacle::new(&place, reason, "call the function directly"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::dependencies::parse;
    use super::*;

    #[test]
    fn reports_lines_only_if_their_feature_is_enabled() {
        for (features, source, count) in [
            ("rt-multi-thread", "#[tokio::main]", 1),
            ("rt-multi-thread", "#[tokio::main(flavor = \"current_thread\")]", 0),
            ("rt-multi-thread", "let runtime = Runtime::new()?;", 1),
            ("rt", "#[tokio::main]", 0),
            ("fs,signal", "use tokio::fs;\ntokio::signal::ctrl_c().await", 2),
            ("fs", "// tokio::fs\n#[cfg(test)]\nuse tokio::fs;", 0),
        ] {
            let mut findings = Findings::default();
            findings.inspect(Path::new("main.rs"), source, &parse(&format!("{features}|tokio v1.55.1"))[0]);
            assert_eq!(findings.obstacles.len(), count, "{source}");
        }
    }

    #[test]
    fn reports_each_package_once() {
        let tree = "|web v0.1.0 (/web)\nnet|tokio v1.50.0\nnet|tokio v1.50.0 (*)\ncors|tower-http v0.6.0\n|rocket v0.5.1";
        assert_eq!(in_packages(&parse(tree)).len(), 2);
    }
}
