//! Runs the Express application in `javascript_express/` with `npm start`.

use std::fs;
use std::process::Command;

use super::postgres::{HOST, Server};
use super::{Project, curl, url};
use crate::harness::{Process, stdout};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/languages/javascript_express/.");
/// Prints the reply to a message that is long enough to be compressed.
const WEBSOCKET_CLIENT: &str = "const lookup = (_, ...rest) => dns.lookup('127.0.0.1', ...rest);
    const socket = new (require('ws'))(process.argv[1], { lookup, rejectUnauthorized: false });
    socket.on('open', () => socket.send('a'.repeat(2000)));
    socket.on('message', (reply) => socket.close(console.log(`${reply}`)));";

/// Replaces the sources of a JavaScript project whose cluster can reach `postgres`.
pub(super) fn check(project: &Project, postgres: &Server) {
    fs::remove_dir_all(project.file("src")).unwrap();
    stdout(Command::new("cp").args(["-R", FIXTURES]).arg(project.file("")));
    project.backdate_package_json();
    fs::copy(postgres.dir.path().join("ca.crt"), project.file("ca.txt")).unwrap();
    let database = format!("--env=DATABASE_URL=postgresql://app:hunter2@{HOST}:{}/postgres", postgres.port);
    let address = url(&stdout(&mut project.coracle(&["deploy", ".", &database])));

    std::thread::scope(|scope| {
        let pending = scope.spawn(|| curl(&format!("{address}/until-stopped"), &["--max-time", "300"]));
        let logs = Process::spawn(&mut project.coracle(&["app", "logs", "--follow"]));
        logs.wait_for_output("waiting for SIGTERM").unwrap();

        let cookies = project.root.path().join("cookies").display().to_string();
        for visits in 1..=2 {
            let page = curl(&format!("{address}/visit"), &["-b", &cookies, "-c", &cookies]);
            assert_eq!(page, format!("{visits} &lt;Zoë&gt; true\n"));
        }

        let mut client = Command::new("node");
        client.args(["-e", WEBSOCKET_CLIENT, &address]).current_dir(project.file(""));
        assert_eq!(stdout(&mut client).trim(), "A".repeat(2000));

        stdout(&mut project.coracle(&["app", "restart"]));
        assert_eq!(pending.join().unwrap(), "stopping");
    });
}
