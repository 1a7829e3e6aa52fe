//! Three servers and two agents that can fail, the job that clients run, and the ledger that counts executions.
//!
//! A machine is identified by its index in [`MACHINES`].

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use coracle_testkit::eventually;
use coracle_util::durable::simulation::SimulatedDisk;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

use super::client::API;
use super::network::{Network, address};
use super::plan::{Fault, Target};
use crate::harness::{AGENTS, Cluster, Machine, Process, SERVERS, cut_power, output, send_json};

const MACHINES: [&str; 5] = [SERVERS[0], SERVERS[1], SERVERS[2], AGENTS[0], AGENTS[1]];
const AGENT_MACHINES: [usize; 2] = [3, 4];
const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/coracle-run-controller";
const RUNS: &str = "/apis/apps.coracle.dev/v1alpha1/namespaces/default/runs";

/// Mounts the ledger in every runner pod. The setting `hostPath` would keep a job on one node, and modules have none.
const LEDGER_POLICY: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: ledger}
spec:
  reinvocationPolicy: Never
  matchConstraints:
    objectSelector: {matchExpressions: [{key: apps.coracle.dev/runner, operator: Exists}]}
    resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  mutations:
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        [JSONPatch{op: "add", path: "/spec/volumes",
        value: [Object.spec.volumes{name: "ledger", hostPath: Object.spec.volumes.hostPath{path: "DIRECTORY"}}]},
        JSONPatch{op: "add", path: "/spec/containers/0/volumeMounts",
        value: [Object.spec.containers.volumeMounts{name: "ledger", mountPath: "/ledger"}]}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: ledger}
spec: {policyName: ledger}
"#;

pub(super) struct Site {
    /// The running machines. First, so that they are killed before their files are deleted.
    hosts: BTreeMap<usize, Host>,
    /// An administrator's client for each server. It never retries.
    pub(super) servers: Vec<kube::Client>,
    pub(super) network: Network,
    cluster: Cluster,
}

/// A fault that has not healed.
pub(super) struct Outage {
    fault: Fault,
    /// The machines that it has stopped, with their disks if those are simulated.
    stopped: Vec<(usize, Option<SimulatedDisk>)>,
}

enum Host {
    /// A server that has not restarted yet.
    Plain(Process),
    Simulated(Machine),
}

impl Site {
    /// Returns once the job has run.
    pub(super) async fn start() -> Result<Self> {
        // A simulated disk holds each of its files open.
        let files_max = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: files_max, maximum: files_max })?;

        let mut site = Self {
            hosts: BTreeMap::new(),
            servers: Vec::new(),
            network: Network::new(MACHINES.len()),
            cluster: Cluster::machines(),
        };
        site.join_machines()?;
        site.mount_ledger().await?;

        let deploy = format!("{API}/apps/job?wait=true&type=job&image=coracle.local/samples/cli");
        eventually("the job to be deployed", || site.request(0, "PUT", &deploy, &Value::Null)).await?;
        // The servers elect a Run controller only after the first run.
        let start = format!("{API}/apps/job/runs?wait=true&retention=10s");
        eventually("the job to succeed", || async {
            let run = site.request(0, "POST", &start, &Value::Null).await?;
            ensure!(run["state"] == "Succeeded", "{run}");
            Ok(())
        })
        .await?;
        Ok(site)
    }

    /// How often the run with this token has executed.
    pub(super) fn executions(&self, token: usize) -> Result<u32> {
        match fs::metadata(self.cluster.path("ledger").join(token.to_string())) {
            Ok(file) => Ok(u32::try_from(file.len())?),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            Err(error) => Err(error.into()),
        }
    }

    /// The stored Runs.
    pub(super) async fn runs(&self) -> Result<Vec<coracle_apps_types::Run>> {
        let mut list = self.request(0, "GET", RUNS, &Value::Null).await?;
        Ok(serde_json::from_value(list["items"].take())?)
    }

    /// The machines that are this target at the moment.
    pub(super) async fn find(&self, target: Target, choice: usize) -> Result<Vec<usize>> {
        Ok(match target {
            Target::RaftLeader => vec![eventually("a Raft leader", || self.raft_leader()).await?],
            Target::Controller => vec![eventually("a Run controller", || self.controller(0)).await?],
            Target::Agent => vec![AGENT_MACHINES[choice % AGENT_MACHINES.len()]],
            Target::ServerAndAgents => {
                let mut servers = (0..SERVERS.len()).map(|offset| (choice + offset) % SERVERS.len());
                let server = servers.find(|server| matches!(self.hosts[server], Host::Simulated(_)));
                vec![server.context("no server has a simulated disk")?, AGENT_MACHINES[0], AGENT_MACHINES[1]]
            }
            Target::Everything => (0..MACHINES.len()).collect(),
        })
    }

    /// The agent that executes the most runs.
    pub(super) async fn busiest_node(&self) -> Result<usize> {
        let runs = eventually("the list of Runs", || self.runs()).await?;
        let load = |machine: &usize| {
            let attempts = runs.iter().filter_map(|run| run.status.attempt.as_ref());
            attempts.filter(|attempt| attempt.node == MACHINES[*machine]).count()
        };
        AGENT_MACHINES.into_iter().max_by_key(load).context("no agent")
    }

    pub(super) fn strike(&mut self, fault: Fault, machines: &[usize]) -> Result<Outage> {
        if fault != Fault::Kill {
            for &machine in machines {
                self.network.isolate(machine);
            }
        }

        let mut stopped = Vec::new();
        if fault != Fault::Partition {
            for &machine in machines {
                stopped.push((machine, self.stop(machine)?));
            }
        }
        Ok(Outage { fault, stopped })
    }

    /// Waits until another server has taken the Lease of a struck one.
    ///
    /// Unless `awaits_expiry`, this releases the Lease. Its holder does not know that, as if its process had been
    /// paused.
    pub(super) async fn replace_controller(&self, struck: usize, awaits_expiry: bool) -> Result<()> {
        let other = (struck + 1) % SERVERS.len();
        if !awaits_expiry {
            let release = json!({"spec": {"holderIdentity": ""}});
            eventually("the Lease to be released", || self.request(other, "PATCH", LEASE, &release)).await?;
        }
        eventually("another Run controller", || async {
            ensure!(self.controller(other).await? != struck, "the Lease has not expired");
            Ok(())
        })
        .await
    }

    /// Restores the network, boots the stopped machines, and waits for the servers. `seed` selects the lost writes.
    pub(super) async fn heal(&mut self, outage: Outage, seed: u64) -> Result<()> {
        self.network.heal();
        let mut rng = StdRng::seed_from_u64(seed);
        for (machine, disk) in outage.stopped {
            match (outage.fault, disk) {
                (Fault::PowerCut, Some(disk)) => cut_power(disk, &mut rng)?,
                (Fault::PowerCut, None) => bail!("{} has no simulated disk", MACHINES[machine]),
                // The kernel still has everything that a killed process wrote.
                (_, Some(disk)) => disk.cut_power(&mut || true)?,
                (_, None) => {}
            }
            self.boot(machine, &[])?;
        }

        self.wait_for_hosts()?;
        for server in &self.servers {
            eventually("a server to be ready", || async {
                let (code, text) = send_json(server, "GET", "/readyz", &Value::Null).await?;
                ensure!(code == 200, "{text}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Kills all machines. Fails if one has exited or panicked.
    pub(super) fn stop_all(&mut self) -> Result<()> {
        (0..MACHINES.len()).try_for_each(|machine| self.stop(machine).map(drop))
    }

    fn join_machines(&mut self) -> Result<()> {
        let url = format!("https://{}:6443", address(0));
        for server in 0..SERVERS.len() {
            let mut command = self.command(server);
            if server > 0 {
                let token = output(self.cluster.data_dir(), &["join-token", "create"]);
                command.args(["--join", &url, "--token", &token]);
            }
            self.hosts.insert(server, Host::Plain(Process::try_start(&mut command)?));
            self.servers.push(self.cluster.client_of(server));
        }

        let token = self.cluster.token();
        for agent in AGENT_MACHINES {
            self.boot(agent, &["--server", &url, "--token", &token])?;
        }
        self.wait_for_hosts()
    }

    /// Returns once each server applies the policy.
    async fn mount_ledger(&self) -> Result<()> {
        let ledger = self.cluster.path("ledger");
        fs::create_dir(&ledger)?;
        // Modules run as a user other than root.
        fs::set_permissions(&ledger, Permissions::from_mode(0o777))?;
        self.cluster.apply_eventually(&LEDGER_POLICY.replace("DIRECTORY", &ledger.to_string_lossy())).await?;

        let pod = json!({
            "metadata": {"name": "trial", "labels": {"apps.coracle.dev/runner": "trial"}},
            "spec": {"automountServiceAccountToken": false, "containers": [{"name": "c", "image": "trial"}]},
        });
        let path = "/api/v1/namespaces/default/pods?dryRun=All";
        for server in 0..SERVERS.len() {
            eventually("the policy to take effect", || async {
                let admitted = self.request(server, "POST", path, &pod).await?;
                ensure!(admitted["spec"]["volumes"][0]["name"] == "ledger", "{admitted}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Starts a machine on a simulated disk, without waiting for it.
    fn boot(&mut self, machine: usize, flags: &[&str]) -> Result<()> {
        let mut command = self.command(machine);
        command.args(flags);
        let booted = Machine::boot(&self.cluster.data(MACHINES[machine]), command, u64::MAX)?;
        self.hosts.insert(machine, Host::Simulated(booted));
        Ok(())
    }

    fn command(&self, machine: usize) -> Command {
        let name = MACHINES[machine];
        let address = address(machine);
        let command = if AGENT_MACHINES.contains(&machine) {
            self.cluster.agent_command(name, &["--node-ip", &address, "--allow-host-path"])
        } else {
            self.cluster.server_command(name, &["--bind-address", &address, "--backup-interval=0s"])
        };
        self.network.wrap(machine, &command)
    }

    fn wait_for_hosts(&mut self) -> Result<()> {
        for (&machine, host) in &mut self.hosts {
            ensure!(host.process().has_started()?, "{} failed to start", MACHINES[machine]);
        }
        Ok(())
    }

    /// Kills a machine, and returns its disk if that is simulated.
    fn stop(&mut self, machine: usize) -> Result<Option<SimulatedDisk>> {
        let name = MACHINES[machine];
        let mut host = self.hosts.remove(&machine).with_context(|| format!("{name} is not running"))?;
        ensure!(host.process().child.try_wait()?.is_none(), "{name} has exited");
        ensure!(!host.process().output().contains(" panicked at "), "{name} has panicked");
        Ok(match host {
            Host::Plain(_) => None,
            Host::Simulated(booted) => Some(booted.halt()),
        })
    }

    async fn raft_leader(&self) -> Result<usize> {
        for (server, client) in self.servers.iter().enumerate() {
            let (_, metrics) = send_json(client, "GET", "/metrics", &Value::Null).await?;
            if metrics.contains("\netcd_server_is_leader 1\n") {
                return Ok(server);
            }
        }
        bail!("no server is the leader")
    }

    /// The holder of the Run controller's Lease, as `server` reports it.
    async fn controller(&self, server: usize) -> Result<usize> {
        let lease = self.request(server, "GET", LEASE, &Value::Null).await?;
        for (machine, name) in SERVERS.into_iter().enumerate() {
            if lease["spec"]["holderIdentity"]
                == fs::read_to_string(self.cluster.data(name).join("identity"))?
            {
                return Ok(machine);
            }
        }
        bail!("no server holds the Lease: {lease}")
    }

    async fn request(&self, server: usize, method: &str, path: &str, body: &Value) -> Result<Value> {
        let (code, text) = send_json(&self.servers[server], method, path, body).await?;
        ensure!(code < 300, "{method} {path}: {code}: {text}");
        Ok(serde_json::from_str(&text)?)
    }
}

impl Host {
    fn process(&mut self) -> &mut Process {
        match self {
            Self::Plain(process) => process,
            Self::Simulated(machine) => &mut machine.process,
        }
    }
}
