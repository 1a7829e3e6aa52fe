//! Runs a container's main command, with the input and the time limit that its pod's annotations specify.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use coracle_pod_network::BoundSocket;

use super::{Invocation, Workload};
use crate::blocking::spawn_blocking;
use crate::exit::{Exit, TERMINATED};
use crate::program::Program;
use crate::spec::{Input, Prelude};
use crate::stdio::{Pipe, Stdin, Stdio};

/// Maximum size of a file that is used as standard input, which is that of a Secret. With a larger one, the command fails
/// to start.
const INPUT_BYTES_MAX: u64 = 1 << 20;
/// How long a session waits for its client. After that, the command fails to start.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);

impl Workload {
    pub(super) async fn run_main_command(
        self: &Arc<Self>,
        program: &Program,
        sockets: Vec<BoundSocket>,
    ) -> Exit {
        // Signals are polled first, so that a killed guest does not get another time slice.
        tokio::select! {
            biased;
            exit = self.wait_for_fatal_signal() => exit,
            exit = Box::pin(self.run_within_limits(program, sockets)) => exit,
        }
    }

    /// Waits until the client of a session has received all output, so that the pod is not removed before that.
    pub(super) async fn deliver_output(&self) {
        if let Some(session) = self.console.session()
            && session.attached.is_cancelled()
        {
            self.signals().kill.run_until_cancelled(session.detached.cancelled()).await;
        }
    }

    async fn run_within_limits(self: &Arc<Self>, program: &Program, sockets: Vec<BoundSocket>) -> Exit {
        let mut stdio = self.stdio();
        if let Input::File(path) = &self.spec.command.input {
            match self.read_input(path).await {
                Ok(input) => stdio.stdin = Stdin::Pipe(input),
                Err(error) => return Exit::not_started(format!("failed to read {path} as stdin: {error}")),
            }
        }
        if let Some(session) = self.console.session()
            && tokio::time::timeout(ATTACH_TIMEOUT, session.attached.cancelled()).await.is_err()
        {
            return Exit::not_started("timed out waiting for the client to attach".to_owned());
        }

        let commands = async {
            if let Err(exit) = self.run_preludes(program, &stdio).await {
                return exit;
            }
            self.run_command(&self.main_invocation(program, &stdio), sockets).await
        };
        tokio::select! {
            biased;
            exit = self.wait_for_time_limit() => exit,
            exit = self.wait_for_hangup() => exit,
            exit = commands => exit,
        }
    }

    /// Runs the programs that precede the last one of a start command. Fails if that one must not run.
    pub(super) async fn run_preludes(self: &Arc<Self>, program: &Program, stdio: &Stdio) -> Result<(), Exit> {
        let mut failure = None;
        for Prelude { args, env, working_dir, is_required } in &self.spec.preludes {
            if failure.is_none() {
                let working_dir = working_dir.as_deref();
                let call =
                    Invocation { args, variables: env, working_dir, ..self.main_invocation(program, stdio) };
                let exit = Box::pin(self.run_command(&call, Vec::new())).await;

                // The next program has its own handler, or none.
                self.signals().unregister_termination_handler();
                if self.signals().terminate.is_cancelled() {
                    return Err(Exit::signalled(TERMINATED));
                }
                if exit.code != 0 {
                    failure = Some(exit);
                }
            }
            if !is_required
                && let Some(exit) = failure.take()
                && !exit.message.is_empty()
            {
                stdio.log_error(&exit.message);
            }
        }
        failure.map_or(Ok(()), Err)
    }

    async fn read_input(&self, path: &str) -> std::io::Result<Pipe> {
        let files = self.files.clone();
        let path = path.to_owned();
        let bytes = spawn_blocking(move || files.read(&path, INPUT_BYTES_MAX)).await?;

        let input = Pipe::default();
        input.push(bytes.into());
        input.close_write();
        Ok(input)
    }

    async fn wait_for_time_limit(&self) -> Exit {
        let Some(limit) = self.spec.command.time_limit else { return pending().await };
        tokio::time::sleep(limit).await;
        Exit::timed_out(limit)
    }

    async fn wait_for_hangup(&self) -> Exit {
        let Some(session) = self.console.session() else { return pending().await };
        session.detached.cancelled().await;
        Exit::hung_up()
    }
}
