//! A deployment or a rollback replaces only what it is asked to.

use coracle_test_support::tool;
use serde_json::{Value, json};

use crate::harness::{Cluster, GUEST_P2, expect_exit};

const COMMAND: &str = r#"(module (memory (export "memory") 1) (func (export "_start")))"#;

#[test]
fn upload_and_rollback_keep_settings_secrets_and_data() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    let host = cluster.unique_host("localhost");
    std::fs::write(cluster.path("shop.wasm"), GUEST_P2).unwrap();
    std::fs::write(cluster.path("command.wasm"), wat::parse_str(COMMAND).unwrap()).unwrap();
    let api = cluster.rest("ci --role deploy --app shop");
    let upload = |query: &str| api.expect(200, &format!("PUT apps/shop?wait=true&{query}"), "-T shop.wasm");
    let set = |kind: &str, pair: &str| {
        cluster.sh(&format!(
            "kubectl create {kind} shop --from-literal {pair} --dry-run=client -o yaml | kubectl apply -f -"
        ))
    };

    set("secret generic", "PASSWORD=leaked");
    set("configmap", "COLOR=red");
    cluster.sh("coracle app secret set -a shop KEY=leaked");
    let url = cluster.deploy(&format!(
        "coracle deploy shop.wasm --secret shop --config-map shop -e MODE=live -e TOKEN=leaked --host {host} \
         --drain-timeout 1s",
    ));
    let variables = |names: &[&str]| {
        cluster.wait_for_rollout("shop");
        names.iter().map(|name| cluster.get(&format!("{url}/?env,{name}"))).collect::<Vec<_>>()
    };
    let add_row = || cluster.get(&format!("{url}/?sqlite,default"));

    set("configmap", "COLOR=blue");
    let second = upload("volume=10Mi&env=CODE=bad&unset=env:TOKEN");
    assert_eq!(second["options"]["env"], json!({"MODE": "live", "CODE": "bad"}));
    assert_eq!(variables(&["COLOR"]), ["blue"]);
    assert_eq!(add_row(), "1");
    assert_eq!(upload("")["options"], second["options"]);

    let refused = api.expect(400, "PUT apps/shop?replace=true", "-T command.wasm");
    assert!(refused["message"].as_str().unwrap().contains("the application is a service"), "{refused}");

    set("secret generic", "PASSWORD=rotated");
    cluster.sh("coracle app secret set -a shop KEY=rotated TOKEN=rotated; coracle app rollback shop");
    assert_eq!(variables(&["KEY", "PASSWORD", "TOKEN", "COLOR"]), ["rotated", "rotated", "rotated", "red"]);
    assert_eq!(api.expect(200, "GET apps/shop", "")["options"]["env"], json!({"MODE": "live"}));
    assert_eq!(add_row(), "2");

    cluster.sh("coracle app rollback shop --release 1 --restore-secrets");
    assert_eq!(variables(&["KEY", "PASSWORD", "TOKEN"]), ["leaked"; 3]);

    let reset = |query: &str| {
        api.expect(200, &format!("PUT apps/shop?dryRun=All&{query}"), "-T shop.wasm")["options"].take()
    };
    assert_eq!(reset("replace=true"), json!({"volume": "10Mi"}));
    assert_eq!(reset("replace=true&unset=hostPath"), json!({"volume": "10Mi"}));
    assert_eq!(reset("replace=true&unset=volume"), json!({}));
}

#[test]
fn default_name_belongs_to_one_project() {
    let Some(_) = tool("git") else { return };
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    // A job is released without starting a pod.
    let script = |source: &str| format!("coracle deploy {source} --type job");
    let deploy = |source: &str| cluster.sh(&script(source)).split(' ').next().unwrap().to_owned();
    let refusal = |source: &str| expect_exit(1, &mut cluster.script(&script(source))).1;
    std::fs::write(cluster.path("app.wasm"), wat::parse_str(COMMAND).unwrap()).unwrap();
    cluster.sh(
        "for project in a/shop b/shop blog docs; do
             mkdir -p $project/dist
             echo $project > $project/dist/index.html
             cp app.wasm $project
             (cd $project; git init -q; git add .; git -c user.name=test -c user.email=test@example.com commit -qm first)
         done
         git clone -q a/shop clone
         git clone -q --depth 1 file://$PWD/a/shop shallow",
    );

    assert_eq!(deploy("a/shop/dist"), "shop");
    assert_eq!(deploy("blog/dist"), "blog");
    assert!(refusal("b/shop/dist").contains("shop belongs to another project"));
    assert_eq!(deploy("a/shop/dist --name staging"), "staging");
    assert_eq!(deploy("clone/dist"), "shop");
    assert_eq!(deploy("shallow/dist"), "shop");

    assert_eq!(deploy("a/shop/app.wasm"), "app");
    assert_eq!(deploy("clone/app.wasm"), "app");
    assert!(refusal("blog/app.wasm").contains("--name app"));

    // This application has no record of its project.
    cluster.rest("ci --role deploy").expect(201, "PUT apps/dist?type=job", "-T app.wasm");
    assert!(refusal("docs/dist").contains("--name dist"));
    assert_eq!(deploy("blog/dist"), "blog");
    assert_eq!(deploy("docs/dist --name dist"), "dist");
    assert_eq!(deploy("docs/dist"), "dist");

    let apps: Value = serde_json::from_str(&cluster.sh("coracle app list -o json")).unwrap();
    let names: Vec<_> = apps["items"].as_array().unwrap().iter().map(|app| &app["name"]).collect();
    assert_eq!(json!(names), json!(["app", "blog", "dist", "shop", "staging"]));
}
