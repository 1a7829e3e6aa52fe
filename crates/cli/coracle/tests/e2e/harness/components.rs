//! Standalone servers, agents and runtimes on free ports.

use std::path::Path;

use super::{Process, coracle, output, spawn_until_line};

/// Starts a server and returns it with its URL.
pub(crate) fn start_server(data: &Path, flags: &[&str]) -> (Process, String) {
    (Process::start(coracle(data, &["server", "--port", "0", "--peer-port", "0"]).args(flags)), url_of(data))
}

/// Spawns an agent without waiting for it.
pub(crate) fn spawn_agent(data: &Path, name: &str, ip: &str, flags: &[&str]) -> Process {
    Process::spawn(coracle(data, &["agent", "--node-name", name, "--node-ip", ip]).args(flags))
}

/// Starts a runtime for the node `edge`, with its files in `dir`. Returns it with its CRI endpoint.
pub(crate) fn start_runtime(dir: &Path, server_dir: &Path, ip: &str) -> (Process, String) {
    let kubeconfig = dir.join("edge.kubeconfig");
    std::fs::write(&kubeconfig, output(server_dir, &["admin", "kubeconfig", "--node", "edge"])).unwrap();
    let mut command =
        coracle(&dir.join("runtime"), &["agent", "runtime", "--node-name", "edge", "--node-ip", ip]);
    command.arg("--kubeconfig").arg(kubeconfig);
    spawn_until_line(command, "CRI: ")
}

/// Creates an agent join token on the server whose data directory is `data`.
pub(crate) fn agent_token(data: &Path) -> String {
    output(data, &["join-token", "create", "--agent"])
}

/// Creates a device token, with further `flags` of `coracle join-token create`.
pub(crate) fn device_token(data: &Path, flags: &[&str]) -> String {
    output(data, &[&["join-token", "create", "--device"], flags].concat())
}

/// Returns the URL of the server whose data directory is `data`.
pub(crate) fn url_of(data: &Path) -> String {
    let kubeconfig = std::fs::read_to_string(data.join("kubeconfig")).unwrap();
    let url = kubeconfig.lines().find_map(|line| line.trim().strip_prefix("server: ")).unwrap();
    url.trim_matches('"').to_owned()
}
