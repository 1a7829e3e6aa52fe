//! Checks of what `packaging/record_fixture.py` puts into every fixture.

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use coracle_util::datadir::FORMAT;
use serde_json::{Value, json};

use super::site::{DEVICE, SUBSCRIBE, Site};
use crate::harness::{GUEST_P2, Process};

/// The curl arguments that reach each application, up to the path.
const SHOP: &str = "-H 'Host: shop.example.com' http://127.0.0.1:8080";
const STATIC_SITE: &str = "-H 'Host: site.localhost' http://127.0.0.1:8080";
const NOTES: &str = "-H 'Host: notes.localhost' http://127.0.0.1:8080";
const DEVICE_WEB: &str = "http://127.0.0.2:8081";

/// Checks a server that runs in its recorded data directory. This changes its applications.
pub(super) async fn check_server(site: &Site) -> Result<()> {
    check_objects(site).await?;
    check_applications(site, &["teapot", "kettle"]).await?;

    std::fs::write(site.cluster.path("web.wasm"), GUEST_P2)?;
    site.cluster.try_sh("coracle deploy web.wasm --name notes --volume 1Mi")?;
    expect(site, NOTES, "?file,/data/blobs/photos/note", "retained").await
}

/// Checks a server that was restored from the recorded backup, and has the volume backups but no volumes.
pub(super) async fn check_restored_server(site: &Site) -> Result<()> {
    check_objects(site).await?;

    site.cluster.try_sh("coracle app restore shop")?;
    check_applications(site, &["teapot"]).await
}

/// Checks that the device runs its pod with its data, and delivers the queued readings before a new one.
pub(super) async fn check_device(site: &Site) -> Result<()> {
    expect(site, DEVICE_WEB, "?file,/data/blobs/photos/calibration", "0.25").await?;
    expect(site, DEVICE_WEB, "?get,default,unit", "celsius").await?;

    site.send_reading("20.4")?;
    let subscriber = Process::spawn(&mut site.cluster.script(&format!("exec {SUBSCRIBE}")));
    subscriber.wait_for_output("20.4")?;

    let output = subscriber.output();
    let mut readings: Vec<_> = output.lines().collect();
    readings.dedup();
    assert_eq!(readings, ["20.1", "20.2", "20.3", "20.4"]);
    Ok(())
}

/// Checks that the device connects as its recorded Node, and finishes its migration.
pub(super) async fn check_reconnection(site: &Site) -> Result<()> {
    site.cluster.until("kubectl get --raw /api/v1/nodes/edge/proxy/healthz", "ok").await;
    eventually("the device to migrate", || async {
        ensure!(site.format(DEVICE)? == FORMAT);
        Ok(())
    })
    .await?;

    check_device_node(site)?;
    site.cluster.try_sh("kubectl rollout status daemonset/sensor --timeout 2m")?;
    expect(site, DEVICE_WEB, "?get,default,unit", "celsius").await
}

async fn check_objects(site: &Site) -> Result<()> {
    let objects =
        read_json(site, "kubectl get -n team configmap/settings secret/password widget/gear -o json")?;
    assert_eq!(objects["items"][0]["data"], json!({"color": "green"}));
    assert_eq!(objects["items"][1]["data"], json!({"value": "aHVudGVyMg=="}));
    assert_eq!(objects["items"][2]["spec"], json!({"teeth": 12}));
    check_device_node(site)?;

    // This needs no controller, which may still be waiting for its lease.
    let status = read_json(site, "kubectl get app shop -o jsonpath={.status}")?;
    assert_eq!((&status["servingRelease"], &status["volumeClaim"]), (&json!(4), &json!("shop-data")));

    site.cluster.until("kubectl get app shop -o jsonpath={.status.conditions}", "Ready").await;
    let applications = read_json(site, "coracle app list -o json")?;
    assert_eq!(column(&applications, "name")?, ["shop", "site"]);
    let shop = &applications["items"][0];
    assert_eq!(shop["servingRelease"], 4, "{shop:#}");
    assert_eq!(shop["hosts"], json!(["shop.example.com"]));
    assert_eq!(shop["options"]["env"], json!({"MODE": "live"}));
    assert_eq!(shop["options"]["schedules"][0]["cron"], "0 3 1 1 *");
    assert_eq!(shop["options"]["schedules"][0]["path"], "/cleanup");
    assert_eq!(applications["items"][1]["options"]["scaleToZero"], "5m");

    let releases = read_json(site, "coracle app releases shop -o json")?;
    assert_eq!(column(&releases, "number")?, [4, 3, 2, 1]);
    assert_eq!(column(&releases, "state")?, ["Serving", "Retired", "Retired", "Retired"]);
    Ok(())
}

fn check_device_node(site: &Site) -> Result<()> {
    let node = read_json(site, "kubectl get node edge -o json")?;
    assert_eq!(node["metadata"]["uid"], site.facts.device_uid);
    assert_eq!(node["metadata"]["labels"]["coracle.dev/autonomous"], "true");
    Ok(())
}

/// Checks what the applications serve, before and after a rollback. `items` are the rows in the shop's database.
async fn check_applications(site: &Site, items: &[&str]) -> Result<()> {
    expect(site, STATIC_SITE, "index.html", "welcome").await?;
    expect(site, SHOP, "?file,/upload.txt", "second").await?;
    expect(site, SHOP, "?env,MODE", "live").await?;
    check_shop_data(site, items).await?;

    site.cluster.try_sh("coracle app rollback shop --release 1")?;
    expect(site, SHOP, "?file,/upload.txt", "first").await?;
    expect(site, SHOP, "?env,MODE", "test").await?;
    check_shop_data(site, items).await
}

async fn check_shop_data(site: &Site, items: &[&str]) -> Result<()> {
    expect(site, SHOP, "?env,API_KEY", "rotated").await?;
    expect(site, SHOP, "?file,/data/blobs/photos/logo", "anchor").await?;
    expect(site, SHOP, "?get,default,greeting", "hello").await?;

    let rows = site.cluster.try_sh("coracle app sql -a shop 'SELECT name FROM items ORDER BY rowid'")?;
    assert_eq!(rows.lines().skip(1).map(str::trim).collect::<Vec<_>>(), items);
    Ok(())
}

/// Waits until an application responds to `target` with the body `expected`.
async fn expect(site: &Site, application: &str, target: &str, expected: &str) -> Result<()> {
    let request = format!("curl -fsS -m 60 {application}'/{target}'");
    eventually(&request, || async {
        let body = site.cluster.try_sh(&request)?;
        ensure!(body == expected, "expected {expected:?}, but got {body:?}");
        Ok(())
    })
    .await
}

fn read_json(site: &Site, script: &str) -> Result<Value> {
    Ok(serde_json::from_str(&site.cluster.try_sh(script)?)?)
}

/// One field of each item in a list.
fn column(list: &Value, field: &str) -> Result<Vec<Value>> {
    let items = list["items"].as_array().context("the list has no items")?;
    Ok(items.iter().map(|item| item[field].clone()).collect())
}
