//! The fleet sweep: agents go through random link losses, power cuts, full and read-only disks, corrupt files, and
//! good and bad releases of a DaemonSet.
//!
//! `CORACLE_FLEET_SEED` selects the choices, and `CORACLE_FLEET_RELEASES` the length. Where a fault lands also depends on
//! timing.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use coracle_util::durable::simulation::SimulatedDisk;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::network::{Home, sh};
use super::{Kubectl, containing, may_run, until};
use crate::appliance::files_below;
use crate::corruption::Damage;
use crate::harness::{
    Cluster, DiskFault, FaultyDisk, Process, coracle, is_full_sweep, run_to_exit, try_stdout,
};

const DEVICES: u8 = 4;
/// The DaemonSet's `maxUnavailable`.
const BUDGET: usize = 2;
const FAULTS_PER_RELEASE: usize = 5;
/// The longest time between faults, in milliseconds.
const PAUSE_MS_MAX: u64 = 4000;
const DISK_MEBIBYTES: u64 = 128;
const SERVER: &str = "192.0.2.1";
const ROLLOUT_STATUS: [&str; 4] = ["admin", "rollout", "status", "daemonset/web"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Release {
    Good,
    Crashes,
    NeverReady,
    MissingImage,
}

struct Device<'a> {
    cluster: &'a Cluster,
    name: String,
    disk: FaultyDisk,
    home: Home,
    is_linked: bool,
    /// Whether a file was corrupted that the device may need a server and a writable disk to replace.
    has_lost_file: bool,
    /// `None` without power.
    running: Option<(Process, SimulatedDisk)>,
}

impl Device<'_> {
    fn power_on(&mut self, flags: &[&str]) -> Result<()> {
        // The simulation keeps its records on the same disk.
        let fault = self.disk.fault();
        self.disk.set_fault(None);
        let disk = SimulatedDisk::power_on(&self.disk.data)?;
        self.disk.set_fault(fault);

        let mut command = self.home.device.wrap(&self.cluster.outbound_agent_command(&self.name, flags));
        command.arg("--autonomous").env("CORACLE_DATA_DIR", &self.disk.data).envs(disk.environment(u64::MAX));
        self.running = Some((Process::try_start(&mut command)?, disk));
        Ok(())
    }

    fn set_linked(&mut self, is_linked: bool) {
        self.is_linked = is_linked;
        self.home.set_loss(if is_linked { 0 } else { 100 });
    }

    /// Toggles the link, a disk fault or the power. Half of the power cuts end immediately.
    fn disturb(&mut self, rng: &mut StdRng) -> Result<()> {
        // The number of unsynced changes and of files depends on timing, and must not affect later choices.
        let mut luck = StdRng::seed_from_u64(rng.random());
        match rng.random_range(0..3) {
            0 => self.set_linked(!self.is_linked),
            1 if self.disk.fault().is_some() => self.disk.set_fault(None),
            1 => self.disk.set_fault(Some(if rng.random() { DiskFault::Full } else { DiskFault::ReadOnly })),
            _ if self.running.is_none() => self.power_on(&[])?,
            _ => {
                self.cut_power(&mut luck)?;
                // Only a writable disk lets the device replace one copy of its identity before it loses the other.
                if rng.random() && self.disk.fault().is_none() && !self.has_lost_file {
                    self.corrupt_file(&mut luck)?;
                }
                if rng.random() {
                    self.power_on(&[])?;
                }
            }
        }
        let is_powered = self.running.is_some();
        eprintln!(
            "{}: linked {}, powered {is_powered}, disk {:?}",
            self.name,
            self.is_linked,
            self.disk.fault()
        );
        Ok(())
    }

    fn cut_power(&mut self, luck: &mut StdRng) -> Result<()> {
        let Some((process, disk)) = self.running.take() else { return Ok(()) };
        drop(process);
        self.disk.clear_memory(&self.name);

        let fault = self.disk.fault();
        self.disk.set_fault(None);
        disk.cut_power(&mut || luck.random_bool(0.25))?;
        self.disk.set_fault(fault);
        eprintln!("{} lost power", self.name);
        Ok(())
    }

    fn corrupt_file(&mut self, luck: &mut StdRng) -> Result<()> {
        let files = files_below(&self.disk.data);
        let file = self.disk.data.join(&files[luck.random_range(0..files.len())]);
        let damage = [Damage::Empty, Damage::Truncate, Damage::FlipBit][luck.random_range(0..3)];
        eprintln!("{damage:?} {}", file.display());
        self.has_lost_file = true;
        damage.apply(&file)
    }

    fn can_work(&self) -> bool {
        self.running.is_some() && (!self.has_lost_file || (self.is_linked && self.disk.fault().is_none()))
    }

    /// Returns the response of the local application, through its Service. Only good releases respond.
    fn get(&self) -> Result<String> {
        try_stdout(self.home.device.command("curl").args([
            "-fsSm5",
            "--noproxy",
            "*",
            "http://127.0.0.1:30080/",
        ]))
    }

    fn wait_until_working(&mut self) {
        until(&format!("{} to run a working version", self.name), || self.get());
        self.has_lost_file = false;
    }
}

/// The container's name identifies the release.
fn daemon_set(number: u64, release: Release) -> Value {
    let probe = json!({"httpGet": {"port": 8080}, "periodSeconds": 1, "timeoutSeconds": 5});
    let mut container = match release {
        Release::Good => json!({"image": "coracle.local/samples/hello", "readinessProbe": probe}),
        Release::Crashes => json!({"image": "coracle.local/samples/crash"}),
        Release::NeverReady => {
            json!({"image": "coracle.local/samples/cli", "args": ["sleep:3600000"], "readinessProbe": probe})
        }
        Release::MissingImage => json!({"image": "coracle.local/default/missing:v1"}),
    };
    container["name"] = json!(format!("{}-{number}", if release == Release::Good { "good" } else { "bad" }));
    let deadline = if release == Release::Good { "120" } else { "10" };
    json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet",
        "metadata": {"name": "web", "annotations": {"coracle.dev/update-deadline-seconds": deadline}},
        "spec": {
            "selector": {"matchLabels": {"app": "web"}},
            "updateStrategy": {"rollingUpdate": {"maxUnavailable": BUDGET}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {
                    "terminationGracePeriodSeconds": 1,
                    "tolerations": [{"key": "coracle.dev/device", "operator": "Exists"}],
                    "containers": [container],
                },
            },
        },
    })
}

/// Checks lines of the form `CONTAINER NODE POD REASON`, one for each change of a pod. A deferred pod never ran.
fn assert_within_budget(history: &str) {
    let changes =
        || history.lines().filter_map(|line| <[&str; 4]>::try_from(line.split(' ').collect::<Vec<_>>()).ok());
    let deferred: BTreeSet<_> =
        changes().filter(|[.., reason]| *reason == "UpdateDeferred").map(|[_, _, pod, _]| pod).collect();
    let bad: BTreeSet<_> = changes()
        .filter(|[release, node, pod, _]| {
            release.starts_with("bad") && !node.is_empty() && !deferred.contains(pod)
        })
        .map(|[release, node, ..]| (release, node))
        .collect();
    assert!(!bad.is_empty(), "no bad release reached a device: {history}");
    for (release, _) in &bad {
        assert!(bad.iter().filter(|(other, _)| other == release).count() <= BUDGET, "{bad:?}");
    }
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

#[test]
fn fleet_survives_faults_and_bad_releases() -> Result<()> {
    if !may_run("fleet::fleet_survives_faults_and_bad_releases") {
        return Ok(());
    }
    let mut rng = StdRng::seed_from_u64(setting("CORACLE_FLEET_SEED", 1));
    let releases = setting("CORACLE_FLEET_RELEASES", if is_full_sweep() { 60 } else { 4 });
    let cluster = Cluster::machines();
    let kubectl = Kubectl(cluster.data_dir().to_owned());
    sh(&format!("ip address add {SERVER}/32 dev lo"));
    let _server = cluster.launch_server(&["--bind-address", SERVER]);
    let mut devices = Vec::new();
    for number in 1..=DEVICES {
        let name = format!("device-{number}");
        let mut device = Device {
            cluster: &cluster,
            disk: FaultyDisk::mount(&cluster.path(&format!("{name}-disk")), DISK_MEBIBYTES),
            name,
            home: Home::new(number),
            is_linked: true,
            has_lost_file: false,
            running: None,
        };
        device.power_on(&["--server", &cluster.url_of(0), "--token", &cluster.device_token(&[])])?;
        devices.push(device);
    }
    let converge = |number| {
        kubectl.apply(&[daemon_set(number, Release::Good)]);
        let done = format!("{DEVICES} updated, 0 pending, 0 offline, 0 failed");
        until("all devices to be updated", || {
            containing(try_stdout(&mut coracle(&kubectl.0, &ROLLOUT_STATUS))?, &done)
        });
    };
    kubectl.apply(&[json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {
        "type": "NodePort", "externalTrafficPolicy": "Local", "selector": {"app": "web"},
        "ports": [{"port": 8080, "nodePort": 30080}],
    }})]);
    let format =
        r#"jsonpath={.spec.containers[0].name} {.spec.nodeName} {.metadata.name} {.status.reason}{"\n"}"#;
    let mut history = Process::spawn(kubectl.command("get pods --watch --request-timeout=0 -o").arg(format));
    converge(0);
    // The watch must have started before the first bad release.
    history.wait_for_output("device-")?;

    kubectl.apply(&[daemon_set(1, Release::Crashes)]);
    let (status, _) = run_to_exit(1, coracle(&kubectl.0, &ROLLOUT_STATUS).args(["--wait", "--timeout=2m"]))?;
    containing(status, "Failed")?;
    for number in 2..releases + 2 {
        let bad = [Release::Crashes, Release::NeverReady, Release::MissingImage][rng.random_range(0..3)];
        let release = if rng.random_bool(0.4) { Release::Good } else { bad };
        eprintln!("release {number}: {release:?}");
        kubectl.apply(&[daemon_set(number, release)]);
        for _ in 0..FAULTS_PER_RELEASE {
            std::thread::sleep(Duration::from_millis(rng.random_range(0..PAUSE_MS_MAX)));
            devices[usize::from(rng.random_range(0..DEVICES))].disturb(&mut rng)?;
        }
        devices.iter_mut().filter(|device| device.can_work()).for_each(Device::wait_until_working);
    }

    for device in &mut devices {
        if device.running.is_none() {
            device.power_on(&[])?;
        }
        if device.can_work() {
            device.wait_until_working();
        }
        device.set_linked(true);
        device.disk.set_fault(None);
    }
    converge(releases + 2);
    for device in &devices {
        let pods = format!(
            "get pods --field-selector spec.nodeName={} -o jsonpath={{.items[*].metadata.name}}",
            device.name
        );
        until("only the last release to remain", || {
            containing(device.get()?, &format!("from {}\n", kubectl.run(&pods)?))
        });
    }
    assert!(history.child.try_wait()?.is_none(), "the watch ended early");
    assert_within_budget(&history.output());
    Ok(())
}
