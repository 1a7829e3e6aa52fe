//! Simulated home networks, each with a router and a device in network namespaces. The test's own namespace
//! acts as the internet and hosts the servers.
//!
//! ```text
//! device 192.168.1.2 ── router (NAT) 198.51.N.2 ── delay.py ── 198.51.N.1 the internet, 192.0.2.0/24
//! ```

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use coracle_test_support::isolated;

use crate::harness::{Process, spawn_until_line, stdout, wrap};

/// NAT rules: allow outbound traffic and only the replies inbound.
const ROUTER_RULES: &str = "
    table ip router {
        chain out { type nat hook postrouting priority 100; oifname wan masquerade; }
        chain own { type filter hook input priority 0; iifname wan drop; }
        chain faults { type filter hook forward priority -1; }
        chain through {
            type filter hook forward priority 0;
            iifname wan ct state != established drop
        }
    }";

/// Runs a shell script in the test's own namespace.
pub(super) fn sh(script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
}

/// A network namespace, which a process holds open.
pub(super) struct Namespace(Process);

impl Namespace {
    fn new() -> Self {
        let mut holder = Command::new("unshare");
        holder.args(["-n", "sh", "-c", "ip link set lo up && echo ready && exec cat"]).stdin(Stdio::piped());
        Self(spawn_until_line(holder, "ready").0)
    }

    fn pid(&self) -> u32 {
        self.0.child.id()
    }

    /// Builds a command that runs in the namespace.
    pub(super) fn command(&self, program: &str) -> Command {
        self.wrap(&isolated(program))
    }

    /// Returns a command that runs `command` in the namespace.
    pub(super) fn wrap(&self, command: &Command) -> Command {
        wrap(&["nsenter", &format!("--net=/proc/{}/ns/net", self.pid())], command)
    }

    /// Runs a shell script in the namespace and returns its output.
    pub(super) fn sh(&self, script: &str) -> String {
        stdout(self.command("sh").args(["-ec", script]))
    }
}

/// A device behind a dedicated router.
pub(super) struct Home {
    number: u8,
    pub(super) device: Namespace,
    router: Namespace,
    wire: Process,
}

impl Home {
    /// `n` must be unique per home.
    pub(super) fn new(n: u8) -> Self {
        let device = Namespace::new();
        let router = Namespace::new();
        sh(&format!(
            "ip link add near{n} type veth peer name isp{n}
             ip link add far{n} type veth peer name wan netns {}
             for link in near{n} far{n}; do ip link set $link arp off; done
             ip address add 198.51.{n}.1/24 dev isp{n}
             for link in near{n} far{n} isp{n}; do ip link set $link up; done",
            router.pid()
        ));
        let mut wire = Command::new("python3");
        wire.args(["-c", include_str!("delay.py"), &format!("near{n}"), &format!("far{n}")]);
        wire.stdin(Stdio::piped());
        let wire = spawn_until_line(wire, "ready").0;
        router.sh(&format!(
            "ip link add lan type veth peer name eth0 netns {}
             ip address add 192.168.1.1/24 dev lan
             ip address add 198.51.{n}.2/24 dev wan
             ip link set lan up; ip link set wan up
             ip route add default via 198.51.{n}.1
             echo 1 > /proc/sys/net/ipv4/ip_forward
             nft '{ROUTER_RULES}'",
            device.pid()
        ));
        device.sh("ip address add 192.168.1.2/24 dev eth0; ip link set eth0 up; ip route add default via 192.168.1.1");
        Self { number: n, device, router, wire }
    }

    /// Simulates lost NAT mappings: silently drops the packets of all currently open connections.
    pub(super) fn drop_mappings(&self) {
        let ports: Vec<String> = self.sockets("established").into_iter().map(|(own, _)| own).collect();
        let ports: Vec<&str> = ports.iter().filter_map(|own| Some(own.rsplit_once(':')?.1)).collect();
        let ports = ports.join(", ");
        self.router.sh(&format!(
            "nft 'add rule ip router faults tcp sport {{ {ports} }} drop; add rule ip router faults tcp dport {{ {ports} }} drop'"
        ));
    }

    /// Changes the router's public address and the device's private one.
    pub(super) fn change_addresses(&self) {
        let n = self.number;
        self.router.sh(&format!(
            "ip address flush dev wan; ip address add 198.51.{n}.3/24 dev wan; ip route add default via 198.51.{n}.1"
        ));
        self.device.sh("ip address flush dev eth0; ip address add 192.168.1.3/24 dev eth0; ip route add default via 192.168.1.1");
    }

    /// Sets the share of packets that the router drops, at regular intervals.
    ///
    /// Random loss would make waits unbounded. At 30%, half of all round trips fail, and TCP doubles its
    /// retransmission timeout after each of them.
    pub(super) fn set_loss(&self, percent: u16) {
        self.router.sh("nft flush chain ip router faults");
        if percent > 0 {
            let dropped: Vec<String> =
                (0..percent).map(|index| (index * 100 / percent).to_string()).collect();
            let dropped = dropped.join(", ");
            self.router
                .sh(&format!("nft 'add rule ip router faults numgen inc mod 100 {{ {dropped} }} drop'"));
        }
    }

    /// Sets the added round-trip latency.
    pub(super) fn set_latency(&mut self, round_trip: Duration) {
        writeln!(self.wire.child.stdin.as_mut().unwrap(), "{}", round_trip.as_secs_f64() / 2.0).unwrap();
    }

    /// Returns the local and peer addresses of the device's non-loopback TCP sockets in this state.
    pub(super) fn sockets(&self, state: &str) -> Vec<(String, String)> {
        let listed = self.device.sh(&format!("ss -Htn state {state}"));
        let pairs = listed.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, _, own, peer] if !own.starts_with("127.") => Some((own.to_owned(), peer.to_owned())),
            _ => None,
        });
        pairs.collect()
    }
}
