//! Tests the parsing and locking of manifests.

use super::*;
use crate::app::Content;
use crate::routes::Target;

const MANIFEST: &str = r#"
spin_manifest_version = 2

[application]
name = "shop"
tool.lint = { strict = true }

[application.trigger.http]
base = "/shop"

[variables]
token = { required = true, secret = true }

[[trigger.http]]
route = "/..."
component = "web"

[[trigger.http]]
route = "/static/..."
component = { source = { url = "https://a.io/fs.wasm", digest = "sha256:1" } }

[component.web]
source = "web.wasm"
files = ["*.html", { source = "assets", destination = "/" }]
exclude_files = ["secret.html"]
sqlite_databases = ["default"]
environment = { MODE = "test" }
variables = { token = "{{ token }}" }
build = { command = ["npm install", "npm run build"], workdir = "web", watch = ["src/**"] }

[component.api]
source = "api.wasm"
build.command = "make"
"#;

#[test]
fn lists_the_inputs_of_each_component() {
    let manifest = Manifest::parse(MANIFEST).unwrap();
    let [web, api, inline] = manifest.components.as_slice() else { panic!("{manifest:?}") };
    assert_eq!(web.source, Source::Path("web.wasm".to_owned()));
    let placement = Mount::Placement { source: "assets".to_owned(), destination: "/".to_owned() };
    assert_eq!(web.files, [Mount::Pattern("*.html".to_owned()), placement]);
    assert_eq!(web.exclude_files, ["secret.html"]);
    assert_eq!(web.build.as_ref().unwrap().commands, ["npm install", "npm run build"]);
    assert_eq!(api.build.as_ref().unwrap().commands, ["make"]);
    assert_eq!(inline.id, "http-trigger2-component");
    assert!(matches!(inline.source, Source::Url { .. }));
}

#[test]
fn locks_to_an_application() {
    let manifest = Manifest::parse(MANIFEST).unwrap();
    let files = BTreeMap::from([("index.html".to_owned(), "sha256:3".to_owned())]);
    let one = Digests { source: "sha256:2".to_owned(), files };
    let digests: BTreeMap<String, Digests> =
        manifest.components.iter().map(|inputs| (inputs.id.clone(), one.clone())).collect();
    let app = App::from_json(&serde_json::to_vec(&manifest.lock(&digests)).unwrap()).unwrap();
    let web = app.component("web").unwrap();
    assert_eq!(web.digest, "sha256:2");
    assert_eq!(web.files["index.html"], Content::Digest("sha256:3".to_owned()));
    assert_eq!(web.databases, ["default"]);
    assert_eq!(web.env["MODE"], "test");
    let target = app.router.route("/shop/static/a").unwrap().target;
    assert_eq!(target, &Target::Component("http-trigger2-component".to_owned()));
    assert!(App::from_locked(manifest.lock(&BTreeMap::new())).is_err());
}

#[test]
fn rejects_invalid_and_unsupported_manifests() {
    for (from, to, message) in [
        ("spin_manifest_version = 2", "spin_manifest_version = \"1\"", "expected spin_manifest_version = 2"),
        ("[[trigger.http]]", "[[trigger.redis]]", "expected http, mqtt or cron"),
        ("required = true", "required = false", "either required = true or a default"),
        ("exclude_files", "exclude", "unknown field"),
        ("\"api.wasm\"", "{ package = \"a:b\", version = \"1.0.0\" }", "packages are not supported"),
        (
            "source = \"web.wasm\"",
            "source = \"web.wasm\"\ndependencies = { \"a:b\" = \"1\" }",
            "not composed",
        ),
        ("component = \"web\"", "component = \"web\"\nexecutor = { type = \"wagi\" }", "Wagi"),
    ] {
        let error = Manifest::parse(&MANIFEST.replace(from, to)).unwrap_err().to_string();
        assert!(error.contains(message), "{to}: {error}");
    }
}
