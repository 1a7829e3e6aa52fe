//! `agnhost`: what the image of this name does in Kubernetes' conformance tests, in a sandbox. The first argument
//! names what to do. It prints what it finds, never what a test would like to read.
//!
//! | module | has |
//! |---|---|
//! | [`netexec`], [`shell`] | the server that most tests use, and the commands and files that it takes |
//! | [`servers`], [`guestbook`], [`liveness`], [`files`], [`grpc`] | smaller servers |
//! | [`webhook`] | the webhooks of API servers |
//! | [`sample_apiserver`] | an extension API server |
//! | [`mounttest`] | modes, owners and contents of files |
//! | [`clients`], [`curl`], [`oidc`] | what asks others, the API server among them |
//! | [`print`] | what is printed and done with |
//! | [`http`], [`net`], [`host`], [`flags`], [`log`], [`tls`] | what they share |

mod clients;
mod curl;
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

/// An exit code, or why there is nothing to do.
type Outcome = Result<u8, String>;

/// What can be asked for.
const COMMANDS: [&str; 25] = [
    "connect",
    "crd-conversion-webhook",
    "curl",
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

async fn run(command: &str, args: &[String]) -> Outcome {
    match command {
        "connect" => clients::connect(args).await,
        "crd-conversion-webhook" => webhook::conversion(args).await,
        "curl" => curl::main(args).await,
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
            "{other:?} is unknown, or not available in a WebAssembly sandbox; there are: {}",
            COMMANDS.join(", ")
        )),
    }
}

fn main() {
    let words: Vec<String> = std::env::args().collect();
    // The image has this program under names of others, too.
    let own = words
        .first()
        .and_then(|word| word.rsplit('/').next())
        .filter(|name| ["curl", "etcd", "pause"].contains(name));
    let (command, args) = match (own, words.as_slice()) {
        (Some(own), [_, args @ ..]) => (own, args),
        (_, [_, command, args @ ..]) => (command.as_str(), args),
        _ => ("help", [].as_slice()),
    };
    block_on(async {
        let code = run(command, args).await.unwrap_or_else(|why| {
            eprintln!("agnhost: {command}: {why}");
            1
        });
        // Tasks that still wait for something would keep the loop going.
        host::exit(code)
    })
}
