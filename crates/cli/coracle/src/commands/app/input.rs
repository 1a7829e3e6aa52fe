//! Reads a value from a file or stdin, which keeps it out of the shell history and the process list.

use std::io::{IsTerminal as _, Read};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::terminal;

/// Larger input is rejected. The server's limits are lower.
const INPUT_BYTES_MAX: u64 = 64 << 20;

/// Reads `what` from `file`, or else from stdin.
pub(in crate::commands) fn bytes(what: &str, file: Option<&Path>) -> Result<Vec<u8>> {
    let Some(file) = file else {
        if std::io::stdin().is_terminal() {
            terminal::note(format_args!("Enter {what}, then press Ctrl+D on a new line:"));
        }
        return read(std::io::stdin()).with_context(|| format!("failed to read {what} from stdin"));
    };
    let opened = std::fs::File::open(file).map_err(anyhow::Error::new);
    opened.and_then(read).with_context(|| format!("failed to read {what} from {}", file.display()))
}

/// Like [`bytes`], for text.
pub(super) fn text(what: &str, file: Option<&Path>) -> Result<String> {
    let source = file.unwrap_or(Path::new("stdin")).display();
    coracle_util::text::decode(&bytes(what, file)?)
        .with_context(|| format!("failed to read {what} from {source}"))
}

/// Reads text from stdin, which a terminal does not display.
pub(in crate::commands) fn secret(what: &str) -> Result<String> {
    without_echo(std::io::stdin().as_fd(), || text(what, None))
}

/// If a signal kills the process meanwhile, the shell restores the terminal.
fn without_echo<T>(input: BorrowedFd<'_>, read: impl FnOnce() -> Result<T>) -> Result<T> {
    if !input.is_terminal() {
        return read();
    }
    let original = tcgetattr(input).context("failed to read the terminal settings")?;
    let mut hidden = original.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    hidden.local_modes.insert(LocalModes::ECHONL);
    tcsetattr(input, OptionalActions::Now, &hidden).context("failed to disable terminal echo")?;
    let result = read();
    tcsetattr(input, OptionalActions::Now, &original).context("failed to restore terminal echo")?;
    result
}

fn read(reader: impl Read) -> Result<Vec<u8>> {
    let mut reader = reader.take(INPUT_BYTES_MAX + 1);
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes)?;
    ensure!(reader.limit() > 0, "the input exceeds {} MiB", INPUT_BYTES_MAX >> 20);
    Ok(bytes)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use rustix::pty::{OpenptFlags, openpt};

    use super::*;

    #[test]
    fn echo_is_disabled_only_while_reading() -> Result<()> {
        let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY)?;
        let echoes = || anyhow::Ok(tcgetattr(&terminal)?.local_modes.contains(LocalModes::ECHO));
        assert!(!without_echo(terminal.as_fd(), echoes)?);
        assert!(echoes()?);
        Ok(())
    }
}
