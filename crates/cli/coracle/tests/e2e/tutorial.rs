//! Runs the commands of `docs/getting-started/deploy-and-recover.md`.

use anyhow::Result;
use coracle_test_support::tool;

use crate::harness::{Cluster, IGNORE_DISK_USAGE, Process, Shell, expect_exit, guide, ready_condition};

const SITE: &str = "http://guestbook.localhost:8080";

#[tokio::test]
async fn site_survives_a_bad_release_and_a_lost_disk() -> Result<()> {
    let Some(_) = tool("curl") else { return Ok(()) };
    let bed = Cluster::machines();
    let shell = Shell::new(&bed.path(""), &bed.path("unselected"));
    // As in the tutorial, the second node takes over the address of the first.
    let server_ip = bed.ip("server-1");
    let node_ip = bed.ip("edge");
    shell.write(".curlrc", &format!("noproxy = \"*\"\nconnect-to = \"::{node_ip}:18080\"\n"));
    let mut steps = guide("getting-started/deploy-and-recover.md").into_iter();
    let mut next = || {
        let step = steps.next().unwrap();
        assert!(!step.contains("kubectl"), "{step}");
        step.replace("~/coracle-tutorial/server", &bed.data_dir().to_string_lossy())
            .replace("~/coracle-tutorial", "$HOME")
            .replace("127.0.0.1", &server_ip)
            .replace("port 8080", "port 18080")
    };

    let _server = Process::start(&mut shell.script(&format!("exec {} --bind-address {server_ip}", next())));
    let select = next();
    let flags = format!("--node-ip {node_ip} {}", IGNORE_DISK_USAGE.join(" "));
    let start_node =
        |step: &str| Process::start(&mut shell.script(&format!("{select}\nexec {step} {flags}")));
    let in_project = |step: &str| format!("{select}\ncd guestbook\n{step}");
    let run = |step: &str, expected: &str| {
        let printed = shell.sh(&in_project(step));
        assert!(printed.contains(expected), "{step}: expected {expected:?} in: {printed}");
        printed
    };
    let node = start_node(&next());

    shell.sh(&format!("cd '{}'\n{}", env!("CORACLE_ROOT"), next()));
    run(&next(), "guestbook is available at");
    run(&format!("curl -fsS {SITE}"), "<h1>Guestbook</h1>");
    run(&next(), "guestbook is available at");
    run(&next(), "Hello from Ada");
    run(&format!("curl -s -w '%{{http_code}}' {SITE}/entries -H 'api-key: wrong' -d spam"), "403");

    let error = expect_exit(1, &mut shell.script(&in_project(&next()))).1;
    assert!(
        error.contains("no such table: entrys") && error.contains("release 2 is still serving"),
        "{error}"
    );
    assert!(!run(&next(), "Hello from Ada\nbody {").contains("teal"));
    assert!(run(&next(), "\n4         Serving").contains("\n3         Failed"));

    let backup = run(&next(), ".tar.gz");
    drop(node);
    shell.sh(&next());
    assert!(!bed.path("node-1").exists());
    let _node = start_node(&next());
    bed.until_object("/api/v1/nodes/node-2", |node| {
        ready_condition(node)["status"] == "True" && node["spec"]["taints"][0].is_null()
    })
    .await?;
    run("coracle app backup list", &backup);
    run(&next(), "restored guestbook on node node-2 from backup");
    run(&next(), "1    Hello from Ada\n2    Back again");
    run(&format!("curl -fsS {SITE}/style.css"), "teal");
    run("coracle app sql 'SELECT name FROM _coracle_migrations'", "0002_author");
    assert_eq!(steps.next(), None);
    Ok(())
}
