//! The `coracle` binary.

use std::io::Write as _;
use std::process::ExitCode;

use clap::Parser as _;
use coracle::cli::Cli;
use coracle::commands;
use coracle::process::logs;

fn main() -> ExitCode {
    if let Some(code) = coracle_runtime::compile_if_child() {
        return code;
    }
    coracle_pki::tls::install();
    let outcome = run();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // If stderr is closed, there is nowhere to report the error.
            let _ = writeln!(std::io::stderr(), "error: {}", coracle_client::error_chain(&*error));
            ExitCode::FAILURE
        }
    }
}

fn run() -> anyhow::Result<()> {
    #[cfg(feature = "server")]
    if let Some(outcome) = commands::drop_in::run(&std::env::args_os().collect::<Vec<_>>()) {
        return outcome;
    }
    let cli = Cli::parse();
    logs::init(cli.verbose, cli.log_format);
    commands::run(cli.command)
}
