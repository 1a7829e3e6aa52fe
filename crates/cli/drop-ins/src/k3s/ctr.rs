//! `ctr images import` and `ls`, which k3s users load images with, mapped to `coracle image`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
use coracle_cli_support::logs;

use super::{DATA_DIR, rooted};
use crate::flags::IgnoredFlags;
use crate::{Cli, ImageCommand};

/// There is only one image store, and it always selects the WebAssembly platform.
const IGNORED: IgnoredFlags = IgnoredFlags {
    switches: "all-platforms digests local no-unpack",
    with_value: "address platform snapshotter",
};

/// Coracle's drop-in replacement for the image commands of `k3s ctr`.
#[derive(Debug, Parser)]
#[command(name = "ctr")]
struct Ctr {
    /// containerd namespace; only `k8s.io` is supported.
    #[arg(long, short, value_parser = ["k8s.io"])]
    namespace: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Manage images.
    #[command(subcommand, aliases = ["image", "i"])]
    Images(Images),
}

#[derive(Debug, Subcommand)]
enum Images {
    /// Import an image archive; `-` reads from stdin.
    Import { file: PathBuf },
    /// List the images.
    #[command(alias = "list")]
    Ls,
}

pub(crate) fn run(arguments: &[OsString], cli: &dyn Cli) -> Result<()> {
    let (Ctr { command: Command::Images(command), .. }, ignored) = IGNORED.parse(arguments);
    logs::init(0, logs::Format::Text);
    ignored.log();
    let mut spooled = None;
    let command = match command {
        Images::Import { file } if file == Path::new("-") => {
            // Reading an archive requires seeking, so spool stdin to a file.
            let file =
                spooled.insert(tempfile::NamedTempFile::new().context("failed to create a temporary file")?);
            std::io::copy(&mut std::io::stdin(), file)?;
            ImageCommand::Load(file.path().to_owned())
        }
        Images::Import { file } => ImageCommand::Load(file),
        Images::Ls => ImageCommand::List,
    };
    cli.run_image_command(rooted(DATA_DIR), command)
}
