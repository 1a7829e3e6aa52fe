//! Extracts the messages of failed tests from Cargo's output, for CI systems that show only the end of a log.

/// How much of each end of a message and of a line is reported. Causes often follow a long log or object.
const END_LINES: usize = 6;
const END_CHARS: usize = 500;

/// Returns the name and the message of each failed test.
pub fn report(output: &str) -> String {
    let sections = output.split("\n---- ").skip(1).filter_map(|section| section.split_once(" stdout ----\n"));
    let failures: Vec<_> =
        sections.map(|(name, printed)| format!("\nFAILED {name}\n    {}\n", message(printed))).collect();
    failures.concat()
}

/// The first panic or returned error in a test's output, without its backtrace.
fn message(printed: &str) -> String {
    let lines: Vec<&str> = printed.lines().take_while(|line| *line != "failures:").collect();
    let start = lines.iter().position(|line| {
        line.starts_with("Error: ") || (line.starts_with("thread '") && line.contains(" panicked at "))
    });
    let lines: Vec<String> = lines[start.unwrap_or(0)..]
        .iter()
        .take_while(|line| !line.eq_ignore_ascii_case("stack backtrace:"))
        .filter(|line| !line.is_empty())
        .map(|line| shorten(line.chars().collect(), END_CHARS, '…').into_iter().collect())
        .collect();
    shorten(lines, END_LINES, "…".to_owned()).join("\n    ")
}

/// Replaces all but `count` items at each end with `gap`.
fn shorten<T>(mut items: Vec<T>, count: usize, gap: T) -> Vec<T> {
    if items.len() > 2 * count {
        items.drain(count..items.len() - count);
        items.insert(count, gap);
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_panics_and_errors_without_logs_or_backtraces() {
        let output = "failures:\n\n---- a stdout ----\nlog\nError: x\n\nCaused by:\ny\n\nStack backtrace:\n0: f\n\n\
                      ---- b stdout ----\nlog\nthread 'b' (7) panicked at b.rs:\nz\n\nfailures:\n    a\n    b\n";
        assert_eq!(
            report(output),
            "\nFAILED a\n    Error: x\n    Caused by:\n    y\n\nFAILED b\n    thread 'b' (7) panicked at b.rs:\n    z\n"
        );
        assert_eq!(report("test a ... ok\n"), "");
        assert_eq!(shorten(vec![1, 2, 3, 4], 1, 0), [1, 0, 4]);
    }
}
