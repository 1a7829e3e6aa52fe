//! Spin's MQTT and cron triggers, with `docs/guides/applications/triggers.md`.

use std::fs;
use std::net::Ipv4Addr;

use coracle_test_support::{Mosquitto, tool};

use crate::harness::{Cluster, GUEST_P2, guide, typed_module};

const GUIDE: &str = include_str!("../../../../../../docs/guides/applications/triggers.md");
/// An HTTP component, which follows one that has no HTTP handler.
const WEB: &str = r#"
[[trigger.http]]
route = "/web"
component = { source = "web.wasm", environment = { ROLE = "web" } }
"#;
const LOGS: &str = "kubectl logs -l app.kubernetes.io/name=alarms --tail -1";

#[tokio::test]
async fn failed_message_is_retried_and_reaches_the_next_release() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut broker) = tool("mosquitto_pub").and_then(|_| Mosquitto::new(dir.path())) else { return };
    broker.address.set_ip(Ipv4Addr::LOCALHOST.into());
    let port = broker.address.port();
    let Some(machine) = Cluster::local(&[&format!("--expose-host-ports={port}")], &[]) else { return };
    machine.sh("mosquitto_passwd -c -b users alarms PASSWORD");
    broker.start(&format!("password_file {}", machine.path("users").display())).await;

    let handler = typed_module(include_str!("handler.wat"), include_str!("handler.wit"));
    fs::write(machine.path("alarms.wasm"), handler).unwrap();
    fs::write(machine.path("web.wasm"), GUEST_P2).unwrap();
    let (manifest, _) = GUIDE.split_once("```toml").unwrap().1.split_once("```").unwrap();
    let manifest = manifest
        .replace("mqtts://broker.example.com", &format!("mqtt://host.coracle.internal:{port}"))
        .replace("0 */5", "* *");
    machine.write("spin.toml", &format!("{manifest}environment.FAIL = '1'"));
    let printed = machine.sh(&guide("guides/applications/triggers.md")[0]);
    assert!(printed.contains("alarms is running as a worker"), "{printed}");
    machine.until(LOGS, "subscribed to MQTT topic").await;
    let publish = format!("mosquitto_pub -h 127.0.0.1 -p {port} -u alarms -P PASSWORD -t sensors/a -q 1");
    machine.sh(&format!("{publish} -m first; {publish} -m second"));
    machine.until(&format!("{LOGS} | grep -o 'MQTT message: .*'"), "first\nMQTT message: first").await;
    machine.until(LOGS, "tick").await;

    machine.write("spin.toml", &format!("{manifest}{WEB}"));
    let url = machine.deploy("coracle deploy spin.toml");
    machine.until(&format!("{LOGS} | grep ^handled"), "handled first\nhandled second").await;
    machine.until(&format!("curl -s '{url}/web?env,ROLE'"), "web").await;
    // Mosquitto sends at most 20 unacknowledged messages.
    machine.sh(&format!("seq 30 | {publish} -l"));
    machine.until(LOGS, "handled 30").await;

    let error = machine.try_sh("coracle deploy spin.toml --scale-to-zero 1m").unwrap_err();
    assert!(format!("{error:#}").contains("need a running pod"), "{error:#}");
}

#[tokio::test]
async fn message_that_always_traps_is_set_aside_and_reported() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut broker) = tool("mosquitto_pub").and_then(|_| Mosquitto::new(dir.path())) else { return };
    broker.address.set_ip(Ipv4Addr::LOCALHOST.into());
    let port = broker.address.port();
    let Some(machine) = Cluster::local(&[&format!("--expose-host-ports={port}")], &[]) else {
        return;
    };
    broker.start("allow_anonymous true").await;

    // This traps on a message of six bytes.
    let print = "(call $print (i32.const 37) (i32.const 8))";
    let trap = format!("(if (i32.eq (local.get $length) (i32.const 6)) (then unreachable)) {print}");
    let handler = include_str!("handler.wat").replace(print, &trap);
    fs::write(machine.path("alarms.wasm"), typed_module(&handler, include_str!("handler.wit"))).unwrap();
    machine.write(
        "spin.toml",
        &format!(
            "spin_manifest_version = 2
             application.name = 'alarms'
             application.trigger.mqtt.address = 'mqtt://host.coracle.internal:{port}'
             trigger.mqtt = [{{component = 'c', topic = 'in', qos = '1'}}]
             component.c.source = 'alarms.wasm'"
        ),
    );
    machine.write("runtime-config.toml", "mqtt_set_aside.attempts = 3");
    machine.sh("kubectl create secret generic settings --from-file runtime-config.toml");
    // Without a volume, the message goes to a key-value store.
    for flags in ["", "--volume 10Mi"] {
        machine
            .sh(&format!("coracle deploy spin.toml --runtime-config settings --health-timeout 1s {flags}"));
        machine.until("kubectl get pods --no-headers | wc -l | sed 's/.*/pods=&./'", "pods=1.").await;
        machine.until(LOGS, "subscribed to MQTT topic").await;
        machine
            .sh(&format!("printf 'poison\\nnext\\n' | mosquitto_pub -h 127.0.0.1 -p {port} -t in -q 1 -l"));
        machine.until(LOGS, "handled next").await;

        let list = "kubectl exec deploy/alarms -- coracle:set-aside";
        let printed: serde_json::Value = serde_json::from_str(&machine.sh(list)).unwrap();
        assert_eq!(printed["payload"], "poison");

        let metrics = "kubectl get --raw /api/v1/nodes/node-1/proxy/metrics/cadvisor | sed 's/{.*}//'";
        machine.until(metrics, "container_trigger_failures_total 3").await;
        machine.until(metrics, "container_mqtt_set_aside_messages 1").await;
        if !flags.is_empty() {
            machine.until("coracle app status alarms", "messages set aside: 1; handler failures: 3").await;
        }

        machine.sh(&format!("{list} --delete {}", printed["id"].as_str().unwrap()));
        assert_eq!(machine.sh(list), "");
    }
}

#[tokio::test]
async fn cron_trigger_runs_once_for_the_application_or_for_each_node() {
    let Some(machine) = Cluster::local(&["--agents=2"], &[]) else { return };
    // This prints the last byte of the event's time as two letters.
    let letter = |offset: u8, shift: u8| {
        let bits = format!("(i32.shr_u (i32.wrap_i64 (local.get 0)) (i32.const {shift}))");
        format!("(i32.store8 (i32.const {offset}) (i32.add (i32.const 97) (i32.and {bits} (i32.const 15))))")
    };
    let print = "(call $print (i32.const 32) (i32.const 5))";
    // The time is rounded down to the schedule, in case the handler starts late.
    let round = "(local.set 0 (i64.div_u (local.get 0) (i64.const 3)))";
    let handler = include_str!("handler.wat")
        .replace(print, &format!("{round} {} {} {print}", letter(34, 4), letter(35, 0)));
    fs::write(machine.path("handler.wasm"), typed_module(&handler, include_str!("handler.wit"))).unwrap();

    machine.sh("kubectl label nodes --all cron=yes");
    for (name, flags) in [("once", "--replicas 4"), ("everywhere", "--each-node cron=yes")] {
        machine.write(
            "spin.toml",
            &format!(
                "spin_manifest_version = 2
             application.name = '{name}'
             trigger.cron = [{{component = 'c', cron_expression = '*/3 * * * * *'}}]
             component.c.source = 'handler.wasm'"
            ),
        );
        machine.sh(&format!("coracle deploy spin.toml --health-timeout 1s {flags}"));
    }
    let nodes = "kubectl get pods -l app.kubernetes.io/name=once -o jsonpath='{..nodeName}'";
    let nodes = machine.sh(nodes);
    assert!(nodes.contains("node-1") && nodes.contains("node-2"), "{nodes}");

    let runs =
        |name: &str| format!("kubectl logs -l app.kubernetes.io/name={name} --tail -1 | grep ^ti | sort");
    machine.until(&format!("{} | uniq -d | sed s/.*/twice/", runs("everywhere")), "twice").await;
    machine.until(&format!("{} | uniq | sed -n 4s/.*/enough/p", runs("once")), "enough").await;
    let counts = machine.sh(&format!("{} | uniq -c", runs("once")));
    let repeated = counts.lines().filter(|line| !line.trim_start().starts_with("1 ")).count();
    // On a busy machine, a handler can start so late that it prints the time of the next run.
    assert!(repeated * 2 < counts.lines().count(), "{counts}");
}

#[tokio::test]
async fn release_fails_only_if_its_handlers_fail() {
    let Some(machine) = Cluster::shared_with_tools() else { return };
    let working = include_str!("handler.wat");
    let trapping = working.replace("(call $print (i32.const 32) (i32.const 5))", "unreachable");
    for (name, handler, schedule, expected) in [
        ("working", working, "* * * * * *", Some("True Working")),
        ("trapping", &trapping, "* * * * * *", None),
        ("rare", working, "0 0 0 29 2 *", Some("False Untested")),
    ] {
        machine.write(
            "spin.toml",
            &format!(
                "spin_manifest_version = 2
             application.name = '{name}'
             trigger.cron = [{{component = 'c', cron_expression = '{schedule}'}}]
             component.c.source = 'handler.wasm'"
            ),
        );
        fs::write(machine.path("handler.wasm"), typed_module(handler, include_str!("handler.wit"))).unwrap();
        let deployed = machine.try_sh("coracle deploy spin.toml --health-timeout 5s");
        let Some(expected) = expected else {
            assert!(deployed.unwrap_err().to_string().contains("release 1 failed"));
            let reason = machine.sh(&format!("kubectl get release {name}-1 -o jsonpath={{.status.reason}}"));
            assert_eq!(reason, "TriggersFailing");
            continue;
        };
        deployed.unwrap();

        let pods = format!("pods -l app.kubernetes.io/name={name}");
        let condition = r#".items[*].status.conditions[?(@.type=="coracle.dev/TriggersWorking")]"#;
        let report =
            format!("kubectl get {pods} -o jsonpath='{{{condition}.status}} {{{condition}.reason}}'");
        machine.until(&report, expected).await;
        machine.sh(&format!("kubectl wait {pods} --for condition=Ready --timeout 0"));
    }
}
