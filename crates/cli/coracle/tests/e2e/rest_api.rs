//! The HTTP behavior of the applications API, as curl sees it.

use serde_json::json;

use crate::harness::Cluster;

const DEPLOY: &str = "type=job&image=coracle.local/samples/cli";
const MERGE: &str = "-H 'Content-Type: application/merge-patch+json'";

// Threat model: Failed releases
#[test]
fn follows_http_conventions() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    let api = cluster.rest("admin --role admin");
    let created =
        api.expect(201, &format!("PUT apps/a?wait=true&{DEPLOY}&env=A=1&env=B=2&arg=x&memory=64Mi"), "");

    let if_match = format!("-H 'If-Match: {}'", created["etag"].as_str().unwrap());
    let patch = json!({"options": {"env": {"A": null, "C": "3"}, "args": ["y", "z"], "memory": null}});
    let patched = api.expect(200, "PATCH apps/a?wait=true", &format!("{MERGE} {if_match} -d '{patch}'"));
    assert_eq!(patched["options"], json!({"type": "Job", "env": {"B": "2", "C": "3"}, "args": ["y", "z"]}));
    let header = cluster.sh(&api.curl("GET apps/a", "-o /dev/null -w '%header{etag}'"));
    assert_eq!(header, patched["etag"]);

    for request in ["PATCH apps/a?env=D=4", "POST apps/a/rollback", "POST apps/a/stop", "DELETE apps/a"] {
        api.expect(412, request, &if_match);
    }
    api.expect(412, &format!("PUT apps/a?{DEPLOY}"), "-H 'If-None-Match: *'");
    for invalid in
        [json!({"state": "Idle"}), json!({"options": {"arg": ["x"]}}), json!({"options": {"env": 1}})]
    {
        api.expect(400, "PATCH apps/a", &format!("{MERGE} -d '{invalid}'"));
    }
    api.expect(415, "PATCH apps/a", &format!("-d '{patch}'"));

    api.expect(201, &format!("PUT apps/b?{DEPLOY}"), "");
    for (list, field, expected) in
        [("apps", "name", json!(["a", "b"])), ("apps/a/releases", "number", json!([2, 1]))]
    {
        let first = api.expect(200, &format!("GET {list}?limit=1"), "");
        let flags = format!("-G --data-urlencode 'continue={}'", first["continue"].as_str().unwrap());
        let second = api.expect(200, &format!("GET {list}?limit=1"), &flags);
        assert_eq!(json!([first["items"][0][field], second["items"][0][field]]), expected);
        assert!(second["continue"].is_null(), "{second}");
    }

    // No operation ignores a parameter.
    let document = api.expect(200, "GET /coracle/v1/openapi.json", "");
    for (path, item) in document["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys().filter(|key| *key != "parameters") {
            let request = format!("{} {}?unknown=1", method.to_uppercase(), path.replace(['{', '}'], ""));
            assert_eq!(api.expect(400, &request, "")["message"], r#"unknown parameter "unknown""#);
        }
    }
    assert_eq!(api.expect(405, "DELETE apps", "")["kind"], "Status");
    assert_eq!(api.expect(404, "GET apps/a/unknown", "")["kind"], "Status");
}

/// curl 7.88 reported an HTTP/2 stream error if the response arrived while it was uploading.
// Threat model: App permissions
#[test]
fn rejected_uploads_get_their_status() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    let namespace = cluster.namespace();
    std::fs::write(cluster.path("large.wasm"), vec![0; 4 << 20]).unwrap();
    std::fs::write(cluster.path("medium.json"), vec![b' '; 1 << 20]).unwrap();
    let viewer = cluster.rest("viewer --role view");
    let mut stranger = cluster.rest("stranger --role view");
    stranger.token.push('x');
    for _ in 0..5 {
        stranger.expect(401, "PUT apps/a", "-T large.wasm");
        stranger.expect(401, &format!("POST /v2/{namespace}/a/blobs/uploads/"), "--data-binary @large.wasm");
        viewer.expect(403, "POST runs", "-F module=@large.wasm");
        viewer.expect(
            403,
            &format!("POST /api/v1/namespaces/{namespace}/secrets"),
            "--data-binary @medium.json",
        );
    }
}
