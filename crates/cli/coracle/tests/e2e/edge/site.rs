//! A server and autonomous devices on loopback addresses. Each device has a small disk, and serves one host port.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Kubectl, containing, until};
use crate::harness::{Cluster, FaultyDisk, Process, cold, coracle, output, try_stdout};

const DISK_MEBIBYTES: u64 = 96;
const HOST_PORT: u16 = 18080;

pub(super) struct Site {
    pub(super) kubectl: Kubectl,
    pub(super) server: Option<Process>,
    pub(super) cluster: Cluster,
}

pub(super) struct Device {
    pub(super) name: String,
    agent: Option<Process>,
    /// Starts the agent once it has joined.
    command: Command,
    pub(super) disk: FaultyDisk,
    address: String,
}

impl Site {
    pub(super) fn start() -> Self {
        let cluster = Cluster::machines();
        let mut site = Self { kubectl: Kubectl(cluster.data_dir().to_owned()), server: None, cluster };
        site.start_server();
        site
    }

    pub(super) fn start_server(&mut self) {
        self.server = Some(self.cluster.launch_server(&[]));
    }

    /// Runs a command of the CLI on the server.
    pub(super) fn coracle(&self, arguments: &[&str]) -> String {
        output(self.cluster.data_dir(), arguments)
    }

    /// Joins the device `device-NUMBER`.
    pub(super) fn join(&self, number: u8) -> Device {
        let name = format!("device-{number}");
        let disk = FaultyDisk::mount(&self.cluster.path(&format!("{name}-disk")), DISK_MEBIBYTES);
        let command = || {
            let mut command = cold(self.cluster.agent_command(&name, &["--autonomous"]));
            command.env("CORACLE_DATA_DIR", &disk.data);
            command
        };

        let join = ["--server", &self.cluster.url(), "--token", &self.cluster.device_token(&[])];
        let agent = Some(Process::start(command().args(join)));
        let command = command();
        Device { address: self.cluster.ip(&name), name, agent, command, disk }
    }

    /// Pushes the hello sample as `coracle.local/default/web:TAG`, with `padding_bytes` in a custom section.
    pub(super) fn push(&self, tag: &str, padding_bytes: u32) {
        let sample = Path::new(env!("CORACLE_ROOT")).join("wasm-samples/prebuilt/hello.wasm");
        let mut module = std::fs::read(sample).unwrap();
        let size = padding_bytes + 2;
        module.push(0);
        module.extend(
            (0..5).map(|index| (size >> (7 * index)) as u8 & 0x7f | if index < 4 { 0x80 } else { 0 }),
        );
        module.extend(b"\x01p");
        module.resize(module.len() + padding_bytes as usize, 0);

        let file = self.cluster.path("web.wasm");
        std::fs::write(&file, module).unwrap();
        self.coracle(&["image", "push", file.to_str().unwrap(), &format!("default/web:{tag}")]);
    }

    /// Waits until the reason of a Node condition is `expected`, which is empty for no condition.
    pub(super) fn wait_for_condition(&self, device: &Device, kind: &str, expected: &str) -> Value {
        until(&format!("{kind} of {} to be {expected:?}", device.name), || {
            let node: Value =
                serde_json::from_str(&self.kubectl.run(&format!("get node {} -o json", device.name))?)?;
            let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
            let condition =
                conditions.find(|condition| condition["type"] == kind).cloned().unwrap_or_default();
            ensure!(condition["reason"].as_str().unwrap_or_default() == expected, "{condition}");
            Ok(condition)
        })
    }

    /// Waits until the server reaches the device's kubelet.
    pub(super) fn wait_for_uplink(&self, device: &Device) {
        self.kubectl.prints(&format!("get --raw /api/v1/nodes/{}/proxy/healthz", device.name), "ok");
    }
}

impl Device {
    pub(super) fn reboot(&mut self) {
        self.agent = None;
        self.disk.clear_memory(&self.name);
        self.agent = Some(Process::start(&mut self.command));
    }

    /// Runs `coracle device` with these arguments.
    pub(super) fn local(&self, arguments: &[&str]) -> Result<String> {
        try_stdout(coracle(&self.disk.data, &["device"]).args(arguments))
    }

    /// The response of the pod that has the host port.
    pub(super) fn get(&self) -> Result<String> {
        let url = format!("http://{}:{HOST_PORT}/", self.address);
        try_stdout(Command::new("curl").args(["-fsSm5", "--noproxy", "*", &url]))
    }

    pub(super) fn wait_for_version(&self, version: &str) {
        until(&format!("{} to run {version}", self.name), || containing(self.get()?, version));
    }
}

/// A DaemonSet of the image with this `tag`, whose pods respond with `version`.
pub(super) fn daemon_set(version: &str, tag: &str) -> Value {
    let container = json!({
        "name": "c", "image": format!("coracle.local/default/web:{tag}"),
        "ports": [{"containerPort": 8080, "hostPort": HOST_PORT}],
        "readinessProbe": {"httpGet": {"port": 8080}, "periodSeconds": 1},
    });
    let pod = json!({
        "hostname": version, "terminationGracePeriodSeconds": 1, "containers": [container],
        "tolerations": [{"key": "coracle.dev/device", "operator": "Exists"}],
    });
    json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": {"metadata": {"labels": {"app": "web"}}, "spec": pod}},
    })
}
