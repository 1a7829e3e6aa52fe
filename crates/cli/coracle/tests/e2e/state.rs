//! Key-value stores and other host capabilities, with the commands of their guides.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;
use coracle_test_support::tool;
use coracle_testkit::eventually;

use crate::harness::{AGENTS, Cluster, GUEST_P2, Process, SERVERS, guide};

#[test]
fn tutorial_keeps_links_across_replicas_and_restarts() {
    let Some(machine) = Cluster::local(&[], &[]) else { return };
    let samples = Path::new(env!("CORACLE_ROOT")).join("wasm-samples");
    std::os::unix::fs::symlink(samples, machine.path("wasm-samples")).unwrap();
    let steps = guide("getting-started/stateful-application.md");
    let url = machine.deploy(&steps[0]);
    let printed: Vec<_> = steps[1..]
        .iter()
        .map(|step| machine.sh(&step.replace("http://shortener.localhost:8080", &url)))
        .collect();
    assert_eq!(printed[..2], ["/1", &["https://kubernetes.io/docs/"; 5].join("\n")]);
    assert_eq!(printed[3], "5");
    assert!(machine.sh("kubectl get --raw /coracle/v1/keyvalue/default").contains(r#""applications":[]"#));
}

// Threat model: Key-value isolation
#[test]
fn default_store_is_private_and_bounded() {
    let Some(machine) = Cluster::local(&["--key-value-quota-bytes", "16000000"], &[]) else { return };
    fs::write(machine.path("web.wasm"), GUEST_P2).unwrap();
    let web = machine.deploy("coracle deploy web.wasm");
    let other_app = machine.deploy("coracle deploy web.wasm --name other");
    let in_team = "kubectl create namespace team; coracle deploy web.wasm -n team --host team.localhost";
    let other_namespace = machine.deploy(in_team);
    let call = |url: &str, query: &str| machine.get(&format!("{url}/?{query}"));
    assert_eq!(call(&web, "set,default,key,secret"), "secret");
    assert_eq!(
        [call(&other_app, "get,default,key"), call(&other_namespace, "get,default,key")],
        ["none", "none"]
    );
    assert_eq!([call(&web, "get,second,key"), call(&web, "get,,key")], ["none", "secret"]);

    // A namespace with the same name does not inherit the data.
    assert_eq!(call(&other_namespace, "set,default,key,old"), "old");
    machine.sh("kubectl delete namespace team");
    assert_eq!(call(&machine.deploy(in_team), "get,default,key"), "none");

    for store in ["default", "/tmp/store"] {
        let key = ":".repeat(1024);
        assert_eq!(call(&web, &format!("fill,{store},{key},10")), "10");
        assert!(call(&web, &format!("keys,{store}")).starts_with(&key));
        assert!(call(&web, &format!("get,{store},{key}x")).contains("exceeds the limit"));
        assert_eq!(
            [call(&web, &format!("swap,{store},n")), call(&web, &format!("increment,{store},n"))],
            ["1", "2"]
        );
    }
    assert!(call(&web, "fill,default,large,1048577").contains("exceeds the limit"));
    assert_eq!(call(&web, "fill,default,large,1048576"), "1048576");
    let rejected = (0..4)
        .map(|key| call(&web, &format!("fill,default,{key},1048576")))
        .find(|text| text.starts_with("error"));
    assert!(rejected.as_ref().is_some_and(|error| error.contains("write rate quota")), "{rejected:?}");

    let steps = guide("guides/applications/key-value.md");
    assert!(machine.sh(&steps[0]).contains(r#""name":"web""#));
    machine.sh(&format!("if {} --as nobody; then exit 1; fi; {}", steps[1], steps[1]));
    assert_eq!(call(&web, "get,default,key"), "none");
}

#[test]
fn configuration_selects_redis_and_volumes() {
    let Some(redis) = tool("redis-server") else { return };
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
    let mut command = Command::new(redis);
    command.args(["--bind", "127.0.0.1", "--port", &port, "--save", ""]);
    // Redis starts first, before another test can take the port.
    let server = Process::spawn(&mut command);
    server.wait_for_output("Ready to accept connections").unwrap();
    let Some(machine) = Cluster::local(&["--expose-host-ports", &port], &[]) else { return };
    let address = format!("redis://host.coracle.internal:{port}");
    let config = format!(
        "key_value_store.default = {{ type = 'redis', url = '{address}' }}
         key_value_store.readings = {{ type = 'volume', path = '/data/readings' }}"
    );
    fs::write(machine.path("runtime-config.toml"), config).unwrap();
    fs::write(machine.path("web.wasm"), GUEST_P2).unwrap();
    let url = machine.deploy("coracle deploy web.wasm --env SPIN_VARIABLE_COLOR=red");
    let call = |query: &str| machine.get(&format!("{url}/?{query}"));
    assert!(call("sqlite,default").contains("/data"));
    machine.sh(&guide("guides/applications/key-value.md")[2]);

    let queries = [
        "increment,default,visits",
        &format!("redis,{address}"),
        "swap,default,visits",
        "increment,readings,n",
        "sqlite,default",
    ];
    assert_eq!(queries.map(call), ["1", "2", "3", "1", "1"]);
    machine.sh("coracle app restart web");
    machine.wait_for_rollout("web");
    assert_eq!(queries.map(call), ["4", "5", "6", "2", "2"]);
    assert_eq!(["blob,cat.txt,meow", "variable,color", "log,careful"].map(call), ["meow", "red", "logged"]);
    assert!(machine.sh("kubectl logs deployment/web").contains("WARN guest: careful"));
    drop(server);
    assert!(call("get,default,visits").starts_with("error: "));
}

#[test]
fn only_stores_that_the_application_uses_can_be_edited() {
    let Some(machine) = Cluster::shared_with_tools() else { return };
    fs::write(machine.path("editable.wasm"), GUEST_P2).unwrap();
    machine
        .write("runtime-config.toml", "key_value_store.default = { type = 'volume', path = '/tmp/values' }");
    let url = machine.deploy("coracle deploy editable.wasm --file runtime-config.toml");
    let error_of = |command: &str| format!("{:#}", machine.try_sh(command).unwrap_err());

    let error = error_of("coracle app kv set -a editable key value");
    assert!(error.contains("assigns it to Redis or a volume"), "{error}");
    machine.sh("coracle app kv set -a editable --store other key value");
    assert_eq!(machine.get(&format!("{url}/?get,other,key")), "value");

    machine.write(
        "spin.toml",
        "spin_manifest_version = 2
         application.name = 'listing'
         trigger.http = [{route = '/...', component = 'c'}]
         component.c = {source = 'editable.wasm', key_value_stores = ['listed']}",
    );
    machine.deploy("coracle deploy spin.toml");
    machine.sh("coracle app kv set -a listing --store listed key value");
    let error = error_of("coracle app kv set -a listing key value");
    assert!(error.contains("key_value_stores"), "{error}");
}

/// The pause between the requests of a client, which leaves CPU time to the servers.
const REQUEST_PAUSE: Duration = Duration::from_millis(50);
const COUNTER: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: counter}
spec:
  replicas: 3
  selector: {matchLabels: {app: counter}}
  template:
    metadata: {labels: {app: counter}}
    spec:
      containers: [{name: c, image: coracle.local/counter:v1}]
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: counter}}}
---
apiVersion: v1
kind: Service
metadata: {name: counter}
spec: {type: NodePort, selector: {app: counter}, ports: [{port: 8080, nodePort: 30853}]}
";

// Threat model: Key-value isolation
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_increments_survive_the_loss_of_the_leader() {
    let (Some(_), Some(mut machines)) = (tool("curl"), Cluster::highly_available()) else { return };
    fs::write(machines.home(SERVERS[0]).join("counter.wasm"), GUEST_P2).unwrap();
    fs::write(machines.home(SERVERS[0]).join("counter.yaml"), COUNTER).unwrap();
    machines.retry(SERVERS[0], "coracle image push counter.wasm counter:v1").await;
    machines.sh_on(
        SERVERS[0],
        "kubectl apply -f counter.yaml; kubectl rollout status deployment counter --timeout 120s",
    );
    only_the_node_of_a_pod_reaches_its_stores(&machines);

    let urls = AGENTS.map(|agent| format!("http://{}:30853", machines.ip(agent)));
    let call = |client: usize, action: &str| {
        let url = format!("{}/?{action},default,n", urls[client % 2]);
        let output = Command::new("curl").args(["-s", "--noproxy", "*", "-m", "120", &url]).output().unwrap();
        String::from_utf8(output.stdout).unwrap().parse::<usize>().ok()
    };
    let results = Mutex::new(Vec::<Option<usize>>::new());
    let is_done = AtomicBool::new(false);
    let wait_for_more = || {
        let acknowledged = || results.lock().unwrap().iter().flatten().count();
        let wanted = acknowledged() + 40;
        let progress = eventually("more increments", || async {
            ensure!(acknowledged() >= wanted, "{} of {wanted}", acknowledged());
            Ok(())
        });
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(progress))
    };
    let members = machines.sh_on(SERVERS[0], "coracle admin store member list");
    let leader =
        members.lines().find(|row| row.contains(" leader ")).unwrap().split_whitespace().nth(2).unwrap();
    std::thread::scope(|scope| {
        for (client, action) in ["increment", "increment", "increment", "swap"].into_iter().enumerate() {
            let call = &call;
            let results = &results;
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    let result = call(client, action);
                    results.lock().unwrap().push(result);
                    std::thread::sleep(REQUEST_PAUSE);
                }
            });
        }
        let progress = wait_for_more().and_then(|()| {
            machines.kill(leader);
            wait_for_more()
        });
        is_done.store(true, Ordering::Relaxed);
        progress.unwrap();
    });
    let results = results.into_inner().unwrap();
    let total = call(0, "get").unwrap();
    let acknowledged: Vec<_> = results.iter().flatten().copied().collect();
    assert_eq!(acknowledged.iter().collect::<HashSet<_>>().len(), acknowledged.len(), "{acknowledged:?}");
    assert!(
        acknowledged.iter().all(|count| *count <= total) && total <= results.len(),
        "{total} {results:?}"
    );
}

/// Sends a read for one pod with the credentials of its node, of the other node, and of an administrator.
fn only_the_node_of_a_pod_reaches_its_stores(machines: &Cluster) {
    let query = "kubectl get pods --field-selector spec.nodeName=agent-1 \
                 -o 'jsonpath={.items[0].metadata.name}/{.items[0].metadata.uid}'";
    let path = format!("/coracle/v1/keyvalue/default/{}", machines.sh_on(SERVERS[0], query));
    let request = r"printf '\n\7default\22\1n\32\0'";
    let statuses = AGENTS.map(|agent| {
        let pki = machines.data(agent).join(agent).join("pki").display().to_string();
        // A request is rejected before its body is read. Over HTTP/2, the server then resets the stream with
        // NO_ERROR (RFC 9113, section 8.1), which curl 7 can report as a failure.
        let curl = format!("curl -sSk --http1.1 --noproxy '*' -o /dev/null -w '%{{http_code}}' --cert {pki}/client.crt --key {pki}/client.key");
        machines.sh_on(agent, &format!("{request} | {curl} --data-binary @- https://192.0.2.1:6443{path}"))
    });
    assert_eq!(statuses, ["200", "404"]);
    let error =
        machines.try_sh_on(SERVERS[0], &format!("{request} | kubectl create --raw {path} -f -")).unwrap_err();
    assert!(error.to_string().contains("only nodes may"), "{error}");
}
