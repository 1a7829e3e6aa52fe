//! The cost of many distinct applications that are deployed through the REST API and scale to zero.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use http::Method;
use tokio::time::sleep;

use super::Round;
use crate::client::{Api, Http};
use crate::machine::disk_use_mb;
use crate::options::Sizes;
use crate::programs::Build;
use crate::results::{Comparison, Unit};
use crate::servers::{DATA_DIR, HELLO_MODULE, Server, create_namespace};
use crate::statistics::{elapsed_ms, median};
use crate::system::RELAXED;

/// Text in [`HELLO_MODULE`] that each application replaces with its number, so that no two share compiled code.
const GREETING: &[u8] = b"Hello from";

pub async fn round(round: &Round<'_>, results: &mut Comparison) -> Result<()> {
    for build in round.order(&round.programs.builds) {
        measure(build, round.sizes, results).await?;
    }
    Ok(())
}

async fn measure(build: &Build, sizes: &Sizes, results: &mut Comparison) -> Result<()> {
    let (server, gateway) = Server::coracle_up(build).await?;
    let system = &server.system;
    let data_dir = system.dir().join(DATA_DIR);
    let api = server.user().await?;
    create_namespace(&api, "bench").await?;
    let mut add = |name, unit, value| results.add(&build.subject, name, unit, value);

    // An extra application pays the one-time costs, such as loading the binary's pages.
    deploy(&api, sizes.applications).await?;
    wait_until_idle(&server, &api, sizes).await?;
    let memory_before = system.memory()?;
    let disk_before = disk_use_mb(&data_dir)?;

    system.lap()?;
    let mut deploy_times = Vec::new();
    for index in 0..sizes.applications {
        let started_at = Instant::now();
        deploy(&api, index).await?;
        deploy_times.push(elapsed_ms(started_at));
    }
    wait_until_idle(&server, &api, sizes).await?;
    let count = sizes.applications as f64;
    let last_tenth = &deploy_times[sizes.applications * 9 / 10..];
    add("Deploy time", Unit::Milliseconds, median(&deploy_times));
    add("Deploy time, last tenth", Unit::Milliseconds, median(last_tenth));
    add("Deploy CPU", Unit::Milliseconds, system.lap()? * 1e3 / count);

    let started_at = Instant::now();
    sleep(sizes.ticks(30.0)).await;
    let cores = system.lap()? / started_at.elapsed().as_secs_f64();
    let memory = system.memory()?;
    // The kernel may reclaim idle pages of the binary during a round, which would hide an increase in the PSS.
    let anonymous_mb = memory.anonymous - memory_before.anonymous;
    add("Anonymous memory per application", Unit::Kilobytes, anonymous_mb * 1e3 / count);
    add("Disk use per application", Unit::Kilobytes, (disk_use_mb(&data_dir)? - disk_before) * 1e3 / count);
    add("Idle memory with all applications", Unit::Megabytes, memory.proportional);
    add("Idle CPU with all applications", Unit::PercentOfCore, cores * 100.0);

    let mut latencies = Vec::new();
    for nth in 0..sizes.cold_starts {
        sleep(sizes.ticks(0.05)).await;
        let started_at = Instant::now();
        Http::get_once(gateway, &host(nth * sizes.applications / sizes.cold_starts)).await?;
        latencies.push(elapsed_ms(started_at));
    }
    add("Cold start latency with all applications", Unit::Milliseconds, median(&latencies));
    Ok(())
}

/// Uploads an application with a unique module, and waits until its release is serving.
async fn deploy(api: &Api, index: usize) -> Result<()> {
    let offset =
        memchr::memmem::find(HELLO_MODULE, GREETING).context("failed to find the module's greeting")?;
    let number = format!("{index:0width$}", width = GREETING.len());
    let mut module = HELLO_MODULE.to_vec();
    module[offset..offset + GREETING.len()].copy_from_slice(number.as_bytes());

    let host = host(index);
    let path = format!("/coracle/v1/namespaces/bench/apps/app-{index}?wait=true&scaleToZero=1s&host={host}");
    let response = api.exchange(Method::PUT, &path, "application/octet-stream", module).await?;
    let status = response.status();
    let body = String::from_utf8_lossy(response.body());
    ensure!(status.is_success(), "failed to deploy {host}: {status}: {body}");
    Ok(())
}

fn host(index: usize) -> String {
    format!("app-{index}.localhost")
}

/// Waits until every application has scaled to zero, the store has flushed, and the worker process has exited.
async fn wait_until_idle(server: &Server, api: &Api, sizes: &Sizes) -> Result<()> {
    let has_no_pods = async || {
        let pods = api.count("/api/v1/namespaces/bench/pods").await?;
        ensure!(pods == 0, "{pods} pods remain");
        Ok(())
    };
    server.system.wait_for("scale to zero", RELAXED, has_no_pods).await?;
    // The flush and the exit each happen within about five seconds.
    sleep(sizes.ticks(10.0)).await;
    Ok(())
}
