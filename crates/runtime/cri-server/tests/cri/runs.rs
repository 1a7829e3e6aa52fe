//! Runs in a runner's container, as a server starts them.

use std::collections::BTreeMap;

use coracle_cri::runs::ENTRY;
use coracle_cri::runs::v1::event::Kind;
use coracle_cri::runs::v1::runs_client::RunsClient;
use coracle_cri::runs::v1::start_request::Part;
use coracle_cri::runs::v1::{
    Attempt, CancelRequest, Event, Exit, File, Header, Reason, StartRequest, Streams,
};
use coracle_cri::runtime::v1::{ContainerConfig, ContainerState, ExecRequest, RemoveContainerRequest};
use coracle_cri::{Channel, LASTING_FILES};
use tonic::{Code, Streaming};

use crate::support::{Node, Pod, TIMEOUT, container, exec, with_memory_limit, with_mount};

/// The steps of a run that does not end by itself.
const ENDLESS: [&str; 2] = ["echo:waiting", "sleep:3600000"];

struct Runner<'a> {
    pod: Pod<'a>,
    id: String,
    client: RunsClient<Channel>,
}

/// The events of an attempt, from some point to their end.
#[derive(Debug, Default, PartialEq)]
struct Outcome {
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    files: BTreeMap<String, Vec<u8>>,
    last: Option<Kind>,
}

impl<'a> Runner<'a> {
    async fn new(node: &'a Node, namespace: &str, mut config: ContainerConfig) -> Self {
        let pod = node.configured("runner", |sandbox| {
            sandbox.metadata.as_mut().unwrap().namespace = namespace.to_owned();
            sandbox.annotations.insert(ENTRY.0.to_owned(), ENTRY.1.to_owned());
        });
        let pod = pod.await;
        config.annotations.insert(ENTRY.0.to_owned(), ENTRY.1.to_owned());
        let id = pod.run(config).await;
        Self { pod, id, client: RunsClient::new(node.services.network.clone()) }
    }

    fn attempt(&self, sequence: u64) -> Attempt {
        Attempt { container_id: self.id.clone(), sequence }
    }

    fn header(&self, sequence: u64, args: &[&str]) -> Header {
        Header {
            attempt: Some(self.attempt(sequence)),
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            linger_seconds: 3600,
            ..Header::default()
        }
    }

    async fn start(&self, header: Header, data: &[&'static str]) -> Streaming<Event> {
        let mut messages = vec![StartRequest { part: Some(Part::Header(header)) }];
        for text in data {
            messages.push(StartRequest { part: Some(Part::Data((*text).into())) });
        }
        self.client.clone().start(tokio_stream::iter(messages)).await.unwrap().into_inner()
    }

    /// Returns the remaining events of an [`ENDLESS`] run, once it has printed its line.
    async fn start_endless(&self, sequence: u64) -> Streaming<Event> {
        let mut events = self.start(self.header(sequence, &ENDLESS), &[]).await;
        assert!(matches!(next(&mut events).await, Some(Kind::Started(_))));
        assert!(matches!(next(&mut events).await, Some(Kind::Stdout(_))));
        events
    }

    async fn run(&self, header: Header) -> Outcome {
        collect(self.start(header, &[]).await).await
    }

    async fn follow(&self, sequence: u64) -> Outcome {
        let events = self.client.clone().follow(self.attempt(sequence)).await.unwrap();
        collect(events.into_inner()).await
    }

    async fn cancel(&self, sequence: u64) {
        let request = CancelRequest { attempt: Some(self.attempt(sequence)), grace_seconds: 30 };
        self.client.clone().cancel(request).await.unwrap();
    }
}

impl Outcome {
    fn exit(&self) -> &Exit {
        match &self.last {
            Some(Kind::Exit(exit)) => exit,
            other => panic!("expected an exit, got {other:?}"),
        }
    }

    fn ending(&self) -> (Reason, Option<i32>) {
        (self.exit().reason(), self.exit().code)
    }

    fn text(&self) -> &str {
        std::str::from_utf8(&self.stdout).unwrap()
    }

    fn is_refused(&self) -> bool {
        matches!(self.last, Some(Kind::Refused(_)))
    }
}

async fn next(events: &mut Streaming<Event>) -> Option<Kind> {
    tokio::time::timeout(TIMEOUT, events.message()).await.unwrap().unwrap()?.kind
}

async fn collect(mut events: Streaming<Event>) -> Outcome {
    let mut outcome = Outcome::default();
    while let Some(kind) = next(&mut events).await {
        assert_eq!(outcome.last, None);
        match kind {
            Kind::Started(_) => {}
            Kind::Stdout(data) => outcome.stdout.extend_from_slice(&data),
            Kind::Stderr(data) => outcome.stderr.extend_from_slice(&data),
            Kind::File(file) => _ = outcome.files.insert(file.path, Vec::new()),
            Kind::FileData(data) => outcome.files.values_mut().next_back().unwrap().extend_from_slice(&data),
            last => outcome.last = Some(last),
        }
    }
    outcome
}

fn file(path: &str, size: u64) -> File {
    File { path: path.to_owned(), size }
}

// Threat model: Runs
#[tokio::test(flavor = "multi_thread")]
async fn each_run_has_its_own_streams_and_files() {
    let node = Node::start().await;
    let message_file = node.path("termination-log");
    std::fs::write(&message_file, "").unwrap();
    let mut config = with_mount(container("cli", &["echo:default"]), &message_file, "/message", false);
    config.annotations.insert(LASTING_FILES.to_owned(), r#"["/message"]"#.to_owned());
    let runner = Runner::new(&node, "default", config).await;
    assert!(node.path("logs/runner/cli/0.log").exists());

    // It fills the pipes, and does not fit into the node's memory for events.
    let stdin = "input\n".repeat(60_000);
    let steps = ["stdin", "err:oops", "write:/tmp/left=x", "write:/output/left=x", "exit:3"];
    let first = runner.run(Header { stdin: stdin.clone().into(), ..runner.header(1, &steps) }).await;
    assert_eq!(first.ending(), (Reason::Exited, Some(3)));
    assert!(first.text() == stdin && first.stderr == b"oops\n" && first.files.len() == 1);
    assert!(runner.follow(1).await == first);

    let steps = ["stdin", "ls:/tmp", "ls:/output", "env", "write:/message=x"];
    let env = [("COLOR".to_owned(), "blue".to_owned())].into();
    let second = runner.run(Header { env, ..runner.header(2, &steps) }).await;
    assert_eq!(second.text(), "COLOR=blue\nHOSTNAME=runner\n");
    assert_eq!(second.ending(), (Reason::Exited, Some(1)), "the kubelet's files should be read-only");

    let third = runner.run(Header { is_logged: true, ..runner.header(3, &[]) }).await;
    assert_eq!(third.text(), "default\n");
    runner.run(Header { is_logged: true, stdin: "no newline".into(), ..runner.header(4, &["stdin"]) }).await;
    assert_eq!(runner.pod.log("cli"), ["stdout F default", "stdout F no newline"]);
    assert_eq!(exec(&node, &runner.id, &["cli"], 0).await.unwrap_err().code(), Code::FailedPrecondition);
}

// Threat model: Runs
#[tokio::test(flavor = "multi_thread")]
async fn files_go_in_and_out_but_not_through_links_or_mounts() {
    let node = Node::start().await;
    let volume = node.path("volume");
    std::fs::create_dir(&volume).unwrap();
    std::fs::write(volume.join("secret"), "secret").unwrap();
    let mut config = with_mount(container("cli", &[]), &volume, "/work/data", false);
    config.working_dir = "/work".to_owned();
    let runner = Runner::new(&node, "default", config).await;

    let steps = [
        "cat:/work/a",
        "rename:/work/in=/output/in",
        "write:/output/in.txt=result",
        "symlink:../work/data/secret=/output/link",
    ];
    let header =
        Header { files: vec![file("a", 2), file("in/b", 3), file("in/c", 0)], ..runner.header(1, &steps) };
    let outcome = collect(runner.start(header, &["a", "abb", "b"]).await).await;
    assert_eq!((outcome.text(), outcome.ending()), ("aa", (Reason::Exited, Some(0))));
    let expected = [("in.txt", "result"), ("in/b", "bbb"), ("in/c", "")];
    assert_eq!(
        outcome.files,
        BTreeMap::from(expected.map(|(path, text)| (path.to_owned(), text.as_bytes().to_vec())))
    );
    assert!(outcome.exit().files_error.contains("/output/link"), "{outcome:?}");
    assert_eq!(outcome.exit().output_error, "");

    let header = Header { files: vec![file("data/secret", 1)], ..runner.header(2, &[]) };
    let outcome = collect(runner.start(header, &["x"]).await).await;
    assert_eq!(outcome.ending(), (Reason::StartFailed, None));
    assert!(outcome.exit().message.contains("data/secret"), "{outcome:?}");
    assert_eq!(std::fs::read_to_string(volume.join("secret")).unwrap(), "secret");

    let header = Header { files: vec![file("a", 2)], ..runner.header(3, &["write:/work/data/ran=x"]) };
    assert!(collect(runner.start(header, &["x"]).await).await.is_refused());
    assert!(runner.follow(3).await.is_refused());
    assert!(!volume.join("ran").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn attempt_executes_at_most_once_and_the_runner_exits_when_idle() {
    let node = Node::start().await;
    let runner = Runner::new(&node, "default", container("cli", &["echo:ran"])).await;
    assert_eq!(runner.run(runner.header(1, &[])).await.text(), "ran\n");
    assert!(runner.run(runner.header(1, &[])).await.is_refused());
    assert_eq!(runner.follow(1).await.text(), "ran\n");

    assert!(runner.follow(2).await.is_refused());
    assert!(runner.run(runner.header(2, &[])).await.is_refused());
    runner.cancel(3).await;
    assert!(runner.run(runner.header(3, &[])).await.is_refused());

    let last = runner.run(Header { linger_seconds: 0, ..runner.header(4, &[]) }).await;
    assert_eq!(last.text(), "ran\n");
    assert!(runner.run(runner.header(5, &[])).await.is_refused());
    assert_eq!(node.exited(&runner.id).await.exit_code, 0);
    assert!(matches!(runner.follow(1).await.last, Some(Kind::Unknown(_))));

    runner.client.clone().release(runner.attempt(4)).await.unwrap();
    assert!(matches!(runner.follow(4).await.last, Some(Kind::Unknown(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_and_signals_end_only_the_current_run() {
    let node = Node::start().await;
    let runner = Runner::new(&node, "default", with_memory_limit(container("cli", &[]), 16 << 20)).await;

    let events = runner.start_endless(1).await;
    runner.cancel(1).await;
    assert_eq!(collect(events).await.ending(), (Reason::Canceled, Some(143)));

    let header = runner.header(2, &["write:/output/partial=x", "sleep:3600000"]);
    let outcome = runner.run(Header { time_limit_seconds: 1, ..header }).await;
    assert_eq!((outcome.exit().reason(), outcome.files.len()), (Reason::Timeout, 1));

    let memhog = node.store.resolve("coracle.local/samples/memhog").unwrap().id;
    let image = format!("coracle.local/samples/memhog@{memhog}");
    assert_eq!(
        runner.run(Header { image, ..runner.header(3, &[]) }).await.exit().reason(),
        Reason::OutOfMemory
    );

    // Only a run that waits for a client can be attached to.
    let attach = async |sequence: &str| {
        let cmd = vec![coracle_cri::runs::ATTACH_COMMAND.to_owned(), sequence.to_owned()];
        let request =
            ExecRequest { container_id: runner.id.clone(), cmd, stdout: true, ..Default::default() };
        node.runtime.clone().exec(request).await.is_ok()
    };
    let mut events =
        runner.start(Header { streams: Streams::Attached.into(), ..runner.header(4, &[]) }, &[]).await;
    assert!(matches!(next(&mut events).await, Some(Kind::Started(_))));
    assert!(attach("4").await && !attach("3").await);
    runner.cancel(4).await;
    assert_eq!(collect(events).await.exit().reason(), Reason::Canceled);

    let _events = runner.start_endless(5).await;
    assert!(!attach("5").await);
    assert_eq!(node.status(&runner.id).await.state(), ContainerState::ContainerRunning);
    node.stop_container(&runner.id, 30).await;
    let request = RemoveContainerRequest { container_id: runner.id.clone() };
    node.runtime.clone().remove_container(request).await.unwrap();
    let outcome = runner.follow(5).await;
    assert_eq!((outcome.text(), outcome.ending()), ("waiting\n", (Reason::Interrupted, None)));
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn runner_survives_its_worker() {
    use rustix::process::{Pid, Signal, kill_process};

    let node = Node::start_with_workers().await;
    let runner = Runner::new(&node, "runs-crash", container("cli", &["echo:ran"])).await;
    let events = runner.start_endless(1).await;
    let worker = crate::support::workers_of("runs-crash")[0];
    kill_process(Pid::from_raw(worker).unwrap(), Signal::KILL).unwrap();

    let outcome = collect(events).await;
    assert_eq!(outcome.ending(), (Reason::Interrupted, None));
    assert_ne!(outcome.exit().output_error, "");
    assert_eq!(runner.run(runner.header(2, &[])).await.text(), "ran\n");
}
