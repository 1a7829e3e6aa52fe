//! Messages and progress indicators on stderr. Stdout is reserved for results that scripts parse.
//!
//! The hints of an error (see [`coracle_hint`]) are printed after its whole chain of causes.
//! Progress is drawn only if stderr is a terminal.

use std::fmt::Display;
use std::io::{IsTerminal as _, Write as _};
use std::sync::LazyLock;
use std::time::Duration;

use clap::builder::styling::{AnsiColor, Style};
use coracle_hint::Message;
use coracle_images::Progress;
use indicatif::{MultiProgress, ProgressBar, ProgressFinish, ProgressStyle};

use crate::logs;

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
const SPINNER: &str = "{spinner:.cyan} {msg} ({elapsed})";
const TRANSFER: &str = "{spinner:.cyan} {msg} {wide_bar} {bytes}/{total_bytes} ({elapsed})";
/// What rustls reports when the peer's process exits. It has no error type, and often arrives here as text.
const TLS_EOF: &str = "peer closed connection without sending TLS close_notify: \
    https://docs.rs/rustls/latest/rustls/manual/_03_howto/index.html#unexpected-eof";

/// The visible indicators, which are suspended while a message is printed.
static INDICATORS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// Prints an error and its causes, followed by their hints.
pub fn error(error: &anyhow::Error) {
    let (message, hints) = describe(error);
    labeled("error", AnsiColor::Red, message);
    hints.into_iter().for_each(hint);
}

/// Prints a warning, followed by its hints.
pub fn warning(message: impl Into<Message>) {
    let Message { text, hints } = message.into();
    labeled("warning", AnsiColor::Yellow, reword(&text));
    hints.into_iter().for_each(hint);
}

/// Prints a suggested next step.
pub fn hint(text: impl Display) {
    labeled("hint", AnsiColor::Cyan, text);
}

/// Prints an informational line.
pub fn note(text: impl Display) {
    // If stderr is closed, there is nowhere to report that.
    let _ = INDICATORS.suspend(|| writeln!(std::io::stderr(), "{text}"));
}

/// Shows a spinner until the returned value is dropped.
#[must_use]
pub fn spinner(message: String) -> ProgressBar {
    indicator(SPINNER, message)
}

/// Shows a progress bar for `total_bytes` until the returned value is dropped.
#[must_use]
pub fn transfer(message: String, total_bytes: u64) -> ProgressBar {
    let bar = indicator(TRANSFER, message);
    bar.set_length(total_bytes);
    bar
}

/// Awaits an image pull or push while showing its progress.
pub async fn with_progress<T>(message: String, progress: &Progress, transfer: impl Future<Output = T>) -> T {
    let bar = indicator(TRANSFER, message);
    let mut transfer = std::pin::pin!(transfer);
    loop {
        if let Ok(output) = tokio::time::timeout(REDRAW_INTERVAL, &mut transfer).await {
            return output;
        }
        let (done, total) = progress.done_and_total_bytes();
        if total > 0 {
            bar.set_length(total);
            bar.set_position(done);
        }
    }
}

/// Returns the message of an error chain without its hints, and the distinct hints, outermost first.
pub fn describe(error: &anyhow::Error) -> (String, Vec<String>) {
    (reword(&coracle_client::error_chain(&**error)), coracle_hint::hints(&**error))
}

fn reword(message: &str) -> String {
    message.replace(TLS_EOF, "the server closed the connection unexpectedly")
}

fn labeled(label: &str, color: AnsiColor, text: impl Display) {
    let has_colors =
        logs::has_colors(std::io::stderr().is_terminal(), std::env::var_os("NO_COLOR").as_deref());
    let style = if has_colors { color.on_default().bold() } else { Style::new() };
    note(format_args!("{style}{label}:{style:#} {text}"));
}

fn indicator(template: &str, message: String) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the templates are valid constants");
    let bar = ProgressBar::no_length().with_style(style).with_message(message);
    let bar = INDICATORS.add(bar.with_finish(ProgressFinish::AndClear));
    if !bar.is_hidden() {
        bar.tick();
        bar.enable_steady_tick(REDRAW_INTERVAL);
    }
    bar
}

#[cfg(test)]
mod tests {
    use coracle_hint::WithHint as _;

    use super::*;

    #[test]
    fn moves_hints_after_all_causes() {
        let error = anyhow::anyhow!("denied")
            .hint(["retry", "see: docs"])
            .context("failed to open a")
            .context("failed to start")
            .hint("retry");
        let (message, hints) = describe(&error);
        assert_eq!(message, "failed to start: failed to open a: denied");
        assert_eq!(hints, ["retry", "see: docs"]);
    }

    #[test]
    fn explains_a_truncated_tls_connection() {
        let error = std::io::Error::new(std::io::ErrorKind::UnexpectedEof, TLS_EOF);
        let error = anyhow::Error::new(error).context("failed to read logs");
        assert_eq!(describe(&error).0, "failed to read logs: the server closed the connection unexpectedly");
    }

    #[test]
    fn preserves_other_line_breaks() {
        assert_eq!(describe(&anyhow::anyhow!("a\nb")), ("a\nb".to_owned(), Vec::new()));
    }
}
