//! Follows `docs/operations/production.md` on separate machines, and attacks the API host.

mod internet;

use std::fs;
use std::path::Path;

use coracle_test_support::tool;
use rustix::process::Signal;

use self::internet::{Internet, Machine};
use crate::harness::{IGNORE_DISK_USAGE, Process, Steps};

const GUIDE: &str = "production.md";
const SERVING: &str = "serving https://coracle.example.com";
/// A module that prints `done`.
const JOB: &str = r#"(module
    (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
    (memory (export "memory") 1)
    (data (i32.const 0) "\10\00\00\00\04\00\00\00")
    (data (i32.const 16) "done")
    (func (export "_start") (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))))"#;
/// A tenant's attempts to get the API host's requests, certificate and port.
const HOSTILE_ROUTES: &str = "
{apiVersion: networking.k8s.io/v1, kind: Ingress,
 metadata: {name: exact, annotations: {gateway.coracle.dev/issuer: acme}},
 spec: {ingressClassName: coracle, tls: [{hosts: [coracle.example.com], secretName: stolen}],
  rules: [{host: coracle.example.com, http: {paths: [{path: /, pathType: Prefix, backend: BACKEND}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: wildcard},
 spec: {ingressClassName: coracle, defaultBackend: BACKEND,
  rules: [{host: '*.example.com', http: {paths: [{path: /, pathType: Prefix, backend: BACKEND}]}}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: port}, spec: {type: LoadBalancer, ports: [{port: 443}]}}";

/// Adds a machine that has the modules which the guide mentions.
fn workstation(internet: &Internet) -> Machine {
    let machine = internet.machine("laptop", 100);
    let samples = Path::new(env!("CORACLE_ROOT")).join("wasm-samples");
    machine.run(&format!(
        "cp {0}/prebuilt/hello.wasm app.wasm; cp -R {0}/tutorial/guestbook .",
        samples.display()
    ));
    fs::write(machine.shell.path("job.wasm"), wat::parse_str(JOB).unwrap()).unwrap();
    machine
}

/// A curl command that prints only the status code.
fn status_of(arguments: &str) -> String {
    format!("curl -sS -o /dev/null -w '%{{http_code}}' {arguments}")
}

#[test]
fn guide_leads_from_one_server_to_three() {
    let Some(internet) = Internet::start("guide_leads_from_one_server_to_three") else { return };
    let first = internet.machine("server-1", 1);
    let laptop = workstation(&internet);

    let unit = first.install(&Steps::read(GUIDE, "Set up the server").next(), &first.acme_flags);
    let mut first_service = first.start_service(&unit);
    first_service.wait_for_line(SERVING);
    assert!(first_service.output().contains("coracle login https://coracle.example.com"));

    log_in_and_deploy(&first, &laptop);
    deploy_from_ci(&laptop);
    laptop.run(
        "cd guestbook; coracle deploy; coracle app secret set API_KEY=example
         curl -fsS https://guestbook.example.com/entries -H 'api-key: example' -d 'Hello from Ada'",
    );

    let mut steps = Steps::read(GUIDE, "Grow to three servers");
    let token = first.run(&steps.next());
    let join = format!("TOKEN={token}; {}", steps.next());
    rejects_unsafe_joins(&internet, &token);
    let mut others = [2, 3].map(|number| {
        let machine = internet.machine(&format!("server-{number}"), number);
        let unit = machine.install(&join, &machine.acme_flags);
        let mut service = machine.start_service(&unit);
        service.wait_for_line(SERVING);
        (service, machine, unit)
    });
    let healthy = format!("{} | grep -cw healthy", steps.next());
    others[0].1.until(&healthy, "3");
    let entries_at =
        |number| format!("curl -fsS --connect-to ::192.0.2.{number}: https://guestbook.example.com/entries");
    laptop.until(&entries_at(3), "Hello from Ada");
    laptop.run("coracle app status hello");

    // DNS still lists only the first server.
    internet.unplug(1);
    drop(first_service);
    laptop.until("coracle app status guestbook", "guestbook.example.com");
    laptop.until(
        "coracle admin token create failover-$$ --role view >/dev/null; coracle admin token list",
        "failover",
    );

    internet.plug_in();
    let _first_service = first.start_service(&unit);
    laptop.until(&entries_at(2), "Hello from Ada");

    // A removed server returns with its node, and so with its volumes.
    let (service, machine, unit) = &mut others[1];
    service.stop_with(Signal::KILL);
    let list = "coracle admin store member list --data-dir /var/lib/coracle";
    let id = first.run(&format!("{list} | awk '$3 == \"server-3\" {{ print $1 }}'"));
    first.until(
        &format!("coracle admin store member remove {id} --data-dir /var/lib/coracle; echo removed"),
        "removed",
    );
    machine.run("rm -r /var/lib/coracle/store");
    *service = machine.start_service(unit);
    first.until(&healthy, "3");
    assert_eq!(machine.run("cat /var/lib/coracle/node-name"), "server-3");
}

/// Neither attempt may add a member, because the first server would lose its quorum.
fn rejects_unsafe_joins(internet: &Internet, token: &str) {
    let machine = internet.machine("node-1", 9);
    let up = "coracle up --bind-address 0.0.0.0";
    let join = format!("{up} --join https://192.0.2.1:6443 --token {token}");
    let error = machine.try_run(&join).unwrap_err().to_string();
    assert!(error.contains("already has a node named node-1"), "{error}");

    drop(Process::start(&mut machine.command(&format!("exec {up}"))));
    let error = machine.try_run(&format!("{join} --name other")).unwrap_err().to_string();
    assert!(error.contains("contains another cluster"), "{error}");
}

fn log_in_and_deploy(server: &Machine, laptop: &Machine) {
    let mut steps = Steps::read(GUIDE, "Log in and deploy");
    let token = server.run(&steps.next());
    let login = steps.next();
    let rejected = laptop.try_run(&format!("echo wrong | {login}")).unwrap_err().to_string();
    assert!(rejected.contains("invalid, expired or revoked"), "{rejected}");
    assert!(!laptop.shell.path(".kube/config").exists());
    assert!(laptop.run(&format!("echo {token} | {login}")).starts_with("logged in"));

    let printed = laptop.run(&steps.next());
    assert!(printed.contains("https://hello.example.com/") && printed.contains("Hello from"), "{printed}");
    assert_eq!(laptop.run(&steps.next()), "done");

    for host in ["hello", "coracle"] {
        let location = laptop
            .run(&format!("curl -sS -o /dev/null -w '%{{redirect_url}}' 'http://{host}.example.com/a?b'"));
        assert_eq!(location, format!("https://{host}.example.com/a?b"));
    }
    assert_eq!(laptop.run(&status_of("https://coracle.example.com/ui/api/config")), "200");
}

fn deploy_from_ci(laptop: &Machine) {
    let mut steps = Steps::read(GUIDE, "Deploy from CI");
    let token = laptop.run(&format!("{}; echo $TOKEN", steps.next()));
    assert!(laptop.run(&format!("TOKEN={token}; {}", steps.next())).contains("https://hello.example.com/"));

    laptop.run(&steps.next());
    let url = "https://coracle.example.com/coracle/v1/namespaces/default/apps/hello";
    laptop.until(&status_of(&format!("-H 'Authorization: Bearer {token}' {url}")), "401");
}

// Threat model: Console sessions; API host
#[test]
fn only_servers_serve_the_api_host() {
    let Some(_) = tool("kubectl") else { return };
    let Some(internet) = Internet::start("only_servers_serve_the_api_host") else { return };
    let server = internet.machine("server-1", 1);
    let agent = internet.machine("agent-1", 4);
    let laptop = internet.machine("laptop", 100);
    let kubectl = |line: &str| format!("export KUBECONFIG=/var/lib/coracle/kubeconfig; {line}");

    let denied = server
        .try_run("setpriv --bounding-set=-all coracle up --domain example.com")
        .unwrap_err()
        .to_string();
    assert!(
        denied.contains("0.0.0.0:80") && denied.contains("hint: run `sudo coracle up install`"),
        "{denied}"
    );

    server.shell.write(
        "audit.yaml",
        "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata, nonResourceURLs: [/livez]}]}",
    );
    let backend = "{service: {name: hello, port: {number: 80}}}";
    server.shell.write("routes.yaml", &HOSTILE_ROUTES.replace("BACKEND", backend));
    let flags = format!(
        "{} -f routes.yaml --audit-policy-file audit.yaml --audit-log-path audit.log",
        server.acme_flags
    );
    let mut service =
        server.start_service(&server.install("coracle up install --domain example.com", &flags));
    service.wait_for_line(SERVING);

    let mut steps = Steps::read(GUIDE, "Add an agent");
    let token = server.run(&steps.next());
    let _agent = agent.start_service(&agent.install(&format!("TOKEN={token}; {}", steps.next()), ""));
    server.run(&kubectl("coracle deploy coracle.local/samples/hello --name hello"));

    // The routes work for other hosts, on both gateways, but never for the API host.
    for number in [1, 4] {
        let curl = format!("--connect-to ::192.0.2.{number}:");
        laptop.until(&format!("curl -fsSk {curl} https://other.example.com"), "Hello from");
        let reused = format!("{curl} -H 'Host: coracle.example.com' -k https://other.example.com");
        assert_eq!(laptop.run(&status_of(&reused)), "421");
        let challenge = format!("{curl} http://coracle.example.com/.well-known/acme-challenge/a");
        assert_eq!(laptop.run(&status_of(&challenge)), "308");
    }
    assert!(laptop.run("curl -fsS https://coracle.example.com/version").contains("gitVersion"));
    assert!(laptop.try_run("curl -sSk --connect-to ::192.0.2.4: https://coracle.example.com").is_err());
    server.until(&kubectl("kubectl events --for ingress/exact"), "in Secret stolen: it is reserved");
    assert!(server.try_run(&kubectl("kubectl get secret stolen")).is_err());

    // Neither the key nor a new order's challenge is stored where a node can read it.
    let list = server.run(&kubectl("kubectl get --raw '/api/v1/secrets?limit=1'"));
    let list: serde_json::Value = serde_json::from_str(&list).unwrap();
    let challenges = format!(
        "/api/v1/secrets?watch=true&fieldSelector=type%3Dgateway.coracle.dev/acme-challenge&resourceVersion={}",
        list["metadata"]["resourceVersion"].as_str().unwrap()
    );
    let watch =
        Process::spawn(&mut server.command(&kubectl(&format!("exec kubectl get --raw '{challenges}'"))));
    // Only a new account is certain to get a challenge: Pebble reuses 1% of authorizations even at a rate of 0.
    let account =
        server.run(&kubectl("kubectl -n kube-system get secrets -o name | grep ^secret/coracle-acme-"));
    server.run(&kubectl(&format!("kubectl -n kube-system delete {account} secret/coracle-api-tls")));
    watch.wait_for_output("kube-system").unwrap();
    server.until(&kubectl("kubectl -n kube-system get secrets -o name"), "secret/coracle-api-tls");
    laptop.until("curl -fsS https://coracle.example.com/version", "gitVersion");
    assert!(!watch.output().contains("coracle-gateway"), "{}", watch.output());
    let key = server
        .run(&kubectl("kubectl -n kube-system get secret coracle-api-tls -o 'jsonpath={.data.tls\\.key}'"));
    assert!(!server.run(&kubectl("kubectl -n coracle-gateway get secrets -o json")).contains(&key));
    for user in ["system:kube-proxy", "system:node:agent-1 --as-group system:nodes"] {
        let can_read =
            format!("kubectl auth can-i get secret/coracle-api-tls -n kube-system --as {user} || true");
        assert!(server.run(&kubectl(&can_read)).starts_with("no"), "{user}");
    }

    // An application's page is on the same site as the console, but can neither use nor read its session.
    let token = server.run(&kubectl("coracle admin token create alice --role admin"));
    let sign_in =
        format!("-X POST -H 'Authorization: Bearer {token}' https://coracle.example.com/ui/api/codes");
    let from_application = "-H 'Origin: https://hello.example.com' -H 'Sec-Fetch-Site: same-site'";
    assert_eq!(laptop.run(&status_of(&format!("{from_application} {sign_in}"))), "403");
    let session = laptop.run(&format!(
        "curl -fsS {sign_in} | curl -fsSi --json @- https://coracle.example.com/ui/api/session"
    ));
    assert!(session.contains(&token), "{session}");
    assert!(!session.contains("set-cookie") && !session.contains("access-control-allow"), "{session}");

    // Limits and the audit log use the same address.
    laptop.run("curl -fsS https://coracle.example.com/livez");
    server.until("cat audit.log", r#""sourceIPs":["192.0.2.100"]"#);
}

// Threat model: API host
#[test]
fn server_without_a_domain_works_from_other_machines() {
    let Some(internet) = Internet::start("server_without_a_domain_works_from_other_machines") else { return };
    let server = internet.machine("server-1", 1);
    let laptop = workstation(&internet);
    let mut steps = Steps::read(GUIDE, "Run without a domain");
    let up = format!("exec {} {}", steps.next(), IGNORE_DISK_USAGE.join(" "));
    let mut first = Process::start(&mut server.command(&up));
    let create = first.wait_for_line("  coracle admin token create NAME");
    let hash = first.wait_for_line("  coracle login https://192.0.2.1:6443 --ca-cert-hash ");
    let token = server.run(&format!("coracle admin token create alice {create} -n kube-public"));

    fs::create_dir(laptop.shell.path(".kube")).unwrap();
    laptop
        .shell
        .write(".kube/config", "{current-context: work, contexts: [{name: work, context: {cluster: work}}]}");
    let login = format!("export CORACLE_ACCESS_TOKEN={token}; {}", steps.next());
    let forged = laptop.try_run(&format!("HASH=sha256:{}; {login}", "0".repeat(64))).unwrap_err().to_string();
    assert!(forged.contains("failed to verify the server"), "{forged}");
    assert!(laptop.try_run(&format!("coracle login 192.0.2.1:6443 --token {token}")).is_err());
    laptop.run(&format!("HASH={hash}; {login}"));
    let saved = laptop.run("cat .kube/config");
    assert!(saved.contains("name: work") && saved.contains("namespace: kube-public"), "{saved}");

    let url = "http://hello.192-0-2-1.sslip.io/";
    let printed = laptop.run("coracle deploy app.wasm --name hello");
    assert!(printed.contains(url), "{printed}");
    assert!(laptop.run(&format!("curl -fsS {url}")).contains("Hello from"));

    let token = server.run("coracle join-token create");
    let _others = [2, 3].map(|number| {
        let machine = internet.machine(&format!("server-{number}"), number);
        let join = format!(
            "exec coracle server --bind-address 0.0.0.0 --join https://192.0.2.1:6443 --token {token}"
        );
        (Process::start(&mut machine.command(&join)), machine)
    });
    laptop.until("coracle app status hello >/dev/null; cat .cache/coracle/servers/*", "192.0.2.3:6443");
    drop(first);
    laptop.until("coracle app status hello", url);
}
