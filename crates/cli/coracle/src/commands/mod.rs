//! Implementations of the subcommands.

#[cfg(feature = "server")]
mod app;
#[cfg(feature = "server")]
mod backup;
#[cfg(feature = "server")]
mod build;
#[cfg(feature = "server")]
mod build_runtime;
#[cfg(feature = "server")]
mod cluster;
#[cfg(feature = "server")]
mod config;
#[cfg(feature = "server")]
mod connection;
#[cfg(feature = "server")]
mod control_plane;
#[cfg(feature = "server")]
mod controls;
#[cfg(feature = "server")]
mod debug;
#[cfg(feature = "server")]
mod deploy;
mod device;
mod doctor;
#[cfg(feature = "server")]
mod domain;
#[cfg(feature = "server")]
pub mod drop_in;
#[cfg(feature = "server")]
mod encryption;
mod failover;
mod image;
mod install;
#[cfg(feature = "server")]
mod join_token;
#[cfg(feature = "server")]
mod kubelet;
#[cfg(feature = "server")]
mod login;
#[cfg(feature = "server")]
mod membership;
#[cfg(feature = "server")]
mod metrics;
mod migration;
#[cfg(feature = "server")]
mod new;
mod nodes;
mod output;
mod overwrite;
mod pki;
#[cfg(feature = "server")]
mod profile;
#[cfg(feature = "server")]
mod project_file;
#[cfg(feature = "server")]
mod remote_access;
#[cfg(feature = "server")]
mod remote_command;
#[cfg(feature = "server")]
mod rollout;
#[cfg(feature = "server")]
mod rotate_ca;
#[cfg(feature = "server")]
mod run;
#[cfg(feature = "server")]
mod runtime;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
mod standalone;
#[cfg(feature = "server")]
mod store;
mod target;
#[cfg(feature = "server")]
mod token;
mod token_kind;
#[cfg(feature = "server")]
mod ui;
#[cfg(feature = "server")]
mod up;
mod upgrade;
#[cfg(feature = "server")]
mod volume;

use std::future::Future;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::ArgMatches;
#[cfg(feature = "server")]
use clap::CommandFactory as _;
use coracle_cli_support::DEBUG_BUILD_NOTE;
use coracle_cli_support::lifecycle::{self, shutdown_signal};
#[cfg(feature = "server")]
use coracle_cli_support::listener;
use coracle_upgrade::{BuildVariant, Launch, Program};
use futures::future::LocalBoxFuture;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::target::Target;
use crate::cli::{self, AdminCommand, AgentAction, AgentCommand, ClusterArgs, Command};
use crate::process::heap;

/// Which components this binary includes.
const BUILD_VARIANT: BuildVariant =
    if cfg!(feature = "server") { BuildVariant::Full } else { BuildVariant::AgentOnly };
/// Stack size of control plane threads, which recurse through deeply nested objects and expressions.
const STACK_BYTES: usize = 8 * 1024 * 1024;
/// How long an exiting command waits for its threads. A stuck blocking call must not keep it alive.
const JOIN_TIMEOUT: Duration = Duration::from_millis(250);

/// Runs a command to completion.
///
/// # Errors
/// A user-facing error; the process then exits with status 1.
pub fn run(command: Command, matches: &ArgMatches) -> Result<()> {
    #[cfg(feature = "server")]
    coracle_build::report::Reporter { note: crate::terminal::note, warning: crate::terminal::warning }
        .install();
    let matches = cli::innermost(matches);
    match command {
        #[cfg(feature = "server")]
        Command::Up(cli::UpCommand { action: Some(cli::UpAction::Install(arguments)), .. }) => {
            block_on(install::server::run(&arguments, matches))
        }
        #[cfg(feature = "server")]
        Command::Up(cli::UpCommand { up: arguments, .. }) => {
            arguments.runtime.apply(arguments.ephemeral);
            if arguments.ephemeral {
                note_debug_build();
                return block_on(up::run(arguments, None));
            }
            run_upgradable(&arguments.dir.data_dir.clone(), |launch| up::run(arguments, Some(launch)))
        }
        #[cfg(feature = "server")]
        Command::Login(arguments) => block_on(login::run(arguments)),
        #[cfg(feature = "server")]
        Command::Cluster(command) => cluster::run(command, &drop_in::Commands),
        #[cfg(feature = "server")]
        Command::App { arguments, command } => block_on(app::run(arguments, command)),
        #[cfg(feature = "server")]
        Command::New(arguments) => new::run(&arguments),
        #[cfg(feature = "server")]
        Command::Build(mut arguments) => {
            arguments.go.detect_flags(matches);
            arguments.image.check(matches)?;
            block_on(build::run(arguments, &cli::ignored_build_flags(matches)))
        }
        #[cfg(feature = "server")]
        Command::Deploy(arguments) => block_on(deploy::run(arguments)),
        #[cfg(feature = "server")]
        Command::Run(arguments) => block_on(run::run(arguments)),
        #[cfg(feature = "server")]
        Command::Ui(arguments) => block_on(ui::run(arguments)),
        #[cfg(feature = "server")]
        Command::Server(command) => run_server(command),
        Command::Agent(command) => run_agent(command, matches),
        Command::Admin(command) => run_admin(command),
        Command::Upgrade(arguments) => block_on(upgrade::run(arguments)),
        Command::Image(mut arguments) => {
            // Each node enforces its own limit when it pulls an image.
            coracle_images::set_module_bytes_max(usize::MAX);
            infer_data_dir(&mut arguments.cluster, matches)?;
            block_on(image::run(arguments))
        }
        #[cfg(feature = "server")]
        Command::Backup(arguments) => block_on(backup::run(arguments)),
        #[cfg(feature = "server")]
        Command::JoinToken(arguments) => block_on(join_token::run(arguments)),
        Command::Doctor(mut arguments) => {
            infer_data_dir(&mut arguments.cluster, matches)?;
            device::infer_data_dir(&mut arguments.cluster.dir, matches);
            block_on(doctor::run(arguments))
        }
        Command::Device(mut arguments) => {
            device::infer_data_dir(&mut arguments.dir, matches);
            block_on(device::run(arguments))
        }
        #[cfg(feature = "server")]
        Command::Debug(command) => block_on(debug::run(command)),
        Command::Version { json: true } => {
            println!("{}", serde_json::to_string(&Program::default())?);
            Ok(())
        }
        Command::Version { json: false } => {
            println!("coracle {} (Kubernetes {})", env!("CARGO_PKG_VERSION"), coracle_api::VERSION);
            Ok(())
        }
    }
}

#[cfg(feature = "server")]
fn run_server(command: cli::ServerCommand) -> Result<()> {
    use cli::ServerComponent;

    let (arguments, has_controllers) = match command.component {
        None => (command.server, true),
        Some(ServerComponent::Apiserver(arguments)) => (*arguments, false),
        Some(ServerComponent::ControllerManager(arguments)) => {
            return block_on(control_plane::run_controller_manager(*arguments));
        }
        Some(ServerComponent::Scheduler(arguments)) => {
            return block_on(control_plane::run_scheduler(arguments));
        }
        Some(ServerComponent::Store(arguments)) => return block_on(store::serve(arguments)),
    };
    run_upgradable(&arguments.dir.data_dir.clone(), |launch| server::run(arguments, has_controllers, launch))
}

fn run_agent(command: AgentCommand, matches: &ArgMatches) -> Result<()> {
    match command.action {
        None => {
            let arguments = command.agent;
            arguments.runtime.apply(false);
            run_upgradable(&arguments.dir.data_dir.clone(), |launch| nodes::run_agent(arguments, launch))
        }
        Some(AgentAction::Install(arguments)) => install::agent::run(&arguments, matches),
        #[cfg(feature = "server")]
        Some(AgentAction::Kubelet(arguments)) => block_on(kubelet::run(*arguments)),
        #[cfg(feature = "server")]
        Some(AgentAction::Runtime(arguments)) => {
            arguments.runtime.apply(false);
            block_on(runtime::run(*arguments))
        }
        #[cfg(feature = "server")]
        Some(AgentAction::Proxy(arguments)) => block_on(standalone::run_proxy(*arguments)),
        #[cfg(feature = "server")]
        Some(AgentAction::Gateway(arguments)) => block_on(standalone::run_gateway(*arguments)),
    }
}

fn run_admin(command: AdminCommand) -> Result<()> {
    match command {
        #[cfg(feature = "server")]
        AdminCommand::Token(arguments) => block_on(token::run(arguments)),
        #[cfg(feature = "server")]
        AdminCommand::Kubeconfig(arguments) => kubelet::print_kubeconfig(&arguments),
        AdminCommand::Pki(arguments) => block_on(pki::run(arguments)),
        #[cfg(feature = "server")]
        AdminCommand::Encryption(command) => block_on(encryption::run(command)),
        #[cfg(feature = "server")]
        AdminCommand::Store(arguments) => block_on(store::run(arguments)),
        #[cfg(feature = "server")]
        AdminCommand::Rollout(cli::RolloutCommand::Status(arguments)) => block_on(rollout::status(arguments)),
        #[cfg(feature = "server")]
        AdminCommand::Completion { shell } => {
            // The generator panics if a write fails.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut cli::Cli::command(), "coracle", &mut script);
            output::write(&script)
        }
        #[cfg(feature = "server")]
        AdminCommand::Man { dir } => std::fs::create_dir_all(&dir)
            .and_then(|()| clap_mangen::generate_to(cli::Cli::command(), &dir))
            .with_context(|| format!("failed to write man pages to {}", dir.display())),
    }
}

/// Unless the user set the data directory, selects that of the target cluster, if it runs on this machine.
fn infer_data_dir(arguments: &mut ClusterArgs, matches: &ArgMatches) -> Result<()> {
    let target = match Target::resolve(arguments) {
        Ok(target) => target,
        Err(error) if arguments.kubeconfig.context.is_some() => return Err(error),
        // The command may not need a cluster. If it does, it reports the error.
        Err(_) => return Ok(()),
    };
    if cli::is_explicit(matches, "data_dir") {
        return Ok(());
    }
    if let Some(dir) = target.enclosing_data_dir() {
        arguments.dir.data_dir = dir;
        return Ok(());
    }
    #[cfg(feature = "server")]
    match cluster::data_dirs() {
        Ok(dirs) => {
            if let Some(dir) = dirs.into_iter().find(|dir| target.uses_data_dir(dir)) {
                arguments.dir.data_dir = dir;
            }
        }
        Err(error) => crate::terminal::warning(crate::terminal::describe(&error).0),
    }
    Ok(())
}

/// Like [`block_on`], for commands that `coracle upgrade` can replace. May exec another binary before or
/// after `task`.
fn run_upgradable<F: Future<Output = Result<()>>>(
    data_dir: &Path,
    task: impl FnOnce(Launch) -> F,
) -> Result<()> {
    let launch = coracle_upgrade::launch(data_dir, BUILD_VARIANT)?;
    // Only now is it known that this binary is the one that runs.
    note_debug_build();
    block_on(task(launch.clone()))?;
    launch.restart_if_requested()
}

fn note_debug_build() {
    if cfg!(debug_assertions) {
        crate::terminal::note(DEBUG_BUILD_NOTE);
    }
}

/// Runs `task` on the control plane's runtime; guests have their own threads.
fn block_on(task: impl Future<Output = Result<()>>) -> Result<()> {
    block_on_boxed(Box::pin(task))
}

/// Not generic, so that Tokio's schedulers are compiled once for all commands.
fn block_on_boxed(task: LocalBoxFuture<'_, Result<()>>) -> Result<()> {
    raise_file_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_name("control")
        .thread_stack_size(STACK_BYTES)
        .on_thread_park(heap::purge_if_requested)
        .enable_all()
        .build()
        .context("failed to start the async runtime")?;
    runtime.spawn(heap::purge_periodically());
    let outcome = runtime.block_on(task);
    // Not `shutdown_background`, which detaches threads as they exit: `pthread_detach` may then read a stack
    // that is already unmapped (glibc bug 19951).
    runtime.shutdown_timeout(JOIN_TIMEOUT);
    outcome
}

/// Raises the soft open-file limit, usually 1,024, to the hard limit. Each connection needs a descriptor.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    // A failure only reduces the number of concurrent clients.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(file_limit(limit)), ..limit });
}

/// The soft open-file limit to request. It is always finite, because descriptor budgets are derived from it.
fn file_limit(limit: Rlimit) -> u64 {
    /// The most that macOS is certain to grant, although it reports no hard limit. See its setrlimit(2).
    const OPEN_MAX: u64 = 10_240;

    limit.maximum.unwrap_or_else(|| limit.current.unwrap_or(0).max(OPEN_MAX))
}

#[cfg(test)]
mod tests {
    use super::{Rlimit, file_limit};

    #[test]
    fn file_limit_is_finite_without_a_hard_limit() {
        for (current, maximum, expected) in [
            (Some(1024), Some(4096), 4096),
            (Some(256), None, 10_240),
            (Some(50_000), None, 50_000),
            (None, None, 10_240),
        ] {
            assert_eq!(file_limit(Rlimit { current, maximum }), expected);
        }
    }
}
