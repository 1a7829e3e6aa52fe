//! Benchmarks that compare Coracle with its peers, and the soak test.
//!
//! Every binary is driven as a black box, on loopback, from a single thread. Each of the `sections` starts
//! `servers`, loads them through the `client`, and saves its `results` in its own JSON file. The `page` is a
//! function of those files, so one section can be measured again without the others.
#![cfg(target_os = "linux")]

mod client;
mod control_plane;
mod format;
mod machine;
mod objects;
mod options;
mod page;
mod process;
mod programs;
mod results;
mod sections;
mod servers;
mod statistics;
mod system;

use anyhow::{Context as _, Result, bail, ensure};
use tokio::signal::unix::{SignalKind, signal};

pub use control_plane::{Components, ControlPlane};
pub use options::Options;
use programs::Programs;
use results::Record;

/// Measures the selected sections, saves their results, and generates the page.
///
/// # Errors
/// If a server or request fails, the soak test finds growth, or the process is interrupted. The results of the
/// sections that finished are saved.
pub fn run(options: &Options) -> Result<()> {
    if options.render {
        return page::write(&options.output());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        // Dropping the measurement kills its processes and removes their directories.
        tokio::select! {
            result = Box::pin(measure(options)) => result,
            _ = interrupt.recv() => bail!("interrupted"),
            _ = terminate.recv() => bail!("terminated"),
        }
    })
}

async fn measure(options: &Options) -> Result<()> {
    let programs = Programs::find(options)?;
    let sizes = options.sizes();
    let output = options.output();
    let commit = servers::commit(&programs.builds[0]).await.context("failed to read the binary's commit")?;
    if commit.is_none() {
        eprintln!("warning: the results name no commit, because the build did not set CORACLE_GIT_COMMIT");
    }
    let mut failures = Vec::new();
    for section in options.sections() {
        let (versions, missing) = programs.versions(section)?;
        for peer in &missing {
            eprintln!("warning: measuring {section} without {peer}");
        }
        let record = Record {
            date: time::OffsetDateTime::now_utc().date().to_string(),
            machine: machine::describe()?,
            commit: commit.clone(),
            versions,
            missing,
            correction: None,
            sizes: serde_json::from_value(serde_json::to_value(&sizes)?)?,
            results: sections::measure(section, &programs, &sizes)
                .await
                .with_context(|| format!("failed to measure {section}"))?,
        };
        record.save(&output, section)?;
        page::write(&output)?;
        println!("\n{}", page::tables(&record.results));
        failures.extend(record.results.failures());
    }
    println!("Wrote {}", output.join(page::PATH).display());
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
