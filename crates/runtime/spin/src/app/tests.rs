//! Tests the validation of locked applications, their settings and the selection of components.

use super::*;

fn locked() -> Value {
    let source = json!({"content_type": "application/wasm", "digest": "sha256:1"});
    json!({
        "spin_lock_version": 1,
        "must_understand": ["component_host_requirements"],
        "metadata": {"name": "shop", "version": "1.0.0", "trigger": {"type": "http"}, "triggers": {}},
        "host_requirements": {"teleport": "optional"},
        "variables": {"host": {"secret": true}, "extra": {"default": ""}},
        "triggers": [
            {"id": "a", "trigger_type": "http", "trigger_config": {"route": "/...", "component": "web"}},
            {"id": "b", "trigger_type": "http", "trigger_config": {"route": {"private": true}, "component": "api"}},
            {"id": "c", "trigger_type": "http", "trigger_config": {
                "route": "/old", "static_response": {"status_code": 301, "headers": {"Location": "/"}},
            }},
        ],
        "components": [
            {
                "id": "web",
                "source": source,
                "metadata": {
                    "allowed_outbound_hosts": ["http://api.spin.internal", "https://{{ host }}", "{{ extra }}"],
                    "key_value_stores": ["default"],
                    "build": {"command": "make"},
                },
                "config": {"url": "https://{{ host }}/v1"},
                "files": [{"path": "./a//b", "digest": "sha256:2"}, {"path": "c", "inline": "aGk", "digest": "x"}],
                "host_requirements": {"local_service_chaining": "required"},
            },
            {"id": "api", "source": source, "metadata": {"allowed_http_hosts": ["old.io"]}},
            {"id": "unused", "source": source},
        ],
    })
}

fn parse(locked: &Value) -> Result<App, AppError> {
    App::from_json(locked.to_string().as_bytes())
}

fn ids(app: &App) -> Vec<&str> {
    app.components.iter().map(|component| component.id.as_str()).collect()
}

#[test]
fn reads_components_and_routes() {
    let app = parse(&locked()).unwrap();
    assert_eq!(ids(&app), ["web", "api"]);
    let web = app.component("web").unwrap();
    assert_eq!(web.key_value_stores, ["default"]);
    assert_eq!(web.files["a/b"], Content::Digest("sha256:2".to_owned()));
    assert_eq!(web.files["c"], Content::Inline(b"hi".to_vec()));
    let Target::Static(response) = app.router.route("/old").unwrap().target else { panic!("not static") };
    assert_eq!(response.status.as_u16(), 301);
    assert_eq!(response.headers["location"], "/");
    let info: Value = serde_json::from_str(&app.info("sha256:3")).unwrap();
    assert_eq!(info, json!({"name": "shop", "version": "1.0.0", "oci_image_digest": "sha256:3"}));
}

#[test]
fn applies_variables_without_revealing_them_in_errors() {
    let app = parse(&locked()).unwrap();
    let with_host = |host: &str| app.settings(|name| (name == "SPIN_VARIABLE_HOST").then(|| host.to_owned()));
    let settings = with_host("a.io").unwrap();
    assert_eq!(settings["web"].variables["url"], "https://a.io/v1");
    assert!(settings["web"].allowed_hosts.allows("https", "a.io", None));
    assert!(!settings["api"].allowed_hosts.allows("https", "a.io", None));
    assert!(settings["api"].allowed_hosts.allows("https", "old.io", None));
    let error = with_host("hunter2/x").err().unwrap().to_string();
    assert!(error.contains("{{ host }}") && !error.contains("hunter2"), "{error}");
    assert!(app.settings(|_| None).is_err());
}

#[test]
fn rejects_what_cannot_be_honored() {
    for (parent, key, value, message) in [
        ("", "spin_lock_version", json!(2), "spin_lock_version 2"),
        ("", "must_understand", json!(["magic"]), "magic"),
        ("", "triggers", json!([]), "at least one trigger"),
        ("/host_requirements", "teleport", json!("required"), "teleport"),
        ("/variables", "Bad", json!({}), "invalid variable name"),
        ("/triggers/0", "trigger_type", json!("redis"), "expected http, mqtt or cron"),
        ("/triggers/0", "trigger_dependencies", json!({"middleware": [{}]}), "not composed"),
        ("/triggers/0/trigger_config", "executor", json!({"type": "wagi", "argv": ""}), "Wagi"),
        ("/triggers/0/trigger_config", "component", json!("nope"), "not found"),
        ("/triggers/0/trigger_config", "route", json!({"private": false}), "expected a route"),
        ("/triggers/2/trigger_config", "component", json!("web"), "either a component"),
        ("/triggers/2/trigger_config/static_response", "status_code", json!(7), "invalid status"),
        ("/components/0", "dependencies", json!({"a:b/c": {}}), "not composed"),
        ("/components/0", "host_requirements", json!({"gpu": "required"}), "gpu"),
        ("/components/0/config", "url", json!("{{ nope }}"), "undeclared"),
        ("/components/0/metadata", "allowed_outbound_hosts", json!(["a.io"]), "scheme://host"),
        ("/components/0/files/0", "path", json!("../api/x"), "invalid file path"),
        ("/components/0/files/0", "path", json!("/"), "invalid file path"),
        ("/components/2", "id", json!("web"), "duplicate component"),
    ] {
        let mut locked = locked();
        locked.pointer_mut(parent).unwrap()[key] = value;
        let error = parse(&locked).unwrap_err().to_string();
        assert!(error.contains(message), "{parent}/{key}: {error}");
    }
}

// Threat model: Hostile layers
#[test]
fn rejects_component_ids_that_are_paths() {
    for id in ["..", "a/b", ""] {
        let mut locked = locked();
        locked["components"][0]["id"] = json!(id);
        locked["triggers"][0]["trigger_config"]["component"] = json!(id);
        assert!(parse(&locked).unwrap_err().to_string().contains("expected an id"), "{id}");
        assert!(ComponentLayout::list(locked.to_string().as_bytes()).is_err(), "{id}");
    }
}

#[test]
fn retains_selected_components() {
    let app = parse(&locked()).unwrap();
    let api = app.retain_components(&["api"]).unwrap();
    assert_eq!(ids(&api), ["api"]);
    assert!(api.router.route("/").is_none());
    assert!(app.retain_components(&["web", "api"]).unwrap().router.route("/").is_some());
    assert!(matches!(app.retain_components(&["web"]), Err(AppError::ChainsToUnselected { .. })));
    assert!(matches!(app.retain_components(&["nope"]), Err(AppError::NoComponent(_))));
}

#[test]
fn layout_matches_the_application_and_skips_its_settings() {
    let mut locked = locked();
    let app = parse(&locked).unwrap();
    locked["triggers"][0]["trigger_config"]["route"] = json!(7);
    locked["components"][0]["config"] = json!(7);
    let layouts = ComponentLayout::list(locked.to_string().as_bytes()).unwrap();
    let found: Vec<_> = layouts
        .into_iter()
        .map(|layout| (layout.files_dir, layout.id, layout.digest, layout.files))
        .collect();
    let expected = app
        .components
        .into_iter()
        .map(|component| (component.files_dir(), component.id, component.digest, component.files));
    assert_eq!(found, expected.collect::<Vec<_>>());
}

#[test]
fn skips_unused_metadata() {
    let mut locked = locked();
    locked["metadata"] = json!({"x": [{}], "triggers": {"http": {"base": "/shop", "x": [{}]}}});
    let LockedApp { metadata, .. } = serde_json::from_value(locked).unwrap();
    assert!(!metadata.contains_key("x"));
    assert_eq!(metadata["triggers"], json!({"http": {"base": "/shop"}}));
}
