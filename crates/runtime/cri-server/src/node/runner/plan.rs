//! The decisions of a runner: which attempts it executes, and what it reports about their ends.

use coracle_cri::runs::v1::{self, Header, Reason, Streams};
use coracle_cri::runs::{FILES_BYTES_MAX, FILES_MAX, is_valid_path};
use coracle_images::{CLUSTER_REGISTRY, Reference};
use coracle_wasi::exit::Exit;

/// Accepts each sequence number at most once, and never after a call has mentioned it or a higher one.
#[derive(Debug, Default)]
pub(super) struct Sequencer {
    /// The highest number in any call.
    highest: u64,
    /// The number of the latest attempt that was accepted; 0 before the first.
    accepted: u64,
    is_busy: bool,
    is_closed: bool,
}

/// What a runner knows about an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    /// It has not executed, and never will.
    Refused,
    /// It is the latest that was accepted.
    Latest,
    /// A later attempt has replaced its record, if it had one.
    Earlier,
}

/// Why the node has asked an attempt to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    Canceled,
    RunnerStopped,
    /// No Run records it, and its caller has disconnected.
    Abandoned,
    /// Its channel has failed.
    Disconnected,
}

impl Sequencer {
    /// Decides whether an attempt executes. The runner is then busy until [`Self::finish`].
    pub(super) fn accept(&mut self, sequence: u64) -> bool {
        let is_accepted = sequence > self.highest && !self.is_busy && !self.is_closed;
        self.highest = self.highest.max(sequence);
        if is_accepted {
            self.accepted = sequence;
            self.is_busy = true;
        }
        is_accepted
    }

    /// Looks up an attempt. One that has not arrived is refused from now on.
    pub(super) fn fence(&mut self, sequence: u64) -> Position {
        self.highest = self.highest.max(sequence);
        if sequence == 0 || sequence > self.accepted {
            Position::Refused
        } else if sequence == self.accepted {
            Position::Latest
        } else {
            Position::Earlier
        }
    }

    pub(super) fn finish(&mut self) {
        self.is_busy = false;
    }

    /// Refuses all further attempts.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    pub(super) fn is_busy(&self) -> bool {
        self.is_busy
    }
}

/// Returns the total size of a header's files, or why the attempt cannot start.
pub(super) fn check_header(header: &Header) -> Result<u64, String> {
    match Streams::try_from(header.streams) {
        Ok(streams) if streams == Streams::Collected || header.stdin.is_empty() => {}
        Ok(_) => return Err("an attached run cannot have other standard input".to_owned()),
        Err(_) => return Err(format!("unsupported streams {}", header.streams)),
    }

    let is_pinned = |name: Reference| name.domain() == CLUSTER_REGISTRY && name.digest().is_some();
    if !header.image.is_empty() && !header.image.parse::<Reference>().is_ok_and(is_pinned) {
        return Err(format!("invalid image {:?}: expected a digest in {CLUSTER_REGISTRY}", header.image));
    }

    if let Some(file) = header.files.iter().find(|file| !is_valid_path(&file.path)) {
        return Err(format!(
            "invalid input file {:?}: expected a path below the working directory",
            file.path
        ));
    }
    let bytes = header.files.iter().map(|file| file.size).fold(0, u64::saturating_add);
    if header.files.len() > FILES_MAX || bytes > FILES_BYTES_MAX {
        return Err(format!(
            "a run can have at most {FILES_MAX} input files and {} MiB",
            FILES_BYTES_MAX >> 20
        ));
    }
    Ok(bytes)
}

/// Converts the exit of an attempt's container, without the fields that describe its output. `stop` is what had been
/// requested by then.
pub(super) fn report(exit: Exit, stop: Option<Stop>, has_started: bool) -> v1::Exit {
    let (reason, explanation) = match (exit.reason.as_str(), stop) {
        ("OOMKilled", _) => (Reason::OutOfMemory, None),
        _ if exit.is_worker_failure => (Reason::Interrupted, None),
        ("Completed", _) => (Reason::Exited, None),
        ("DeadlineExceeded", _) => (Reason::Timeout, None),
        ("StartError", _) => (Reason::StartFailed, None),
        (_, Some(Stop::Canceled)) => (Reason::Canceled, None),
        (_, Some(Stop::RunnerStopped)) => (Reason::Interrupted, Some("the run's pod was stopped")),
        (_, Some(Stop::Abandoned)) => (Reason::Interrupted, Some("the server that started the run was lost")),
        (_, Some(Stop::Disconnected)) => {
            (Reason::Interrupted, Some("the node lost its connection to the run"))
        }
        (_, None) if exit.is_trap() => (Reason::Trap, None),
        (_, None) => (Reason::Exited, None),
    };
    let has_code = match reason {
        Reason::StartFailed | Reason::Interrupted => false,
        Reason::Canceled => has_started,
        Reason::Exited | Reason::Trap | Reason::Timeout | Reason::OutOfMemory => true,
    };
    v1::Exit {
        reason: reason.into(),
        code: has_code.then_some(exit.code),
        message: explanation.map_or(exit.message, str::to_owned),
        ..v1::Exit::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Runs
    #[test]
    fn no_number_is_accepted_twice_or_late() {
        let mut sequencer = Sequencer::default();
        assert!(!sequencer.accept(0));
        assert!(sequencer.accept(2));
        assert!(!sequencer.accept(3), "the runner is busy");

        sequencer.finish();
        for sequence in 1..=3 {
            assert!(!sequencer.accept(sequence), "{sequence}");
        }
        assert_eq!(sequencer.fence(5), Position::Refused);
        assert!(!sequencer.accept(4) && !sequencer.accept(5));
        assert!(sequencer.accept(6));

        sequencer.finish();
        sequencer.close();
        assert!(!sequencer.accept(7));
    }

    #[test]
    fn only_an_attempt_that_cannot_have_executed_is_reported_as_refused() {
        let mut sequencer = Sequencer::default();
        assert_eq!(sequencer.fence(0), Position::Refused);
        assert!(sequencer.accept(1));
        sequencer.finish();
        assert!(sequencer.accept(2));
        assert!(!sequencer.accept(3));

        let positions = [1, 2, 3].map(|sequence| sequencer.fence(sequence));
        assert_eq!(positions, [Position::Earlier, Position::Latest, Position::Refused]);
    }

    // Threat model: Runs
    #[test]
    fn headers_stay_within_the_limits() {
        let with_files = |path: &str, size: u64, count: usize| Header {
            files: vec![v1::File { path: path.to_owned(), size }; count],
            ..Header::default()
        };
        let with_image = |image: String| Header { image, ..Header::default() };
        let digest = format!("sha256:{}", "0".repeat(64));

        assert_eq!(check_header(&with_files("a/b", 2, FILES_MAX)), Ok(2000));
        assert_eq!(check_header(&with_image(format!("coracle.local/a/b@{digest}"))), Ok(0));
        for header in [
            with_files("../a", 1, 1),
            with_files("a", 0, FILES_MAX + 1),
            with_files("a", u64::MAX, 2),
            with_image("coracle.local/a/b:latest".to_owned()),
            with_image(format!("example.com/a/b@{digest}")),
            Header { streams: 9, ..Header::default() },
        ] {
            assert!(check_header(&header).is_err());
        }
    }

    #[test]
    fn exits_have_the_reason_that_ended_them() {
        let trap = Exit { message: "unreachable".to_owned(), ..Exit::with_code(139) };
        let canceled = Some(Stop::Canceled);
        for (exit, stop, has_started, expected) in [
            (Exit::with_code(139), None, true, (Reason::Exited, Some(139))),
            (trap, None, true, (Reason::Trap, Some(139))),
            (Exit::with_code(0), canceled, true, (Reason::Exited, Some(0))),
            (Exit::killed(), canceled, true, (Reason::Canceled, Some(137))),
            (Exit::killed(), canceled, false, (Reason::Canceled, None)),
            (Exit::with_code(1), Some(Stop::RunnerStopped), true, (Reason::Interrupted, None)),
            (Exit::not_started(String::new()), Some(Stop::Disconnected), false, (Reason::StartFailed, None)),
            (Exit::of_worker(1, "WorkerCrashed", ""), None, true, (Reason::Interrupted, None)),
            (Exit::of_worker(137, "OOMKilled", ""), canceled, true, (Reason::OutOfMemory, Some(137))),
        ] {
            let reported = report(exit, stop, has_started);
            assert_eq!((reported.reason(), reported.code), expected);
        }
    }
}
