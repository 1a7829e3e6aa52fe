//! A network namespace for each machine. The test's own namespace routes between them, and its clients always reach
//! them.
//!
//! While there is a delay, packets between machines take a detour, so that they cost no CPU time otherwise:
//!
//! ```text
//! machine ── router ── enter ── delay.py ── leave ── router ── machine
//! ```

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use coracle_test_support::isolated;

use crate::harness::{Process, spawn_until_line, stdout, wrap};

const ROUTER: &str = "192.0.2.254";
/// Without ARP, a frame is addressed to its sender's MAC address, so both ends of the detour have the same one.
const ROUTER_SETUP: &str = "
    echo 1 > /proc/sys/net/ipv4/ip_forward
    ip link add enter address 02:00:00:00:00:01 type veth peer name near
    ip link add leave address 02:00:00:00:00:01 type veth peer name far
    for link in enter near far leave; do ip link set dev $link arp off up; done
    for link in all leave; do echo 0 > /proc/sys/net/ipv4/conf/$link/rp_filter; done
    nft add table ip faults
    for chain in dropped delayed; do nft add chain ip faults $chain '{ type filter hook forward priority 0; }'; done";

pub(super) struct Network {
    /// The processes that hold the namespaces open.
    namespaces: Vec<Process>,
    wire: Process,
}

/// The address of the machine with this index.
pub(super) fn address(machine: usize) -> String {
    format!("192.0.2.{}", machine + 1)
}

impl Network {
    pub(super) fn new(machines: usize) -> Self {
        sh(&format!("ip address add {ROUTER}/32 dev lo"));
        sh(ROUTER_SETUP);

        let mut wire = Command::new("python3");
        wire.args(["-c", include_str!("../edge/delay.py"), "near", "far"]).stdin(Stdio::piped());
        Self { namespaces: (0..machines).map(connect).collect(), wire: spawn_until_line(wire, "ready").0 }
    }

    /// Returns a command that runs `command` on a machine.
    pub(super) fn wrap(&self, machine: usize, command: &Command) -> Command {
        let namespace = format!("--net=/proc/{}/ns/net", self.namespaces[machine].child.id());
        wrap(&["nsenter", &namespace], command)
    }

    /// Delays each packet between two machines.
    pub(super) fn set_delay(&mut self, delay: Duration) {
        if !delay.is_zero() {
            writeln!(self.wire.child.stdin.as_mut().unwrap(), "{}", delay.as_secs_f64()).unwrap();
            sh("nft add rule ip faults delayed iifname leave counter
                ip route replace default dev enter table 1");
        }
    }

    /// Drops the packets between a machine and all others.
    pub(super) fn isolate(&self, machine: usize) {
        let address = address(machine);
        sh(&format!(
            "nft 'add rule ip faults dropped ip saddr {address} counter drop
                  add rule ip faults dropped ip daddr {address} counter drop'"
        ));
    }

    /// Ends the delay and the partitions, and resets the counts of packets.
    pub(super) fn heal(&self) {
        sh("nft flush table ip faults; ip route replace throw default table 1");
    }

    pub(super) fn has_dropped_packets(&self) -> bool {
        has_counted("dropped")
    }

    pub(super) fn has_delayed_packets(&self) -> bool {
        has_counted("delayed")
    }
}

/// Creates the namespace of a machine, and its link to the router.
fn connect(machine: usize) -> Process {
    let mut holder = Command::new("unshare");
    holder.args(["-n", "sh", "-c", "ip link set lo up && echo ready && exec cat"]).stdin(Stdio::piped());
    let holder = spawn_until_line(holder, "ready").0;

    let pid = holder.child.id();
    let address = address(machine);
    sh(&format!(
        "ip link add to{machine} type veth peer name eth0 netns {pid}
         ip link set to{machine} up
         ip route add {address} dev to{machine} src {ROUTER}
         ip rule add iif to{machine} table 1
         nsenter --net=/proc/{pid}/ns/net sh -ec '
             ip address add {address}/32 dev eth0
             ip link set eth0 up
             ip route add default via {ROUTER} dev eth0 onlink'"
    ));
    holder
}

fn has_counted(chain: &str) -> bool {
    let rules = sh(&format!("nft list chain ip faults {chain}"));
    rules.split("packets ").skip(1).any(|count| !count.starts_with('0'))
}

/// Runs a script in the router's namespace, and returns its output.
fn sh(script: &str) -> String {
    stdout(isolated("sh").args(["-ec", script]))
}
