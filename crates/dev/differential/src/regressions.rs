//! Cases that once differed, each with what Kubernetes did. They are the lines of `regressions/SUITE.jsonl`.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Options;
use crate::cluster::Cluster;
use crate::difference::Difference;
use crate::suite::{REPRODUCTIONS, Suite};

#[derive(Serialize, Deserialize)]
struct Regression<Case> {
    /// The version of Kubernetes.
    version: String,
    case: Case,
    /// A JSON pointer into the observation.
    path: String,
    expected: Value,
}

/// Appends a regression test, unless the file already has it.
pub fn record<S: Suite>(version: &str, case: &S::Case, difference: &Difference) -> Result<()> {
    let Difference { path, expected, .. } = difference;
    let regression =
        Regression { version: version.to_owned(), case, path: path.clone(), expected: expected.clone() };
    let line = serde_json::to_string(&regression)?;

    let path = file::<S>();
    let append = || {
        let mut file = fs::File::options().create(true).append(true).open(&path)?;
        if fs::read_to_string(&path)?.lines().all(|known| known != line) {
            writeln!(file, "{line}")?;
        }
        std::io::Result::Ok(())
    };
    append().with_context(|| format!("failed to write {}", path.display()))
}

/// Runs the regression tests of a suite on Coracle, and returns how many failed.
pub async fn replay<S: Suite>(options: &Options) -> Result<usize> {
    let path = file::<S>();
    let text = fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
    let mut regressions = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let location = format!("{}.jsonl:{}", S::NAME, index + 1);
        let regression: Regression<S::Case> =
            serde_json::from_str(line).with_context(|| format!("failed to parse {location}"))?;
        if options.selects(&S::label(&regression.case)) {
            regressions.push((location, regression));
        }
    }

    let mut failures = 0;
    for version in regressions.iter().map(|(_, regression)| &regression.version).collect::<BTreeSet<_>>() {
        let coracle = Cluster::coracle(&options.binary, S::COMPONENTS, version).await?;
        S::prepare(&coracle).await.context("failed to prepare Coracle")?;
        let selected = regressions.iter().filter(|(_, regression)| regression.version == *version);
        let checks = selected.map(|(location, regression)| passes::<S>(&coracle, location, regression));
        let results: Vec<bool> = stream::iter(checks).buffered(S::CONCURRENCY).try_collect().await?;
        failures += results.iter().filter(|has_passed| !**has_passed).count();
    }
    println!("{}: {failures} of {} regression tests failed", S::NAME, regressions.len());
    Ok(failures)
}

async fn passes<S: Suite>(
    coracle: &Cluster,
    location: &str,
    regression: &Regression<S::Case>,
) -> Result<bool> {
    let Regression { case, path, expected, .. } = regression;
    let failed = || format!("failed to run {location}");
    let mut observation = S::observe(coracle, case).await.with_context(failed)?;
    for _ in 0..REPRODUCTIONS {
        if S::DEPENDS_ON_TIMING && observation.pointer(path).unwrap_or(&Value::Null) != expected {
            observation = S::observe_patiently(coracle, case).await.with_context(failed)?;
        }
    }
    let actual = observation.pointer(path).unwrap_or(&Value::Null);
    if actual != expected {
        let input = serde_json::to_string(case)?;
        println!(
            "{location} {path}\n    Kubernetes: {expected}\n    Coracle:    {actual}\n    Case:       {input}"
        );
    }
    Ok(actual == expected)
}

fn file<S: Suite>() -> PathBuf {
    PathBuf::from(format!("{}/regressions/{}.jsonl", env!("CARGO_MANIFEST_DIR"), S::NAME))
}
