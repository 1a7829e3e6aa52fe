//! Runs plans against a cluster in memory. Each plan sees only the stored objects, as it does after a failover.

use coracle_upgrade_types::MachinePhase::{
    Done, Downloaded, Downloading, Failed, Rejected, Trying, WaitingForDisk,
};
use coracle_upgrade_types::Reason;
use serde_json::{Value, from_value, json};

use super::*;

const OLD: &str = "0.2.0";
const NEW: &str = "0.3.0";

/// Machines whose names begin with `m` are servers. The time starts at midnight.
struct Cluster {
    snapshot: Snapshot,
    now: Timestamp,
}

impl Cluster {
    fn new(names: &str) -> Self {
        let mut cluster = Self { snapshot: Snapshot::default(), now: Timestamp::UNIX_EPOCH };
        for name in names.split(' ') {
            let id = if name.starts_with('m') { MachineId::Server(name) } else { MachineId::Node(name) };
            let machine = json!({"metadata": {"name": id.object_name()}, "status": {"version": OLD}});
            cluster.snapshot.machines.push(Arc::new(from_value(machine).unwrap()));
            cluster.set_ready(name, "True");
        }
        cluster
    }

    /// Creates an Upgrade to `NEW`. Without servers, nodes can run any version.
    fn create(&mut self, mut spec: Value) {
        spec["version"] = NEW.into();
        let name = format!("u{:02}", self.snapshot.upgrades.len());
        let upgrade = json!({"metadata": {"name": name, "uid": name}, "spec": spec});
        self.snapshot.upgrades.push(Arc::new(from_value(upgrade).unwrap()));
        self.settle();
    }

    fn set_ready(&mut self, name: &str, status: &str) {
        let node = json!({
            "metadata": {"name": name, "labels": {"name": name}},
            "status": {"conditions": [{"type": "Ready", "status": status}]},
        });
        self.snapshot.nodes.insert(name.to_owned(), Arc::new(from_value(node).unwrap()));
        self.settle();
    }

    fn machine(&mut self, name: &str) -> &mut MachineUpgrade {
        let is_named = |machine: &&mut Arc<MachineUpgrade>| {
            object::name(&machine.metadata).ends_with(&format!("-{name}"))
        };
        Arc::make_mut(self.snapshot.machines.iter_mut().find(is_named).unwrap())
    }

    fn report(&mut self, name: &str, phases: &[MachinePhase]) {
        for phase in phases {
            let machine = self.machine(name);
            let order = machine.spec.order.clone().unwrap();
            assert_ne!(order.step, Step::Wait, "{name}");
            assert!(*phase != Trying || order.step == Step::Restart, "{name}");
            if *phase == Done {
                machine.status.version = if order.installs(NEW) { NEW } else { OLD }.to_owned();
            }
            machine.status.order = order.id;
            machine.status.phase = *phase;
            self.settle();
        }
    }

    fn succeed(&mut self, name: &str) {
        self.report(name, &[Downloading, Downloaded, Trying, Done]);
    }

    /// Advances the time, but plans only when the controller has asked for it.
    fn wait(&mut self, seconds: i64) {
        let end = object::after(self.now, seconds);
        while let Some(at) = plan(&self.snapshot, self.now).requeue_at.filter(|at| *at <= end) {
            self.now = at;
            self.settle();
        }
        self.now = end;
    }

    fn settle(&mut self) {
        for _ in 0..10 {
            let plan = plan(&self.snapshot, self.now);
            if plan.actions.is_empty() {
                return;
            }
            plan.writes().for_each(|write| self.apply(write));
        }
        panic!("the plan does not settle");
    }

    fn apply(&mut self, write: &Write) {
        let Snapshot { upgrades, machines, .. } = &mut self.snapshot;
        let is_target = |metadata| object::name(metadata) == write.name();
        match write {
            Write::Update { part: WrittenPart::Status, object, .. } => {
                let index = upgrades.iter().position(|one| is_target(&one.metadata)).unwrap();
                upgrades[index] = Arc::new(from_value(object.clone()).unwrap());
            }
            Write::Update { object, .. } => {
                let index = machines.iter().position(|one| is_target(&one.metadata)).unwrap();
                machines[index] = Arc::new(from_value(object.clone()).unwrap());
            }
            Write::Patch { patch: Patch::Json(operations), .. } => {
                let index =
                    machines.iter().position(|one| object::name(&one.metadata) == write.name()).unwrap();
                let add = operations.as_array().unwrap().last().unwrap();
                Arc::make_mut(&mut machines[index]).spec = from_value(add["value"].clone()).unwrap();
            }
            _ => upgrades.retain(|one| object::name(&one.metadata) != write.name()),
        }
    }

    /// A letter for each machine: the initial of its step, `+` if it is done, or `-` if it has no order.
    fn steps(&self) -> String {
        let letter = |machine: &Arc<MachineUpgrade>| match &machine.spec.order {
            None => "-".to_owned(),
            Some(_) if machine.progress() == Some(Done) => "+".to_owned(),
            Some(order) => format!("{:?}", order.step)[..1].to_owned(),
        };
        self.snapshot.machines.iter().map(letter).collect()
    }

    fn status(&self, index: usize) -> (Phase, Option<Reason>) {
        let status = &self.snapshot.upgrades[index].status;
        (status.phase, status.reason)
    }
}

#[test]
fn upgrades_servers_then_a_canary_with_pods_then_waves() {
    let mut cluster = Cluster::new("m1 m2 a b c d");
    cluster.snapshot.nodes_with_ready_pods.insert("c".to_owned());
    cluster.create(json!({"waveSize": 2}));
    assert_eq!(cluster.steps(), "DWWWWW");
    for (name, expected) in [
        ("m1", "+DWWWW"),
        ("m2", "++WWDW"),
        ("c", "++DD+W"),
        ("b", "++D++D"),
        ("a", "+++++D"),
        ("d", "++++++"),
    ] {
        assert_eq!(cluster.status(0), (Phase::Progressing, None));
        cluster.succeed(name);
        assert_eq!(cluster.steps(), expected, "{name}");
    }
    assert_eq!(cluster.status(0), (Phase::Complete, None));
}

#[test]
fn a_bad_release_stops_the_upgrade_but_one_bad_device_does_not() {
    // A node whose last report is `Trying` is lost.
    for (outcomes, must_stop) in [
        (&[Failed][..], true),
        (&[Downloading, Rejected, Failed], true),
        (&[Rejected, Rejected, Rejected], true),
        (&[Trying, Trying], true),
        (&[Done, Failed, Failed], true),
        (&[Downloading, Trying, Done], false),
        (&[Done, Failed, Rejected, Rejected, Rejected], false),
        (&[WaitingForDisk, WaitingForDisk, WaitingForDisk, WaitingForDisk], false),
    ] {
        let mut cluster = Cluster::new("a b c d e f");
        cluster.create(json!({"waveSize": 1, "waitSeconds": 180}));
        for (name, outcome) in ["a", "b", "c", "d", "e"].into_iter().zip(outcomes) {
            match outcome {
                Trying => cluster.report(name, &[Downloaded, Trying]),
                _ => cluster.report(name, &[*outcome]),
            }
            if matches!(outcome, Trying | Downloading) {
                cluster.wait(180);
            }
        }
        assert_eq!(cluster.status(0).1 == Some(Reason::TooManyFailures), must_stop, "{outcomes:?}");
        assert_eq!(cluster.steps().ends_with('-'), must_stop, "{outcomes:?}");
    }
}

// Threat model: Upgrades
#[test]
fn a_node_cannot_pass_or_fail_before_its_turn() {
    for phase in [Done, Failed, Trying] {
        let mut cluster = Cluster::new("a b c");
        cluster.create(json!({}));
        let report = &mut cluster.machine("c").status;
        report.order = "u00".to_owned();
        report.phase = phase;
        cluster.settle();
        assert_eq!(cluster.steps(), "DWW");
    }
}

#[test]
fn deferred_nodes_continue_later() {
    let mut cluster = Cluster::new("a b c d");
    cluster.set_ready("a", "Unknown");
    cluster.create(json!({}));
    cluster.report("b", &[WaitingForDisk]);
    cluster.wait(60);
    cluster.succeed("d");
    assert_eq!(cluster.status(0), (Phase::Waiting, Some(Reason::NodesDeferred)));
    assert_eq!(cluster.snapshot.upgrades[0].status.deferred, 3);

    cluster.wait(400 * 86_400);
    cluster.set_ready("a", "True");
    ["a", "b", "c"].into_iter().for_each(|name| cluster.succeed(name));
    assert_eq!(cluster.status(0), (Phase::Complete, None));
}

#[test]
fn machines_restart_only_in_the_window() {
    let mut cluster = Cluster::new("a b c");
    cluster.create(json!({"window": {"start": "01:00", "end": "02:00"}}));
    cluster.report("a", &[Downloaded]);
    assert_eq!(cluster.steps(), "DWW");
    assert_eq!(cluster.status(0), (Phase::Waiting, Some(Reason::OutsideWindow)));

    cluster.wait(3600);
    cluster.report("a", &[Trying, Done]);
    cluster.report("b", &[Downloaded]);
    assert_eq!(cluster.steps(), "+RD");

    // One node does not use its permission in time, and the other finishes its download late.
    cluster.wait(3600);
    cluster.report("c", &[Downloaded]);
    assert_eq!(cluster.steps(), "+DD");
    cluster.wait(23 * 3600);
    assert_eq!(cluster.steps(), "+RR");
}

#[test]
fn a_server_that_does_not_respond_stops_the_upgrade_unless_the_controller_was_down() {
    let mut cluster = Cluster::new("m a");
    cluster.create(json!({}));
    cluster.now = object::after(cluster.now, 3600);
    cluster.snapshot.started_at = cluster.now;
    cluster.settle();
    assert_eq!(cluster.steps(), "DW");

    cluster.wait(60);
    assert_eq!(cluster.status(0), (Phase::Failed, Some(Reason::ServerFailed)));
    assert_eq!(cluster.steps(), "--");
}

#[test]
fn a_rollback_stops_the_upgrade_and_does_the_nodes_first() {
    let mut cluster = Cluster::new("m a b");
    cluster.create(json!({}));
    cluster.succeed("m");
    cluster.succeed("a");
    cluster.create(json!({"action": "RollBack"}));
    assert_eq!(cluster.status(0), (Phase::Superseded, Some(Reason::Replaced)));
    assert_eq!(cluster.steps(), "WD-");

    cluster.succeed("a");
    cluster.succeed("m");
    assert_eq!(cluster.status(1), (Phase::Complete, None));
}

#[test]
fn a_later_upgrade_takes_over_only_the_machines_that_it_selects() {
    let mut cluster = Cluster::new("a b c");
    cluster.set_ready("b", "Unknown");
    cluster.create(json!({}));
    cluster.create(json!({"nodeSelector": "name in (a, c)"}));
    cluster.report("a", &[Failed]);
    assert_eq!(cluster.steps(), "DW-");
    assert_eq!(cluster.status(0), (Phase::Waiting, Some(Reason::NodesDeferred)));

    // The failed canary does not block the next attempt.
    cluster.create(json!({}));
    assert_eq!(cluster.steps(), "WWD");
    assert_eq!(cluster.status(0).0, Phase::Superseded);

    cluster.snapshot.upgrades.clear();
    cluster.settle();
    assert_eq!(cluster.steps(), "---");
}

#[test]
fn a_server_waits_for_the_trial_of_an_earlier_upgrade() {
    let mut cluster = Cluster::new("m1 m2");
    cluster.machine("m2").status.phase = Trying;
    cluster.create(json!({}));
    cluster.report("m1", &[Downloaded]);
    assert_eq!(cluster.steps(), "DW");

    cluster.machine("m2").status.phase = MachinePhase::Idle;
    cluster.settle();
    assert_eq!(cluster.steps(), "RW");
}

#[test]
fn enforces_the_version_skew_policy() {
    for (machines, server, node, is_node_offline, expected) in [
        ("All", OLD, OLD, false, "DW"),
        ("Servers", OLD, OLD, false, "D-"),
        ("Nodes", NEW, OLD, false, "-D"),
        ("Nodes", OLD, OLD, false, "--"),
        ("Servers", OLD, "0.1.0", false, "--"),
        ("All", OLD, "0.1.0", false, "--"),
        ("All", OLD, "0.1.0", true, "D-"),
        ("All", OLD, "invalid", true, "D-"),
    ] {
        let mut cluster = Cluster::new("m a");
        cluster.machine("m").status.version = server.to_owned();
        cluster.machine("a").status.version = node.to_owned();
        cluster.set_ready("a", if is_node_offline { "Unknown" } else { "True" });
        cluster.create(json!({"machines": machines}));
        assert_eq!(cluster.steps(), expected, "{machines} {server} {node}");
        assert_eq!(cluster.status(0).1 == Some(Reason::VersionSkew), expected == "--");
    }
}

#[test]
fn a_server_can_reboot_while_it_waits_for_the_window() {
    let mut cluster = Cluster::new("m");
    cluster.create(json!({"waitSeconds": 180, "window": {"start": "02:00", "end": "03:00"}}));
    cluster.report("m", &[Downloaded]);
    cluster.wait(3600);
    cluster.report("m", &[Downloading, Downloaded, Downloading]);
    cluster.wait(3600);
    assert_eq!(cluster.status(0), (Phase::Progressing, None));

    cluster.wait(180);
    assert_eq!(cluster.status(0), (Phase::Failed, Some(Reason::ServerFailed)));
}

#[test]
fn the_version_of_a_device_does_not_block_an_upgrade() {
    let mut cluster = Cluster::new("m a");
    cluster.machine("a").status.version = "x".to_owned();
    let node = Arc::make_mut(cluster.snapshot.nodes.get_mut("a").unwrap());
    node.metadata.labels = from_value(json!({"coracle.dev/device": "true"})).unwrap();
    cluster.create(json!({}));
    assert_eq!(cluster.steps(), "D-");
    assert_eq!(cluster.snapshot.upgrades[0].status.skipped, 1);
}

#[test]
fn a_machine_can_finish_the_trial_of_an_earlier_upgrade() {
    let mut cluster = Cluster::new("m");
    cluster.create(json!({}));
    cluster.report("m", &[Downloaded, Trying]);
    cluster.create(json!({"timeoutSeconds": 600}));
    cluster.wait(600);
    assert_eq!(cluster.status(1), (Phase::Progressing, None));

    cluster.wait(60);
    assert_eq!(cluster.status(1), (Phase::Failed, Some(Reason::ServerFailed)));
}

#[test]
fn retains_a_limited_history() {
    let mut cluster = Cluster::new("a");
    (0..=HISTORY_MAX).for_each(|_| cluster.create(json!({"nodeNames": ["missing"]})));
    assert_eq!(cluster.snapshot.upgrades.len(), HISTORY_MAX);
    assert_eq!(object::name(&cluster.snapshot.upgrades[0].metadata), "u01");
}
