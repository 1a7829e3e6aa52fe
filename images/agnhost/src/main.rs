//! A WebAssembly replacement for `agnhost`, the helper image of the Kubernetes conformance tests. The first
//! argument selects the command. Commands report what they observe and never hard-code the results that tests
//! expect.
//!
//! | Module | Contents |
//! |---|---|
//! | [`netexec`], [`shell`] | The server that most tests use, and its `/shell` and `/upload` endpoints |
//! | [`servers`], [`guestbook`], [`liveness`], [`files`], [`grpc`] | Smaller servers |
//! | [`webhook`] | Admission and conversion webhooks |
//! | [`sample_apiserver`] | An extension API server |
//! | [`mounttest`] | File mode, owner and content checks |
//! | [`clients`], [`oidc`] | Network and API clients |
//! | [`print`] | Commands that print information |
//! | [`http`], [`net`], [`host`], [`flags`], [`log`], [`tls`] | Shared helpers |

mod clients;
mod files;
mod flags;
mod grpc;
mod guestbook;
mod host;
mod http;
mod liveness;
mod log;
mod mounttest;
mod net;
mod netexec;
mod oidc;
mod print;
mod sample_apiserver;
mod servers;
mod shell;
mod tls;
mod webhook;

use wstd::runtime::block_on;

/// A command's exit code, or an error message.
type CommandResult = Result<u8, String>;

/// The commands listed by `help`.
const COMMANDS: [&str; 24] = [
    "connect",
    "crd-conversion-webhook",
    "dns-server-list",
    "dns-suffix",
    "entrypoint-tester",
    "etc-hosts",
    "fake-gitserver",
    "grpc-health-checking",
    "guestbook",
    "inclusterclient",
    "liveness",
    "logs-generator",
    "mounttest",
    "netexec",
    "nettest",
    "nonewprivs",
    "pause",
    "port-forward-tester",
    "porter",
    "sample-apiserver",
    "serve-hostname",
    "test-service-account-issuer-discovery",
    "test-webserver",
    "webhook",
];

async fn run(command: &str, args: &[String]) -> CommandResult {
    match command {
        "connect" => clients::connect(args).await,
        "crd-conversion-webhook" => webhook::conversion(args).await,
        "dns-server-list" => print::resolver("nameserver"),
        "dns-suffix" => print::resolver("search"),
        "entrypoint-tester" => print::arguments(),
        "etc-hosts" => print::hosts(),
        "etcd" => sample_apiserver::etcd().await,
        "fake-gitserver" => servers::fake_gitserver().await,
        "grpc-health-checking" => grpc::main(args).await,
        "guestbook" => guestbook::main(args).await,
        "inclusterclient" => clients::inclusterclient(args).await,
        "liveness" => liveness::main().await,
        "logs-generator" => print::logs(args).await,
        "mounttest" => mounttest::main(args).await,
        "netexec" => netexec::main(args).await,
        "nettest" => servers::nettest(args).await,
        "nonewprivs" => print::user(),
        "pause" => print::pause().await,
        "port-forward-tester" => servers::port_forward_tester().await,
        "porter" => servers::porter(args).await,
        "sample-apiserver" => sample_apiserver::main(args).await,
        "serve-hostname" => servers::serve_hostname(args).await,
        "test-service-account-issuer-discovery" => oidc::main(args).await,
        "test-webserver" => files::main(args).await,
        "webhook" => webhook::admission(args).await,
        "help" | "--help" | "-h" => {
            println!("agnhost COMMAND [ARGUMENT…], where COMMAND is one of:\n  {}", COMMANDS.join("\n  "));
            Ok(0)
        }
        other => Err(format!(
            "command {other:?} is unknown or not available in a WebAssembly sandbox; available commands: {}",
            COMMANDS.join(", ")
        )),
    }
}

fn main() {
    let words: Vec<String> = std::env::args().collect();
    // Images also install this module as `etcd` and `pause`.
    let alias = words
        .first()
        .and_then(|word| word.rsplit('/').next())
        .filter(|name| ["etcd", "pause"].contains(name));
    let (command, args) = match (alias, words.as_slice()) {
        (Some(alias), [_, args @ ..]) => (alias, args),
        (_, [_, command, args @ ..]) => (command.as_str(), args),
        _ => ("help", [].as_slice()),
    };
    block_on(async {
        let code = run(command, args).await.unwrap_or_else(|reason| {
            eprintln!("agnhost: {command}: {reason}");
            1
        });
        // Exit explicitly, because pending tasks would keep the event loop running.
        host::exit(code)
    })
}
