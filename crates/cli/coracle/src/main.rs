//! The `coracle` binary.

use std::process::ExitCode;

use coracle::process::{heap, logs};
use coracle::{cli, commands, terminal};

fn main() -> ExitCode {
    if let Some(code) = coracle_cri_server::run_if_child(heap::purge) {
        return code;
    }
    #[cfg(feature = "server")]
    if let Some(code) = coracle_host_commands::supervise_if_child() {
        return code;
    }
    coracle_pki::tls::install();
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            terminal::error(&error);
            ExitCode::FAILURE
        }
    }
}

fn run() -> anyhow::Result<()> {
    #[cfg(feature = "server")]
    if let Some(outcome) = commands::drop_in::run(&std::env::args_os().collect::<Vec<_>>()) {
        return outcome;
    }
    let (cli, matches) = cli::parse();
    logs::init(cli.verbose, cli.log_format);
    commands::run(cli.command, &matches)
}
