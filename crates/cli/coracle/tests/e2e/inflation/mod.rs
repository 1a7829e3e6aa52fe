//! Inflates the lists, strings and numbers of every namespaced kind, and checks that memory stays bounded, that
//! `/livez` keeps responding, and that the object can be listed and deleted.
//!
//! A normal run takes a small sample. `CORACLE_FULL_SWEEP=1` inflates every field of the seeds, the other fields of
//! their schemas, and pairs of fields for ten minutes. `CORACLE_INFLATE=TEXT` selects the cases that contain `TEXT`,
//! such as `Job /spec`.

mod generate;
mod schema;
mod subject;

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use kube::discovery::{Discovery, Scope};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use serde_json::{Value, json};

use self::generate::{ATTEMPT_BYTES, inflated, seeds, sites};
use self::schema::Walker;
use self::subject::{Subject, collection};
use crate::harness::{Cluster, send_json};

const RANDOM_SEED: u64 = 1;
const SAMPLED_CASES: usize = 2;
const PAIRS_TIME: Duration = Duration::from_secs(600);

/// A seed and the sites to inflate.
type Case = (Value, Vec<String>);

#[tokio::test]
async fn every_namespaced_kind_has_a_valid_seed() {
    let subject = Subject::start().await;
    let seeds = seeds();
    for seed in &seeds {
        eventually("a valid seed", || async { Ok(subject.dry_run(seed).await?) }).await.unwrap();
    }
    let discovery = Discovery::new(subject.client()).run().await.unwrap();
    for (resource, capabilities) in discovery.groups().flat_map(|group| group.resources_by_stability()) {
        let is_stored = ["create", "list"].iter().all(|verb| capabilities.supports_operation(verb));
        // Only controllers write Releases and Runs.
        if is_stored
            && capabilities.scope == Scope::Namespaced
            && !matches!(resource.kind.as_str(), "Release" | "Run")
        {
            assert!(
                seeds.iter().any(|seed| seed["kind"] == resource.kind),
                "add a seed for {}",
                resource.kind
            );
        }
    }
}

// Threat model: Inflated objects
#[tokio::test]
async fn single_fields_cannot_exhaust_the_cluster() {
    let of_seed = |seed: Value| sites(&seed).into_iter().map(move |site| (seed.clone(), vec![site]));
    let mut cases: Vec<Case> = seeds().into_iter().flat_map(of_seed).collect();
    cases.shuffle(&mut StdRng::seed_from_u64(RANDOM_SEED));
    // Validation rejects most long strings, so lists and numbers are the better sample.
    cases.sort_by_key(|(seed, sites)| is_text(seed, &sites[0]));
    let count = if is_sweep() { cases.len() } else { SAMPLED_CASES };
    run_all(cases.into_iter().take(count)).await;
}

// Threat model: Inflated objects
#[tokio::test]
async fn schema_fields_cannot_exhaust_the_cluster() {
    let subject = Subject::start().await;
    let mut walker = Walker::default();
    // The documents of the other groups take long to build.
    for seed in seeds().iter().filter(|seed| is_sweep() || seed["apiVersion"] == "v1") {
        let collection = collection(seed);
        let path = format!("/openapi/v3{}", collection.split("/namespaces/").next().unwrap());
        let document = eventually(&path, || async { Ok(subject.send("GET", &path, &Value::Null).await?) });
        walker.add(seed, &document.await.unwrap());
    }
    let mut candidates = walker.candidates;
    candidates.shuffle(&mut StdRng::seed_from_u64(RANDOM_SEED));
    candidates.sort_by_key(|candidate| is_text(&candidate.object, &candidate.site));
    let mut cases = Vec::new();
    let mut covered = HashSet::new();
    for candidate in candidates {
        if !is_sweep() && cases.len() == SAMPLED_CASES {
            break;
        }
        if !covered.contains(&candidate.field) && subject.dry_run(&candidate.object).await.is_ok() {
            covered.insert(candidate.field);
            cases.push((candidate.object, vec![candidate.site]));
        }
    }
    drop(subject);
    println!("{} fields have a valid example", cases.len());
    assert!(cases.len() >= SAMPLED_CASES);
    run_all(cases.into_iter()).await;
}

// Threat model: Inflated objects
#[tokio::test]
async fn pairs_of_fields_cannot_exhaust_the_cluster() {
    let seeds = seeds();
    let mut random = StdRng::seed_from_u64(RANDOM_SEED);
    let began = Instant::now();
    let pairs = std::iter::repeat_with(|| {
        let seed = seeds.choose_weighted(&mut random, |seed| sites(seed).len()).unwrap();
        let all = sites(seed);
        let weight = |site: &String| if is_text(seed, site) { 1 } else { 10 };
        let chosen: Vec<&String> = all.sample_weighted(&mut random, 2, weight).unwrap().collect();
        (seed.clone(), all.iter().filter(|site| chosen.contains(site)).cloned().collect())
    });
    let continues = |index| if is_sweep() { began.elapsed() < PAIRS_TIME } else { index < SAMPLED_CASES };
    run_all(pairs.enumerate().take_while(|(index, _)| continues(*index)).map(|(_, case)| case)).await;
}

// Threat model: Projected volumes; Inflated objects
#[tokio::test]
async fn oversized_ingresses_and_volumes_get_an_event() {
    let hosts: Vec<_> = (0..6000).map(|n| json!({"host": format!("h{n}.test")})).collect();
    let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
    let path = |n| json!({"path": format!("/x{n}{}", r"[\s\S]".repeat(20)), "pathType": "ImplementationSpecific", "backend": backend});
    let ingress = |name, spec| {
        let metadata =
            json!({"name": name, "annotations": {"nginx.ingress.kubernetes.io/use-regex": "true"}});
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec})
    };
    let items: Vec<_> = (0..4000).map(|n| json!({"key": "k", "path": format!("f{n}")})).collect();
    let objects = [
        ingress("tls", json!({"tls": vec![json!({"secretName": "s"}); 6000], "rules": hosts})),
        ingress("regexes", json!({"rules": [{"http": {"paths": (0..2000).map(path).collect::<Value>()}}]})),
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"k": "x".repeat(1_000_000)}}),
        pod(json!({"volumes": [{"name": "v", "configMap": {"name": "m", "items": items}}]})),
    ];
    assert_events(&objects, &["TooManyHosts", "too complex regular expressions", "volumes exceed 64 MiB"])
        .await;
}

// Threat model: Inflated objects
#[tokio::test]
async fn oversized_pods_services_and_jobs_are_contained() {
    let object = |kind, name, key: &str, value| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, key: value});
    let volumes: Value = (0..513).map(|n| json!({"name": format!("v{n}")})).collect();
    let mut bound = pod(json!({"volumes": volumes, "nodeName": "node-1"}));
    bound["metadata"]["name"] = "bound".into();
    let ports: Vec<_> = (1..=1001).map(|n| json!({"name": format!("p{n}"), "port": n})).collect();
    let subset = |port| json!({"addresses": [{"ip": "10.128.0.9"}], "ports": [port]});
    let mut endpoints = object("Endpoints", "s", "subsets", ports.iter().map(subset).collect());
    endpoints["metadata"]["annotations"] = json!({"a": "x".repeat(250_000)});
    let mut job = inflated(seeds().iter().find(|seed| seed["kind"] == "Job").unwrap(), "j", &[], 0);
    job["spec"]["completions"] = i32::MAX.into();
    let objects = [
        pod(json!({"volumes": volumes})),
        bound,
        object("Service", "s", "spec", json!({"ports": ports})),
        endpoints,
        job,
    ];
    let expected =
        ["FailedScheduling", "PodTooLarge", "ServiceTooLarge", "TooManySubsetsToMirror", "Created pod: j-0"];
    assert_events(&objects, &expected).await;
}

// Threat model: Pending and finished pods
#[tokio::test]
async fn workloads_of_a_namespace_share_the_limit_on_pending_pods() {
    let subject = Subject::start().await;
    let path = "/api/v1/namespaces/default/pods?limit=1";
    let workload = |kind: &str, name: &str, count: i32, gates: Value| {
        let mut object = inflated(seeds().iter().find(|seed| seed["kind"] == kind).unwrap(), name, &[], 0);
        object["spec"][if kind == "Job" { "parallelism" } else { "replicas" }] = count.into();
        object["spec"]["template"]["spec"]["schedulingGates"] = gates;
        object
    };
    let gated = json!([{"name": "example.com/never"}]);
    let mut job = workload("Job", "job", 100_000, gated.clone());
    job["spec"]["completions"] = 100_000.into();
    let work = async {
        subject.create(&job).await;
        for kind in ["Deployment", "ReplicationController", "StatefulSet"] {
            subject.create(&workload(kind, &kind.to_lowercase(), i32::MAX, gated.clone())).await;
        }
        let count = async || {
            let list = subject.send("GET", path, &Value::Null).await?;
            anyhow::Ok(list["metadata"]["remainingItemCount"].as_u64().unwrap_or(0) + 1)
        };
        let mut pods = 0;
        let mut previous = 0;
        while pods < 2000 || pods > previous {
            subject.settle().await?;
            previous = std::mem::replace(&mut pods, count().await?);
            // Plans that run at the same time can exceed the limit by one burst each.
            ensure!(pods <= 3000, "{pods} pods");
        }
        subject.create(&workload("ReplicaSet", "healthy", 6, json!([]))).await;
        eventually("another workload to start", || async {
            let path = "/apis/apps/v1/namespaces/default/replicasets/healthy";
            let status = &subject.send("GET", path, &Value::Null).await?["status"];
            ensure!(status["readyReplicas"] == 6, "{status}");
            Ok(())
        })
        .await
    };
    subject.observe(work).await.unwrap();
}

// Threat model: Inflated objects
#[tokio::test]
async fn defaults_cannot_inflate_a_custom_resource() {
    let subject = Subject::start().await;
    let mut gateway = seeds().into_iter().find(|seed| seed["kind"] == "Gateway").unwrap();
    eventually("the Gateway API", || async { Ok(subject.dry_run(&gateway).await?) }).await.unwrap();
    gateway["spec"]["addresses"] = vec![json!({}); 100_001].into();
    let error = subject.dry_run(&gateway).await.unwrap_err().to_string();
    assert!(error.contains("lists contain more than 100000 objects"), "{error}");
}

// Threat model: Unreadable objects
#[tokio::test]
async fn extreme_times_are_never_stored() -> Result<()> {
    let cluster = Cluster::shared();
    let client = cluster.client();
    let namespace = cluster.namespace();
    cluster.create_pod(pod(json!({"nodeName": "absent"}))).await?;

    let path = format!("/api/v1/namespaces/{namespace}/pods/p");
    for seconds in [i64::MAX, 1] {
        let (code, body) =
            send_json(&client, "DELETE", &path, &json!({"gracePeriodSeconds": seconds})).await?;
        ensure!(code < 300, "{code}: {body}");
        let deleted: Value = serde_json::from_str(&body)?;
        let time = deleted["metadata"]["deletionTimestamp"].as_str().unwrap();
        assert!(time.starts_with('2') && coracle_api::time::UtcTime::parse(time).is_some(), "{time}");
    }

    let leases = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
    let lease = json!({"metadata": {"name": "l"}, "spec": {"renewTime": "2000-01-01T00:00:60.000000Z"}});
    let (code, body) = send_json(&client, "POST", &leases, &lease).await?;
    ensure!(code >= 400 && body.contains("parsing time"), "{code}: {body}");
    Ok(())
}

// Threat model: Inflated objects
#[tokio::test]
async fn the_largest_object_can_be_marked_for_deletion() {
    let subject = Subject::with_agents(0).await;
    let path = "/apis/apps/v1/namespaces/default/controllerrevisions";
    let mut accepted = 1 << 20;
    let mut rejected = 2 << 20;
    while rejected - accepted > 16 {
        let bytes = usize::midpoint(accepted, rejected);
        let metadata = json!({"name": format!("r{bytes}"), "finalizers": ["example.com/keep"]});
        let object = json!({"metadata": metadata, "revision": 1, "data": {"a": "x".repeat(bytes)}});
        match subject.send("POST", path, &object).await {
            Ok(_) => accepted = bytes,
            Err(error) => {
                assert!(matches!(&error, kube::Error::Api(status) if status.code == 413), "{error}");
                rejected = bytes;
            }
        }
    }
    subject.send("DELETE", &format!("{path}/r{accepted}"), &Value::Null).await.unwrap();
}

/// Creates `objects`, and waits for events that contain the `expected` texts.
async fn assert_events(objects: &[Value], expected: &[&str]) {
    let subject = Subject::start().await;
    let work = async {
        for object in objects {
            subject.create(object).await;
        }
        eventually("the events", || async {
            let events =
                subject.send("GET", "/api/v1/namespaces/default/events", &Value::Null).await?.to_string();
            let missing = expected.iter().find(|text| !events.contains(**text));
            ensure!(missing.is_none(), "no event contains {missing:?}");
            Ok(())
        })
        .await?;
        subject.settle().await
    };
    subject.observe(work).await.unwrap();
}

fn pod(mut spec: Value) -> Value {
    spec["containers"] = json!([{"name": "c", "image": "coracle.local/samples/hello"}]);
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec})
}

fn is_text(seed: &Value, site: &str) -> bool {
    seed.pointer(site).is_some_and(Value::is_string)
}

fn is_sweep() -> bool {
    ["CORACLE_FULL_SWEEP", "CORACLE_INFLATE"].iter().any(|name| std::env::var_os(name).is_some())
}

async fn run_all(cases: impl Iterator<Item = Case>) {
    let filter = std::env::var("CORACLE_INFLATE").unwrap_or_default();
    let mut failures = Vec::new();
    for (seed, sites) in cases {
        let name = format!("{} {}", seed["kind"].as_str().unwrap(), sites.join(" "));
        if !name.contains(&filter) {
            continue;
        }
        let subject = Subject::start().await;
        let began = Instant::now();
        match subject.observe(run(&subject, &seed, &sites)).await {
            Ok(outcome) => println!("{name}: {outcome}, {:.1?}", began.elapsed()),
            Err(error) => {
                println!("{name}: FAILED: {error:#}");
                failures.push(name);
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

/// Creates the largest variant that the API server accepts, lets the cluster process it, and deletes it.
async fn run(subject: &Subject, seed: &Value, sites: &[String]) -> Result<String> {
    let path = collection(seed);
    for fixture in
        seeds().iter().filter(|fixture| fixtures(seed).contains(&fixture["kind"].as_str().unwrap()))
    {
        subject.create(&inflated(fixture, "fixture", &[], 0)).await;
    }
    eventually(&path, || async { Ok(subject.send("GET", &path, &Value::Null).await?) }).await?;
    for attempt in 0..ATTEMPT_BYTES.len() {
        match subject.send("POST", &path, &inflated(seed, "inflated", sites, attempt)).await {
            Err(kube::Error::Api(_)) => continue,
            created => created?,
        };
        subject.settle().await?;
        subject.send("GET", &format!("{path}?limit=10"), &Value::Null).await?;
        match subject.send("DELETE", &format!("{path}/inflated"), &Value::Null).await {
            // The garbage collector was faster.
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            deleted => drop(deleted?),
        }
        subject.settle().await?;
        return Ok(format!("accepted attempt {attempt}, {} MiB", subject.peak_memory_mib()?));
    }
    Ok(format!("rejected, {} MiB", subject.peak_memory_mib()?))
}

/// The kinds of the objects named `fixture` that a seed refers to or applies to.
fn fixtures(seed: &Value) -> &'static [&'static str] {
    match seed["kind"].as_str().unwrap() {
        "Pod" => &["ConfigMap", "Secret"],
        "Service" | "NetworkPolicy" | "PodDisruptionBudget" => &["ConfigMap", "Secret", "Pod"],
        "EndpointSlice" | "Ingress" => &["Service"],
        "HorizontalPodAutoscaler" => &["ReplicaSet"],
        "HTTPRoute" | "GRPCRoute" | "TLSRoute" | "ListenerSet" => &["Service", "Gateway"],
        _ => &[],
    }
}
