//! Tests the protocol with jobs on threads. The process tests cover confinement and limits.

use std::io::{self, Read as _};

use serde::Deserialize;

use super::*;

const LIMITS: Limits = Limits { memory_bytes: 0, cpu_seconds: 0 };

#[derive(Serialize, Deserialize)]
enum Script {
    Echo,
    Fail(String),
    ReadMissingInput,
    ReadForever,
}

impl Job for Script {
    const NAME: &'static str = "script";

    fn run(self, parent: &Parent) -> Result<(), Failure> {
        match self {
            Self::Echo => {
                let mut streamed = Vec::new();
                parent.open(0).read_to_end(&mut streamed)?;
                parent.send(&streamed.len())?;
                Ok(parent.send_content(&parent.read(0)?)?)
            }
            Self::Fail(message) => Err(message.into()),
            Self::ReadMissingInput => Ok(parent.read(1).map(drop)?),
            Self::ReadForever => loop {
                parent.read(0)?;
            },
        }
    }
}

fn input() -> Bytes {
    (0..300_000_u32).map(|number| (number % 251) as u8).collect()
}

fn start(script: &Script, cancel: &CancellationToken) -> Running {
    Request::new(script, vec![Input::Bytes(input())], LIMITS).start(cancel).unwrap()
}

#[test]
fn results_arrive_within_their_limits() {
    let cancel = CancellationToken::new();
    let mut running = start(&Script::Echo, &cancel);
    let bytes = running.receive(8).unwrap();
    assert_eq!(running.receive_content(bytes).unwrap(), input());

    let mut running = start(&Script::Echo, &cancel);
    let bytes: usize = running.receive(8).unwrap();
    assert!(matches!(running.receive_content(bytes - 1), Err(JobError::Rejected(_))));
    assert!(matches!(start(&Script::Echo, &cancel).receive::<usize>(1), Err(JobError::Rejected(_))));
    assert!(matches!(start(&Script::ReadMissingInput, &cancel).receive::<()>(0), Err(JobError::Rejected(_))));
}

#[test]
fn shortages_are_not_blamed_on_the_input() {
    let no_thread = format!("failed to spawn thread: {:?}", io::Error::from_raw_os_error(libc::EAGAIN));
    let cases =
        [(&*no_thread, false), ("memory allocation of 64 bytes failed", false), ("type mismatch", true)];
    for (message, is_rejected) in cases {
        let mut running = start(&Script::Fail(message.to_owned()), &CancellationToken::new());
        let error = running.receive::<()>(0).unwrap_err();
        assert_eq!(error.to_string(), message);
        assert_eq!(matches!(error, JobError::Rejected(_)), is_rejected, "{message}");
    }
}

#[tokio::test]
async fn dropping_the_future_stops_the_job() {
    let (started, has_started) = oneshot::channel();
    let (ended, has_ended) = oneshot::channel();
    let job = supervise(move |cancel| {
        let mut running = start(&Script::ReadForever, cancel);
        started.send(()).unwrap();
        ended.send(running.receive::<()>(0)).unwrap();
    });
    tokio::select! {
        _ = job => panic!("the job never ends"),
        _ = has_started => {}
    }
    assert!(matches!(has_ended.await.unwrap(), Err(JobError::Interrupted(_))));
}
