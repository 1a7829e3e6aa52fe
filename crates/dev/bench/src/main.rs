//! `coracle-bench`, which `cargo xtask bench` runs.

#[cfg(target_os = "linux")]
fn main() -> anyhow::Result<()> {
    coracle_bench::run(&clap::Parser::parse())
        .map_err(|error| anyhow::anyhow!(coracle_hint::Message::from_error(&*error).lines()))
}

#[cfg(not(target_os = "linux"))]
fn main() -> anyhow::Result<()> {
    anyhow::bail!("the benchmarks require Linux")
}
