//! `coracle-differential`, which `cargo xtask differential` runs.

#[cfg(target_os = "linux")]
fn main() -> anyhow::Result<()> {
    coracle_differential::run(&clap::Parser::parse())
        .map_err(|error| anyhow::anyhow!(coracle_hint::Message::from_error(&*error).lines()))
}

#[cfg(not(target_os = "linux"))]
fn main() -> anyhow::Result<()> {
    anyhow::bail!("the differential tests require Linux")
}
