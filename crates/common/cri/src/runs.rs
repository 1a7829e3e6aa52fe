//! `coracle.runs.v1`, the API for the runs in a runner pod, and the limits that both of its sides enforce.

/// The pod annotation and the value that make a pod a runner. Its first container then executes nothing until a run
/// arrives.
pub const ENTRY: (&str, &str) = ("runtime.coracle.dev/entry", "runs");
/// The exec command that attaches to an attempt. Its argument is the sequence number.
pub const ATTACH_COMMAND: &str = "coracle:attach";
/// The directory whose files a run returns.
pub const OUTPUT_DIRECTORY: &str = "/output";
/// How long a runner waits for its first attempt, in seconds. It then exits.
pub const FIRST_LINGER_SECONDS: u32 = 90;
/// How long a finished run may hold files, processes or host calls, in seconds. The next attempt waits for that. After
/// this time, the runner refuses it and exits.
pub const RELEASE_SECONDS: u64 = 10;

/// The most bytes of standard output, and of standard error, that are collected. The rest is reported as truncated.
pub const STREAM_BYTES_MAX: u64 = 32 << 20;
/// The most bytes of all input files, and of all output files. A request with more is rejected, and output files that do
/// not fit are reported as missing.
pub const FILES_BYTES_MAX: u64 = 256 << 20;
/// The same for their number. It bounds the size of a Run, which lists them.
pub const FILES_MAX: usize = 1000;
/// The same for the length of a file's path, in bytes.
pub const PATH_BYTES_MAX: usize = 255;
/// The most bytes of data in one message, except for the header.
pub const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Messages, clients and servers of `coracle.runs.v1`.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::unwrap_used)]
pub mod v1 {
    tonic::include_proto!("coracle.runs.v1");
}

/// Whether a run can have a file with this path. No such path leaves the directory that it is joined to.
#[must_use]
pub fn is_valid_path(path: &str) -> bool {
    path.len() <= PATH_BYTES_MAX
        && !path.contains(|character: char| character.is_control() || character == '\\')
        && path.split('/').all(|name| !matches!(name, "" | "." | ".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Runs
    #[test]
    fn paths_stay_below_their_directory() {
        for path in ["a", "a b/é.csv", ".env", "a..b"] {
            assert!(is_valid_path(path), "{path}");
        }
        for path in ["", "/a", "a/", "a//b", "./a", "a/../b", "..", "a\\b", "a\nb", "a\0", &"a".repeat(256)] {
            assert!(!is_valid_path(path), "{path:?}");
        }
    }
}
