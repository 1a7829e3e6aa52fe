//! Runs the generated cases of a suite on both clusters, and reports one small case for each class of difference.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context as _, Result, anyhow};
use coracle_hint::Message;
use futures::future::try_join;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use proptest::strategy::{BoxedStrategy, Strategy as _, ValueTree};
use proptest::test_runner::{Config, RngSeed, TestRunner};
use regex::RegexSet;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::difference::{Difference, Rejections, compare};
use crate::severity::Severity;
use crate::suite::{REPRODUCTIONS, Suite};
use crate::{Options, accepted, regressions};

type Tree<S> = Box<dyn ValueTree<Value = <S as Suite>::Case>>;

struct Search<'a> {
    options: &'a Options,
    kubernetes: Cluster,
    coracle: Cluster,
    accepted: RegexSet,
}

/// What the seeds have found so far.
#[derive(Default)]
struct Findings {
    cases: usize,
    /// Whether it fails the run, and its class, for each reported difference. One that is tolerated must not hide one
    /// that fails.
    classes: BTreeSet<(bool, String)>,
    rejections: Rejections,
}

/// A difference that is not accepted.
#[derive(PartialEq)]
struct Finding {
    difference: Difference,
    severity: Severity,
}

/// Returns the number of classes of differences that fail the run.
pub async fn run<S: Suite>(options: &Options) -> Result<usize> {
    let kubernetes = Cluster::kubernetes(S::COMPONENTS).await?;
    let prepare_kubernetes = async {
        S::prepare(&kubernetes).await.context("failed to prepare Kubernetes")?;
        S::cases(&kubernetes).await
    };
    let start_coracle = async {
        let coracle = Cluster::coracle(&options.binary, S::COMPONENTS, &kubernetes.version).await?;
        S::prepare(&coracle).await.context("failed to prepare Coracle")?;
        anyhow::Ok(coracle)
    };
    let (strategy, coracle) = try_join(prepare_kubernetes, start_coracle).await?;
    let search = Search { options, kubernetes, coracle, accepted: accepted::patterns()? };

    let started_at = Instant::now();
    let duration = options.duration_per_suite();
    let first_seed = options.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let mut seed = first_seed;
    let mut findings = Findings::default();
    loop {
        search.run_seed::<S>(&strategy, seed, &mut findings).await?;
        if started_at.elapsed() >= duration {
            break;
        }
        seed += 1;
    }

    let Findings { cases, classes, rejections } = findings;
    let failures = classes.iter().filter(|(fails, _)| *fails).count();
    println!(
        "{}: {failures} failing and {} tolerated differences in {cases} cases, with seeds {first_seed} to {seed}, in {} s. Of {} errors, {} are identical, and {} apart from the objects that they quote.",
        S::NAME,
        classes.len() - failures,
        started_at.elapsed().as_secs(),
        rejections.total,
        rejections.with_same_message,
        rejections.with_same_wording,
    );
    Ok(failures)
}

impl Search<'_> {
    async fn run_seed<S: Suite>(
        &self,
        strategy: &BoxedStrategy<S::Case>,
        seed: u64,
        findings: &mut Findings,
    ) -> Result<()> {
        let mut runner = TestRunner::new(Config { rng_seed: RngSeed::Fixed(seed), ..Config::default() });
        let mut trees = Vec::new();
        for _ in 0..S::CASES_PER_SEED {
            let tree = strategy
                .new_tree(&mut runner)
                .map_err(|error| anyhow!("failed to generate a case: {error}"))?;
            if self.options.selects(&S::label(&tree.current())) {
                trees.push(tree);
            }
        }

        let runs = trees.iter().map(async |tree| {
            let mut rejections = Rejections::default();
            let found = self.find::<S>(&tree.current(), &mut rejections).await?;
            anyhow::Ok((found, rejections))
        });
        let results: Vec<_> = stream::iter(runs).buffered(S::CONCURRENCY).try_collect().await?;

        for (tree, (found, rejections)) in trees.into_iter().zip(results) {
            findings.cases += 1;
            findings.rejections.total += rejections.total;
            findings.rejections.with_same_message += rejections.with_same_message;
            findings.rejections.with_same_wording += rejections.with_same_wording;

            // A case is shrunk for only one difference.
            let worst = found.into_iter().min_by_key(|finding| Reverse(finding.severity));
            if let Some(finding) = worst
                && !findings.classes.contains(&finding.class(seed))
            {
                let (case, finding) = self.shrink::<S>(tree, finding).await?;
                if findings.classes.insert(finding.class(seed)) {
                    self.report::<S>(seed, &case, &finding)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the differences that are to be reported.
    async fn find<S: Suite>(&self, case: &S::Case, rejections: &mut Rejections) -> Result<Vec<Finding>> {
        let mut differences = self.run_case::<S>(case, S::observe, rejections).await?;
        if !S::DEPENDS_ON_TIMING {
            return Ok(differences);
        }
        for round in 0..REPRODUCTIONS {
            if differences.is_empty() {
                break;
            }
            let mut again =
                self.run_case::<S>(case, S::observe_patiently, &mut Rejections::default()).await?;
            // The first run may have been too hasty to compare with.
            again.retain(|difference| round == 0 || differences.contains(difference));
            differences = again;
        }
        Ok(differences)
    }

    /// Runs a case once on both clusters.
    async fn run_case<S: Suite>(
        &self,
        case: &S::Case,
        observe: impl AsyncFn(&Cluster, &S::Case) -> Result<Value>,
        rejections: &mut Rejections,
    ) -> Result<Vec<Finding>> {
        let kubernetes = async { observe(&self.kubernetes, case).await.context("Kubernetes failed") };
        let coracle = async { observe(&self.coracle, case).await.context("Coracle failed") };
        let input = serde_json::to_string(case)?;
        let (kubernetes, mut coracle) =
            try_join(kubernetes, coracle).await.with_context(|| format!("failed to run {input}"))?;

        S::ignore_chance(&kubernetes, &mut coracle);
        let mut differences = compare(&kubernetes, &coracle, rejections);
        differences.retain(|difference| {
            let report = format!("{} {} {difference} Case: {input}", S::NAME, S::label(case));
            let report = report.split_whitespace().collect::<Vec<_>>().join(" ");
            (self.options.messages || !difference.is_wording()) && !self.accepted.is_match(&report)
        });

        let classify = |difference: Difference| Finding {
            severity: Severity::of::<S>(&difference, &kubernetes),
            difference,
        };
        Ok(differences.into_iter().map(classify).collect())
    }

    /// Returns the smallest case that still has a difference of the same severity.
    async fn shrink<S: Suite>(&self, mut tree: Tree<S>, finding: Finding) -> Result<(S::Case, Finding)> {
        let severity = finding.severity;
        let mut smallest = (tree.current(), finding);
        let mut has_candidate = tree.simplify();
        for _ in 0..S::SHRINK_STEPS_MAX {
            if !has_candidate {
                break;
            }
            let case = tree.current();
            let found = self.find::<S>(&case, &mut Rejections::default()).await?;
            if let Some(finding) = found.into_iter().find(|finding| finding.severity == severity) {
                smallest = (case, finding);
                has_candidate = tree.simplify();
            } else {
                has_candidate = tree.complicate();
            }
        }
        Ok(smallest)
    }

    fn report<S: Suite>(&self, seed: u64, case: &S::Case, finding: &Finding) -> Result<()> {
        let Finding { difference, severity } = finding;
        let suite = S::NAME;
        let label = S::label(case);
        let input = serde_json::to_string(case)?;
        let verdict = match severity {
            Severity::Blocking => "blocks a release",
            _ if severity.fails(seed) => "fails, because the seed is recorded",
            _ => "tolerated, because the seed is new",
        };
        let mut report = Message::new(format!(
            "{suite} {label} {difference}\n    Case:       {input}\n    Seed:       {seed}\n    Verdict:    {verdict}"
        ));

        if self.options.record {
            regressions::record::<S>(&self.kubernetes.version, case, difference)?;
        } else {
            let messages = if difference.is_wording() { " --messages" } else { "" };
            report = report.hint(format!(
                "to save it as a regression test, run `cargo xtask differential {suite} --seed {seed}{messages} --record`"
            ));
        }
        println!("{}", report.lines());
        Ok(())
    }
}

impl Finding {
    fn class(&self, seed: u64) -> (bool, String) {
        (self.severity.fails(seed), self.difference.class())
    }
}
