//! Reads a value from a file or stdin, which keeps it out of the shell history and the process list.

use std::io::{IsTerminal as _, Read};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use crate::terminal;

/// Larger input is rejected. The server's limits are lower.
const INPUT_BYTES_MAX: u64 = 64 << 20;

/// Reads `what` from `file`, or else from stdin.
pub(super) fn bytes(what: &str, file: Option<&Path>) -> Result<Vec<u8>> {
    let Some(file) = file else {
        if std::io::stdin().is_terminal() {
            terminal::note(format_args!("Enter {what}, then press Ctrl+D on a new line:"));
        }
        return read(std::io::stdin()).with_context(|| format!("failed to read {what} from stdin"));
    };
    let opened = std::fs::File::open(file).map_err(anyhow::Error::new);
    opened.and_then(read).with_context(|| format!("failed to read {what} from {}", file.display()))
}

/// Like [`bytes`], for UTF-8 text.
pub(super) fn text(what: &str, file: Option<&Path>) -> Result<String> {
    String::from_utf8(bytes(what, file)?).with_context(|| format!("failed to read {what}"))
}

fn read(reader: impl Read) -> Result<Vec<u8>> {
    let (mut reader, mut bytes) = (reader.take(INPUT_BYTES_MAX + 1), Vec::new());
    reader.read_to_end(&mut bytes)?;
    ensure!(reader.limit() > 0, "the input exceeds {} MiB", INPUT_BYTES_MAX >> 20);
    Ok(bytes)
}
