//! Pod lifecycle scenarios: scripted events, with the plan after each step.
//!
//! Each file in `scenarios/` is a list of blocks: a command, `----`, what it prints, an empty line. The
//! runner plays kubelet and runtime: `run` executes plans until nothing is left to do and prints the actions,
//! the events and the status. With `REWRITE_SCENARIOS=1` in the environment the files are regenerated from
//! the actual output.

use std::fmt::Write as _;
use std::path::PathBuf;

use coracle_objects::pod::health::{self, FailureReason};
use coracle_objects::pod::reason;
use coracle_objects::pod::resources::Resources;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodStatus, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

use super::backoff::{Failure, ImageFault, MOUNT, add_millis, add_seconds};
use super::probe::{ContainerProbes, ProbeKind};
use super::*;

/// A pod, its node and its runtime.
struct World {
    pod: Pod,
    gone: bool,
    status: PodStatus,
    sandboxes: Vec<Sandbox>,
    containers: Vec<ContainerRecord>,
    memory: PodSyncState,
    now: Timestamp,
    next_id: u32,
    /// The requests of the node's other pods.
    others: Resources,
    /// Steps that fail, as `pull web`, `create web`, `start web`, `mount`.
    failing: Vec<String>,
}

impl World {
    fn new(spec: Value) -> Self {
        let pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns", "uid": "u", "generation": 1},
            "spec": spec,
        }))
        .unwrap();
        let now = Timestamp::from_second(1_000_000).unwrap();
        Self {
            pod,
            gone: false,
            status: PodStatus { phase: Some("Pending".into()), ..Default::default() },
            sandboxes: Vec::new(),
            containers: Vec::new(),
            memory: PodSyncState { first_seen: Some(now), ..Default::default() },
            now,
            next_id: 0,
            others: Resources::default(),
            failing: Vec::new(),
        }
    }

    fn plan(&mut self) -> Plan {
        self.memory.observe_restart_all(self.pod.spec.as_ref().unwrap(), &self.containers, self.now);
        let node = NodeFacts {
            name: "n".into(),
            host_ips: vec!["127.0.0.1".into()],
            runtime_name: "coracle".into(),
            allocatable_cpu_milli: 4000,
            allocatable_memory: 1 << 30,
            ..Default::default()
        };
        let ephemeral = ephemeral_containers(self.pod.spec.as_ref().unwrap());
        plan(&PodView {
            pod: &self.pod,
            ephemeral: &ephemeral,
            others: &self.others,
            gone: self.gone,
            status: &self.status,
            node: &node,
            sandboxes: &self.sandboxes,
            containers: &self.containers,
            state: &self.memory,
            now: self.now,
        })
    }

    fn command(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            ["run"] => return self.run(),
            ["exit", name, code] => self.exit(name, code.parse().unwrap()),
            ["advance", seconds] => {
                self.now = add_seconds(self.now, seconds.parse().unwrap());
            }
            ["fail", step @ ..] => self.failing.push(step.join(" ")),
            ["heal"] => self.failing.clear(),
            ["delete", grace] => {
                self.pod.metadata.deletion_timestamp = Some(Time(self.now));
                self.pod.metadata.deletion_grace_period_seconds = Some(grace.parse().unwrap());
            }
            ["evict", grace, message @ ..] => {
                let message = message.join(" ");
                let grace_s = grace.parse().unwrap();
                self.memory.eviction =
                    Some(Eviction { reason: reason::EVICTED, message, grace_s, is_rejection: false });
            }
            ["resize", name, cpu] => {
                let spec = self.pod.spec.as_mut().unwrap();
                let container = spec.containers.iter_mut().find(|c| c.name == *name).unwrap();
                let resources = json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu}});
                container.resources = serde_json::from_value(resources).unwrap();
            }
            ["others", milli] => self.others.milli_cpu = milli.parse().unwrap(),
            ["debug", name] => {
                let container = json!([{"name": name, "image": "busybox"}]);
                self.pod.spec.as_mut().unwrap().ephemeral_containers =
                    serde_json::from_value(container).unwrap();
            }
            ["gone"] => self.gone = true,
            ["probe", name, kind, result] => self.probe(name, kind, *result == "ok"),
            ["crash", "runtime"] => {
                self.sandboxes.clear();
                self.containers.clear();
            }
            ["stop", "runtime"] => {
                for sandbox in &mut self.sandboxes {
                    sandbox.ready = false;
                }
                let names: Vec<String> = self.running().map(|c| c.name.clone()).collect();
                for name in names {
                    self.exit(&name, 255);
                }
            }
            ["restart", "kubelet"] => {
                self.memory = PodSyncState { first_seen: Some(self.now), ..Default::default() };
            }
            other => panic!("no such command: {other:?}"),
        }
        String::new()
    }

    fn running(&self) -> impl Iterator<Item = &ContainerRecord> {
        self.containers.iter().filter(|c| c.state == ContainerPhase::Running)
    }

    fn exit(&mut self, name: &str, code: i32) {
        let running = |c: &&mut ContainerRecord| c.name == name && c.state == ContainerPhase::Running;
        let record = self.containers.iter_mut().find(running).unwrap();
        record.state = ContainerPhase::Exited;
        record.exit_code = code;
        record.finished_at = Some(self.now);
    }

    fn probe(&mut self, name: &str, kind: &str, success: bool) {
        let id = self.running().find(|c| c.name == name).map(|c| c.id.clone()).unwrap();
        let container = self.container(name);
        let kind = ProbeKind::ALL.into_iter().find(|k| k.title().to_lowercase() == kind).unwrap();
        let probe = kind.of(&container).unwrap().clone();
        self.memory.probes.get_mut(&id).unwrap().record(kind, &probe, success);
    }

    fn container(&self, name: &str) -> Container {
        let spec = self.pod.spec.as_ref().unwrap();
        let ephemeral = ephemeral_containers(spec);
        containers(spec).map(|(_, c)| c).chain(&ephemeral).find(|c| c.name == name).unwrap().clone()
    }

    /// Executes plans until one has no actions.
    fn run(&mut self) -> String {
        let mut out = String::new();
        for _ in 0..20 {
            let plan = self.plan();
            for event in &plan.events {
                writeln!(out, "event {}: {}", event.reason, event.message).unwrap();
                self.memory.announced.insert(event.container.clone(), event.until);
            }
            if let Some(status) = &plan.status {
                self.status = status.clone();
            }
            if plan.actions.is_empty() {
                self.print_rest(&plan, &mut out);
                return out;
            }
            let mut skip: Option<String> = None;
            for action in &plan.actions {
                if skip.is_none() {
                    writeln!(out, "{action}").unwrap();
                    skip = self.execute(action).err();
                }
            }
            if let Some(failure) = skip {
                writeln!(out, "! {failure} failed").unwrap();
            }
        }
        panic!("the plan does not converge:\n{out}");
    }

    fn print_rest(&self, plan: &Plan, out: &mut String) {
        if plan.finished {
            writeln!(out, "finished").unwrap();
            return;
        }
        let status = &self.status;
        let phase = status.phase.as_deref().unwrap_or("-");
        let ready = status.conditions.iter().flatten().find(|c| c.type_ == "Ready");
        let ready = ready.map_or("-", |c| c.status.as_str());
        let reason = status.reason.as_deref().map(|r| format!(" {r}")).unwrap_or_default();
        writeln!(out, "= {phase}{reason} ready={ready}").unwrap();
        for condition in status.conditions.iter().flatten().filter(|c| c.type_.starts_with("PodResize")) {
            let why = condition.reason.as_deref();
            let message = condition.message.as_deref();
            let why = why.unwrap_or_default();
            let message = message.unwrap_or_default();
            writeln!(out, "  {} {why} {message}", condition.type_).unwrap();
        }
        let init = status.init_container_statuses.iter().flatten();
        let ephemeral = status.ephemeral_container_statuses.iter().flatten();
        for container in init.chain(status.container_statuses.iter().flatten()).chain(ephemeral) {
            writeln!(out, "  {}", describe(container)).unwrap();
        }
        if let Some(at) = plan.requeue_at {
            let seconds = backoff::seconds_between(self.now, at);
            writeln!(out, "  again in {seconds}s").unwrap();
        }
    }

    fn execute(&mut self, action: &Action) -> Result<(), String> {
        match action {
            Action::MountVolumes => self.mount(),
            Action::UnmountVolumes => {
                self.memory.volumes = Volumes::Unmounted;
                Ok(())
            }
            Action::CreateSandbox { attempt } => {
                let id = format!("s{attempt}");
                let ips = vec!["10.1.0.1".to_owned()];
                let created_at = self.now;
                self.sandboxes.push(Sandbox { id, attempt: *attempt, ready: true, created_at, ips });
                Ok(())
            }
            Action::EnsureImage { container } => self.step("pull", container, reason::ERR_IMAGE_PULL),
            Action::PrepareContainer { container } => {
                self.memory.prepared.insert(container.clone());
                Ok(())
            }
            Action::CreateContainer { container, attempt } => {
                self.step("compile", container, reason::COMPILING)?;
                self.step("create", container, reason::CREATE_CONTAINER_ERROR)?;
                self.create(container, *attempt);
                Ok(())
            }
            Action::StartContainer { container } => {
                self.step("start", container, reason::RUN_CONTAINER_ERROR)?;
                self.start(container);
                Ok(())
            }
            Action::ResizeContainer { id, container } => {
                let resources = self.container(container).resources.unwrap();
                self.memory.applied.insert(id.clone(), Box::new(resources));
                Ok(())
            }
            Action::StopContainers(stops) => {
                self.now = add_millis(self.now, 1);
                for stop in stops {
                    self.exit(&stop.container, 143);
                }
                Ok(())
            }
            Action::RemoveContainer { id } => {
                self.containers.retain(|c| &c.id != id);
                Ok(())
            }
            Action::StopSandbox { id } => {
                self.sandboxes.iter_mut().filter(|s| &s.id == id).for_each(|s| s.ready = false);
                Ok(())
            }
            Action::RemoveSandbox { id } => {
                self.sandboxes.retain(|s| &s.id != id);
                self.containers.retain(|c| &c.sandbox_id != id);
                Ok(())
            }
            Action::DeletePod => {
                self.memory.delete = ApiDelete::Sent;
                Ok(())
            }
        }
    }

    fn mount(&mut self) -> Result<(), String> {
        if self.failing.contains(&"mount".to_owned()) {
            let message = "no such thing".to_owned();
            let failure = Failure::after(None, MOUNT, reason::FAILED_MOUNT, message, self.now);
            self.memory.volumes = Volumes::Failed(failure);
            return Err("mount".to_owned());
        }
        self.memory.volumes = Volumes::Mounted;
        Ok(())
    }

    fn step(&mut self, what: &str, container: &str, why: &'static str) -> Result<(), String> {
        let step = format!("{what} {container}");
        if !self.failing.contains(&step) {
            return Ok(());
        }
        self.memory.record_start_failure(container, why, "no such thing".to_owned(), self.now);
        Err(step)
    }

    fn create(&mut self, name: &str, attempt: u32) {
        self.next_id += 1;
        let container = self.container(name);
        self.containers.push(ContainerRecord {
            id: format!("c{}", self.next_id),
            sandbox_id: self.sandboxes.last().unwrap().id.clone(),
            name: name.to_owned(),
            attempt,
            state: ContainerPhase::Created,
            created_at: self.now,
            started_at: None,
            finished_at: None,
            exit_code: 0,
            reason: String::new(),
            message: String::new(),
            image: container.image.clone().unwrap_or_default(),
            image_id: "sha256:1".to_owned(),
            hash: spec_hash(&container),
        });
    }

    fn start(&mut self, name: &str) {
        let ends = self.containers.iter().filter(|c| c.name == name);
        let previous = ends.filter_map(|c| c.finished_at).max();
        let probes = ContainerProbes::new(&self.container(name), false, false);
        let resources = self.container(name).resources.unwrap_or_default();
        let record = self.containers.last_mut().unwrap();
        self.memory.applied.insert(record.id.clone(), Box::new(resources));
        record.state = ContainerPhase::Running;
        record.started_at = Some(self.now);
        if !probes.is_empty() {
            self.memory.probes.insert(record.id.clone(), probes);
        }
        self.memory.record_start(name, previous, self.now);
    }
}

/// `web running restarts=1 ready last=Error(1)`.
fn describe(status: &ContainerStatus) -> String {
    let mut out = status.name.clone();
    let state = status.state.as_ref().unwrap();
    if state.running.is_some() {
        out.push_str(" running");
    }
    if let Some(waiting) = &state.waiting {
        write!(out, " waiting={}", waiting.reason.as_deref().unwrap_or_default()).unwrap();
    }
    if let Some(end) = &state.terminated {
        let why = end.reason.as_deref().unwrap_or_default();
        write!(out, " terminated={why}({})", end.exit_code).unwrap();
    }
    write!(out, " restarts={}", status.restart_count).unwrap();
    if status.ready {
        out.push_str(" ready");
    }
    let limits = status.resources.as_ref().and_then(|resources| resources.limits.as_ref());
    if let Some(cpu) = limits.and_then(|limits| limits.get("cpu")) {
        write!(out, " cpu={}", cpu.0).unwrap();
    }
    if let Some(end) = status.last_state.as_ref().and_then(|s| s.terminated.as_ref()) {
        let why = end.reason.as_deref().unwrap_or_default();
        write!(out, " last={why}({})", end.exit_code).unwrap();
    }
    out
}

fn directory() -> PathBuf {
    PathBuf::from(env!("CORACLE_ROOT")).join("crates/node/kubelet/src/plan/scenarios")
}

fn play(name: &str, spec: Value) {
    let path = directory().join(format!("{name}.txt"));
    let text = std::fs::read_to_string(&path).unwrap();
    let mut world = World::new(spec);
    let mut played = String::new();
    for block in text.trim_end().split("\n\n") {
        let command = block.lines().next().unwrap_or_default();
        let printed = world.command(command);
        write!(played, "{command}\n----\n{printed}\n").unwrap();
    }
    let played = format!("{}\n", played.trim_end());
    if std::env::var_os("REWRITE_SCENARIOS").is_some() {
        std::fs::write(&path, played).unwrap();
        return;
    }
    assert_eq!(played, text, "{}", path.display());
}

fn one_container(policy: &str) -> Value {
    json!({"restartPolicy": policy, "terminationGracePeriodSeconds": 30,
           "containers": [{"name": "web", "image": "web:1"}]})
}

#[test]
fn a_pod_starts_crashes_and_is_deleted() {
    play("always", one_container("Always"));
}

#[test]
fn restart_policy_never_runs_once() {
    play("never", one_container("Never"));
}

#[test]
fn restarted_container_sees_updated_volumes() {
    let mut spec = one_container("Always");
    spec["volumes"] = json!([{"name": "v", "configMap": {"name": "m"}}]);
    play("volumes", spec);
}

#[test]
fn image_pull_failures() {
    play("pull", one_container("Always"));
}

#[test]
fn init_containers_and_sidecars() {
    play(
        "init",
        json!({"restartPolicy": "Always", "terminationGracePeriodSeconds": 5,
               "initContainers": [{"name": "first", "image": "a:1"},
                                  {"name": "side", "image": "b:1", "restartPolicy": "Always"}],
               "containers": [{"name": "web", "image": "web:1"}]}),
    );
}

#[test]
fn sidecars_share_grace_period_and_stop_in_reverse_order() {
    play(
        "sidecars",
        json!({"restartPolicy": "Always", "terminationGracePeriodSeconds": 6,
               "initContainers": [{"name": "log", "image": "a:1", "restartPolicy": "Always"},
                                  {"name": "mesh", "image": "b:1", "restartPolicy": "Always"}],
               "containers": [{"name": "web", "image": "web:1"}, {"name": "api", "image": "api:1"}]}),
    );
}

#[test]
fn probes_control_readiness_and_restarts() {
    play(
        "probes",
        json!({"restartPolicy": "Always", "terminationGracePeriodSeconds": 30,
               "containers": [{"name": "web", "image": "web:1",
                               "readinessProbe": {"httpGet": {"port": 80}, "failureThreshold": 1},
                               "livenessProbe": {"httpGet": {"port": 80}, "failureThreshold": 2,
                                                 "terminationGracePeriodSeconds": 3}}]}),
    );
}

#[test]
fn only_regular_containers_show_that_they_are_compiling() {
    let mut spec = one_container("Never");
    let status = |spec: &Value, name| {
        let mut world = World::new(spec.clone());
        world.command(&format!("fail compile {name}"));
        world.command("run")
    };
    assert!(status(&spec, "web").contains("web waiting=Compiling"));
    spec["initContainers"] = json!([{"name": "first", "image": "first"}]);
    assert!(status(&spec, "first").contains("first waiting=PodInitializing"));
}

#[test]
fn restarts_of_kubelet_and_runtime() {
    play("restarts", one_container("Always"));
}

#[test]
fn active_deadline_terminates_pod() {
    let mut spec = one_container("Always");
    spec["activeDeadlineSeconds"] = json!(60);
    play("deadline", spec);
}

#[test]
fn eviction_terminates_pod() {
    play("evicted", one_container("Always"));
}

#[test]
fn running_containers_are_resized() {
    let mut spec = one_container("Always");
    spec["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "1"}});
    play("resize", spec);
}

#[test]
fn resize_policy_restarts_container() {
    let mut spec = one_container("Always");
    spec["containers"][0]["resizePolicy"] =
        json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    play("resize_restart", spec);
}

#[test]
fn running_container_reports_empty_resources() {
    let mut world = World::new(one_container("Always"));
    world.command("run");
    let web = &world.status.container_statuses.as_ref().unwrap()[0];
    assert_eq!(web.resources, Some(ResourceRequirements::default()));
    assert_eq!(web.allocated_resources, None);
}

#[test]
fn ephemeral_containers_run_once_alongside_others() {
    play("debug", one_container("Always"));
}

/// Gives a container `restartPolicy: Never` and one restart rule.
fn with_rule(container: Value, action: &str, operator: &str, code: i32) -> Value {
    let mut container = container;
    container["restartPolicy"] = json!("Never");
    container["restartPolicyRules"] =
        json!([{"action": action, "exitCodes": {"operator": operator, "values": [code]}}]);
    container
}

#[test]
fn exit_codes_control_restarts() {
    let web = with_rule(json!({"name": "web", "image": "web:1"}), "Restart", "In", 42);
    let job = with_rule(json!({"name": "job", "image": "job:1"}), "Restart", "NotIn", 7);
    play("restart_rules", json!({"restartPolicy": "Always", "containers": [web, job]}));
}

/// A pod whose container `web` restarts all containers when it exits with code 42.
fn restarting_all() -> Value {
    let web = with_rule(json!({"name": "web", "image": "web:1"}), "RestartAllContainers", "In", 42);
    json!({"restartPolicy": "Never",
           "initContainers": [{"name": "first", "image": "a:1"}],
           "containers": [web, {"name": "other", "image": "other:1"}]})
}

#[test]
fn one_container_restarts_all() {
    play("restart_all", restarting_all());
}

#[test]
fn restart_all_runs_exactly_once_across_kubelet_restart() {
    play("restart_all_kubelet", restarting_all());
}

#[test]
fn restart_all_includes_containers_started_before_exit_was_observed() {
    let mut world = World::new(restarting_all());
    for command in ["run", "exit first 0", "run", "exit web 42", "advance 1"] {
        world.command(command);
    }
    let late = world.containers.iter_mut().find(|record| record.name == "other").unwrap();
    late.created_at = world.now;
    world.command("advance 1");
    let actions: Vec<String> = world.plan().actions.iter().map(ToString::to_string).collect();
    assert_eq!(actions, ["stop c3 in 0s"]);
}

#[test]
fn restart_all_sets_condition() {
    let mut world = World::new(restarting_all());
    let restarting = |status: &PodStatus| {
        let mut conditions = status.conditions.iter().flatten();
        conditions.find(|one| one.type_ == "AllContainersRestarting").map(|one| one.status.clone())
    };
    for command in ["run", "exit first 0", "run", "advance 60"] {
        world.command(command);
    }
    assert_eq!(restarting(&world.status).as_deref(), Some("False"));
    world.command("exit web 42");
    assert_eq!(restarting(&world.plan().status.unwrap()).as_deref(), Some("True"));
    world.command("run");
    assert_eq!(restarting(&world.status).as_deref(), Some("False"));
}

#[test]
fn missing_volume_blocks_new_and_restarting_containers() {
    for history in [&[][..], &["run", "exit web 3"][..]] {
        let mut world = World::new(one_container("Always"));
        for command in history {
            world.command(command);
        }
        let failure = Failure::after(None, MOUNT, reason::VOLUME_MISSING, "restore it".to_owned(), world.now);
        world.memory.volumes = Volumes::Failed(failure);
        let plan = world.plan();
        assert!(!plan.actions.iter().any(|action| matches!(action, Action::CreateContainer { .. })));
        let state = json!(plan.status)["containerStatuses"][0]["state"].clone();
        assert_eq!(state, json!({"waiting": {"reason": "VolumeMissing", "message": "restore it"}}));
    }
}

#[test]
fn failed_mount_explains_why_a_container_is_not_created() {
    let mut world = World::new(one_container("Always"));
    let failure = Failure::after(None, MOUNT, reason::FAILED_MOUNT, "denied".to_owned(), world.now);
    world.memory.volumes = Volumes::Failed(failure);
    let state = json!(world.plan().status)["containerStatuses"][0]["state"].clone();
    assert_eq!(state, json!({"waiting": {"reason": "ContainerCreating", "message": "denied"}}));
}

#[test]
fn status_reports_volume_mounts() {
    let mut spec = one_container("Always");
    spec["containers"][0]["volumeMounts"] =
        json!([{"name": "a", "mountPath": "/a", "readOnly": true}, {"name": "b", "mountPath": "/b"}]);
    let mut world = World::new(spec);
    world.command("run");
    let reported = &world.status.container_statuses.as_ref().unwrap()[0].volume_mounts;
    let expected = json!([
        {"name": "a", "mountPath": "/a", "readOnly": true, "recursiveReadOnly": "Disabled"},
        {"name": "b", "mountPath": "/b"},
    ]);
    assert_eq!(serde_json::to_value(reported).unwrap(), expected);
}

#[test]
fn planning_is_deterministic() {
    let mut world = World::new(one_container("Always"));
    assert_eq!(world.plan(), world.plan());
}

#[test]
fn preassigned_pod_is_marked_scheduled() {
    let mut world = World::new(one_container("Always"));
    world.command("run");
    let conditions = world.status.conditions.iter().flatten();
    let scheduled: Vec<&str> =
        conditions.filter(|c| c.type_ == "PodScheduled").map(|c| c.status.as_str()).collect();
    assert_eq!(scheduled, ["True"]);
}

#[test]
fn preserves_transition_times_and_foreign_conditions() {
    let mut world = World::new(one_container("Always"));
    world.status.conditions = serde_json::from_value(json!([
        {"type": "PodScheduled", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}
    ]))
    .unwrap();
    world.command("run");
    let before = world.status.clone();
    world.command("advance 100");
    world.command("run");
    assert_eq!(world.status, before);
    let kinds: Vec<&str> = before.conditions.iter().flatten().map(|c| c.type_.as_str()).collect();
    assert_eq!(
        kinds,
        ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"]
    );
    assert_eq!(before.pod_ip.as_deref(), Some("10.1.0.1"));
    assert_eq!(before.observed_generation, Some(1));
}

#[test]
fn held_pod_prepares_or_stops_but_retains_its_volumes() {
    let mut world = World::new(json!({"containers": [{"name": "web", "image": "web:1"}]}));
    world.memory.hold = Some(Hold::Preparing);
    world.run();
    assert!(world.memory.prepared.contains("web") && world.sandboxes.is_empty());
    for (hold, running) in [(Some(Hold::Waiting), 0), (None, 1), (Some(Hold::Suspended), 0), (None, 1)] {
        world.memory.hold = hold;
        world.run();
        assert_eq!(world.running().count(), running, "{hold:?}");
        assert_eq!(world.sandboxes.iter().filter(|sandbox| sandbox.ready).count(), running, "{hold:?}");
        assert_eq!(world.memory.volumes, Volumes::Mounted);
    }
}

#[test]
fn autonomous_shutdown_stops_a_pod_without_failing_it() {
    let mut world = World::new(one_container("Always"));
    world.run();
    world.memory.eviction =
        Some(Eviction { reason: "Terminated", message: String::new(), grace_s: 1, is_rejection: false });
    world.memory.hold = Some(Hold::Shutdown);
    world.run();
    assert_eq!((world.running().count(), world.status.phase.as_deref()), (0, Some("Running")));
    assert_eq!(world.memory.volumes, Volumes::Mounted);
    let unmet = world.status.conditions.iter().flatten().filter(|one| one.status != "True");
    assert_eq!(unmet.map(|one| one.type_.as_str()).collect::<Vec<_>>(), ["Ready"]);
}

#[test]
fn status_reports_the_kind_of_a_pull_error_while_it_lasts() {
    let failure = |world: &World| health::status_failure(&world.status, false).map(|failure| failure.reason);
    for hold in [None, Some(Hold::Preparing)] {
        let mut world = World::new(json!({"containers": [{"name": "web", "image": "web:1"}]}));
        world.memory.hold = hold;
        world.command("fail pull web");
        world.run();
        assert_eq!(failure(&world), Some(FailureReason::RegistryUnavailable), "{hold:?}");

        world.memory.failures.get_mut("web").unwrap().image_fault = Some(ImageFault::Invalid);
        world.run();
        assert_eq!(failure(&world), Some(FailureReason::InvalidImage), "{hold:?}");

        world.memory.hold = None;
        world.command("heal");
        world.command("advance 10");
        world.run();
        let mut conditions = world.status.conditions.iter().flatten();
        assert!(conditions.all(|condition| condition.type_ != health::IMAGE_PULL_FAILING), "{hold:?}");
    }
}
