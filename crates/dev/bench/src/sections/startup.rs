//! Startup time, and memory and CPU use when idle.

use std::time::Instant;

use anyhow::Result;
use tokio::time::sleep;

use super::Round;
use crate::results::{Comparison, Unit};
use crate::servers::{Contender, Server};

pub const SUMMARY: &[&str] = &["Control plane startup time", "Control plane idle memory"];

pub async fn round(round: &Round<'_>, results: &mut Comparison) -> Result<()> {
    for contender in round.order(Contender::all(round.programs, false)) {
        measure_idle(round, contender.start().await?, "Control plane", results).await?;
    }
    for build in round.order(&round.programs.builds) {
        measure_idle(round, Server::coracle_up(build).await?.0, "One-node cluster", results).await?;
    }
    Ok(())
}

async fn measure_idle(round: &Round<'_>, server: Server, name: &str, results: &mut Comparison) -> Result<()> {
    // A monitored server also holds the memory that a scrape allocates.
    server.admin().await?.text("/metrics").await?;
    sleep(round.sizes.ticks(6.0)).await;
    server.system.lap()?;
    let started_at = Instant::now();
    // Long enough for periodic work, such as Lease renewals, to occur several times.
    sleep(round.sizes.ticks(30.0)).await;
    let cores = server.system.lap()? / started_at.elapsed().as_secs_f64();
    let memory = server.system.memory()?;
    let mut add =
        |what: &str, unit, value| results.add(&server.subject, &format!("{name} {what}"), unit, value);
    add("startup time", Unit::Milliseconds, server.ready_ms);
    add("idle memory", Unit::Megabytes, memory.proportional);
    add("idle anonymous memory", Unit::Megabytes, memory.anonymous);
    add("idle CPU", Unit::PercentOfCore, cores * 100.0);
    Ok(())
}
