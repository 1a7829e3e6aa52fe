//! Reads the configuration of a Cloudflare Worker. A key that would change the Worker's behavior is either supported or
//! an obstacle.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::join;
use crate::obstacle::Obstacle;
use crate::tool::read_optional;

/// In Wrangler's order of precedence.
pub(crate) const FILE_NAMES: [&str; 3] = ["wrangler.json", "wrangler.jsonc", "wrangler.toml"];
/// Where the assets are in the project's directory of the image. Their own directory can have files that must not be served.
pub(super) const ASSETS_LOCATION: &str = "_coracle/assets";
/// With this file, Cloudflare's Vite plugin points to the configuration of its output.
const REDIRECT: &str = ".wrangler/deploy/config.json";

/// Keys about Cloudflare's accounts, routing and observability, and about Wrangler itself. `env` applies only with
/// Wrangler's `--env`. Nested keys are qualified with their section.
const IGNORED: &str = "$schema account_id build.watch_dir compatibility_date compliance_region d1_databases.database_id \
    d1_databases.preview_database_id d1_databases.remote dev env keep_names keep_vars kv_namespaces.id \
    kv_namespaces.preview_id kv_namespaces.remote limits logpush minify name placement observability preview_urls route \
    routes secrets send_metrics tail_consumers upload_source_maps workers_dev";
/// The compatibility flags that describe what the interpreter does anyway.
const FLAGS: [&str; 5] = [
    "global_fetch_strictly_public",
    "nodejs_als",
    "nodejs_compat",
    "nodejs_compat_populate_process_env",
    "nodejs_compat_v2",
];
const ALTERNATIVES: [(&str, &str); 7] = [
    ("durable_objects", "keep the state in D1 or KV"),
    ("hyperdrive", "connect to the database with its URL in a secret"),
    ("queues", "keep the jobs in D1, and process them in a cron trigger"),
    ("r2_buckets", "use an S3 client, or files on a volume"),
    ("secrets_store_secrets", "use `coracle app secret set`"),
    ("services", "deploy the service as an application, and fetch its URL"),
    ("site", "use `assets`"),
];

/// Keys that no field has taken.
type Others = Map<String, Value>;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Wrangler {
    /// Relative to the project, like all paths.
    pub(super) main: Option<String>,
    pub(super) assets: Option<Assets>,
    pub(super) build: Build,
    pub(super) alias: BTreeMap<String, String>,
    pub(super) define: BTreeMap<String, String>,
    pub(super) tsconfig: Option<String>,
    compatibility_flags: Vec<String>,
    d1_databases: Vec<Database>,
    kv_namespaces: Vec<Namespace>,
    triggers: Triggers,
    vars: Map<String, Value>,
    #[serde(flatten)]
    others: Others,
    #[serde(skip)]
    file_name: &'static str,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all(serialize = "camelCase"))]
pub(super) struct Assets {
    pub(super) directory: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    binding: Option<String>,
    #[serde(default)]
    html_handling: HtmlHandling,
    #[serde(default)]
    not_found_handling: NotFoundHandling,
    #[serde(default)]
    run_worker_first: Option<WorkerFirst>,
    #[serde(flatten, skip_serializing)]
    others: Others,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
enum HtmlHandling {
    #[default]
    AutoTrailingSlash,
    ForceTrailingSlash,
    DropTrailingSlash,
    None,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
enum NotFoundHandling {
    #[serde(rename = "404-page")]
    Page,
    SinglePageApplication,
    #[default]
    None,
}

#[derive(Deserialize, Serialize)]
#[serde(untagged, expecting = "invalid run_worker_first: expected a boolean or a list of patterns")]
enum WorkerFirst {
    Always(bool),
    Routes(Vec<String>),
}

#[derive(Default, Deserialize)]
pub(super) struct Build {
    pub(super) command: Option<String>,
    pub(super) cwd: Option<String>,
    #[serde(flatten)]
    others: Others,
}

#[derive(Deserialize)]
struct Database {
    binding: String,
    #[serde(rename = "database_name")]
    name: Option<String>,
    migrations_dir: Option<String>,
    migrations_table: Option<String>,
    #[serde(flatten)]
    others: Others,
}

#[derive(Deserialize)]
struct Namespace {
    binding: String,
    #[serde(flatten)]
    others: Others,
}

#[derive(Default, Deserialize)]
struct Triggers {
    #[serde(default)]
    crons: Vec<String>,
    #[serde(flatten)]
    others: Others,
}

impl Wrangler {
    pub(super) fn read(dir: &Path) -> Result<Option<Self>> {
        for file_name in FILE_NAMES {
            if let Some(config) = parse(&dir.join(file_name))? {
                return Ok(Some(Self { file_name, ..config }));
            }
        }
        Ok(None)
    }

    /// The configuration of a handler without bindings.
    pub(super) fn of_module(main: String) -> Self {
        Self { main: Some(main), ..Self::default() }
    }

    /// Uses the code and assets that the build has written, if it names them.
    pub(super) fn follow_redirect(&mut self, dir: &Path) -> Result<()> {
        let Some(redirect) = parse::<Value>(&dir.join(REDIRECT))? else { return Ok(()) };
        let path = join(super::parent(REDIRECT), redirect["configPath"].as_str().unwrap_or_default());
        let generated: Value = parse(&dir.join(&path))?.with_context(|| format!("failed to find {path}"))?;

        let resolve = |value: &Value| Some(join(super::parent(&path), value.as_str()?));
        self.main = resolve(&generated["main"]);
        if let Some(directory) = resolve(&generated["assets"]["directory"]) {
            self.assets.get_or_insert_default().directory = Some(directory);
        }
        Ok(())
    }

    /// The label of the first database.
    pub(super) fn database(&self) -> Option<&str> {
        self.d1_databases.first().map(Database::label)
    }

    pub(super) fn has_crons(&self) -> bool {
        !self.triggers.crons.is_empty()
    }

    /// The directories with migrations, each with its location relative to the project in the image.
    pub(super) fn migrations(&self) -> impl Iterator<Item = (&str, String)> {
        self.d1_databases.iter().map(|database| (database.migrations_dir(), database.migrations_location()))
    }

    pub(super) fn obstacles(&self) -> Vec<Obstacle> {
        let mut sections =
            vec![("", &self.others), ("build.", &self.build.others), ("triggers.", &self.triggers.others)];
        sections.extend(self.assets.iter().map(|assets| ("assets.", &assets.others)));
        sections.extend(self.d1_databases.iter().map(|database| ("d1_databases.", &database.others)));
        sections.extend(self.kv_namespaces.iter().map(|namespace| ("kv_namespaces.", &namespace.others)));

        let mut obstacles = Vec::new();
        let mut reject = |subject: &str, reason: &str, alternative: &str| {
            obstacles.push(Obstacle::new(&format!("{subject} in {}", self.file_name), reason, alternative));
        };
        for (section, others) in sections {
            for (key, _) in others.iter().filter(|(_, value)| !is_empty(value)) {
                let key = format!("{section}{key}");
                if !IGNORED.split_whitespace().any(|ignored| ignored == key) {
                    let known = ALTERNATIVES.iter().find(|(name, _)| *name == key);
                    reject(&key, "not supported", known.map_or("remove it", |(_, text)| text));
                }
            }
        }
        for flag in self.compatibility_flags.iter().filter(|flag| !FLAGS.contains(&flag.as_str())) {
            reject(&format!("the compatibility flag {flag}"), "not supported", "remove it");
        }
        for label in self.d1_databases.iter().map(Database::label).filter(|label| !is_label(label)) {
            let reason = "expected up to 63 letters, digits, hyphens and underscores";
            reject(&format!("the database name {label:?}"), reason, "change database_name");
        }
        obstacles
    }

    /// The argument of `run` in `workers/main.js`, without the directories of migrations.
    pub(super) fn adapter_config(&self) -> Value {
        let stores = self
            .kv_namespaces
            .iter()
            .map(|namespace| json!({"binding": namespace.binding, "store": namespace.binding}));
        let databases = self.d1_databases.iter().map(|database| {
            json!({
                "binding": database.binding,
                "database": database.label(),
                "migrationsDirectory": null,
                "migrationsTable": database.migrations_table.as_deref().unwrap_or("d1_migrations"),
            })
        });
        let mut config = json!({
            "vars": self.vars,
            "kv": stores.collect::<Vec<_>>(),
            "d1": databases.collect::<Vec<_>>(),
            "assets": self.assets,
            "crons": self.triggers.crons,
        });
        if let Some(assets) = &self.assets {
            config["assets"]["directory"] = super::image_path(ASSETS_LOCATION).into();
            config["assets"]["runWorkerFirst"] =
                json!(assets.run_worker_first.as_ref().unwrap_or(&WorkerFirst::Always(false)));
        }
        config
    }
}

impl Database {
    fn label(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.binding)
    }

    fn migrations_dir(&self) -> &str {
        self.migrations_dir.as_deref().unwrap_or("migrations")
    }

    /// The project's own directory can be outside the project.
    fn migrations_location(&self) -> String {
        format!("_coracle/migrations/{}", self.label())
    }
}

/// Reads a file in TOML, or in JSON with comments, if it exists.
fn parse<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let Some(text) = read_optional(path)? else { return Ok(None) };
    let context = || format!("failed to parse {}", path.display());
    if path.extension().is_some_and(|extension| extension == "toml") {
        return toml::from_str(&text).with_context(context).map(Some);
    }
    let options = jsonc_parser::ParseOptions::default();
    jsonc_parser::parse_to_serde_value(&text, &options).with_context(context).map(Some)
}

/// Whether a value declares nothing, like `{"bindings": []}`.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
        other => other.is_null(),
    }
}

fn is_label(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::javascript::tests::directory;

    fn read(name: &str, text: &str) -> Result<Wrangler> {
        Wrangler::read(directory(&[(name, text)]).path()).map(Option::unwrap)
    }

    #[test]
    fn converts_each_format_for_the_adapter() {
        let jsonc = r#"{
            // A comment.
            "name": "shop", "vars": {"LIMIT": 3}, "triggers": {"crons": ["0 * * * *"]},
            "assets": {"directory": "public", "not_found_handling": "404-page"},
            "kv_namespaces": [{"binding": "CACHE", "id": "1"}],
            "d1_databases": [{"binding": "DB", "database_name": "shop", "database_id": "2"},],
        }"#;
        let toml = r#"
            vars = {LIMIT = 3}
            triggers.crons = ["0 * * * *"]
            assets = {directory = "public", not_found_handling = "404-page"}
            kv_namespaces = [{binding = "CACHE"}]
            d1_databases = [{binding = "DB", database_name = "shop"}]"#;
        let expected = json!({
            "vars": {"LIMIT": 3},
            "kv": [{"binding": "CACHE", "store": "CACHE"}],
            "d1": [{
                "binding": "DB",
                "database": "shop",
                "migrationsDirectory": null,
                "migrationsTable": "d1_migrations",
            }],
            "assets": {
                "directory": "/app/_coracle/assets",
                "htmlHandling": "auto-trailing-slash",
                "notFoundHandling": "404-page",
                "runWorkerFirst": false,
            },
            "crons": ["0 * * * *"],
        });
        for (name, text) in [("wrangler.jsonc", jsonc), ("wrangler.toml", toml)] {
            let config = read(name, text).unwrap();
            assert_eq!(config.adapter_config(), expected, "{name}");
            assert_eq!(config.obstacles(), []);
        }
    }

    #[test]
    fn rejects_other_keys_by_name() {
        let text = r#"{
            "r2_buckets": [{"binding": "FILES"}], "durable_objects": {"bindings": []},
            "assets": {"serve_directly": false}, "compatibility_flags": ["nodejs_compat", "python_workers"],
            "d1_databases": [{"binding": "DB", "database_name": "../a"}]
        }"#;
        let obstacles = read("wrangler.json", text).unwrap().obstacles();
        let subjects =
            obstacles.iter().map(|obstacle| obstacle.subject.trim_end_matches(" in wrangler.json"));
        assert_eq!(
            subjects.collect::<Vec<_>>(),
            [
                "r2_buckets",
                "assets.serve_directly",
                "the compatibility flag python_workers",
                "the database name \"../a\""
            ]
        );
        assert!(read("wrangler.json", r#"{"assets": {"html_handling": "other"}}"#).is_err());
    }

    #[test]
    fn follows_the_redirect_to_a_generated_configuration() {
        let dir = directory(&[
            (REDIRECT, r#"{"configPath": "../../dist/shop/wrangler.json"}"#),
            ("dist/shop/wrangler.json", r#"{"main": "index.js", "assets": {"directory": "../client"}}"#),
        ]);
        let mut config = Wrangler::default();
        config.follow_redirect(dir.path()).unwrap();
        assert_eq!(config.main.as_deref(), Some("dist/shop/index.js"));
        assert_eq!(config.assets.unwrap().directory.as_deref(), Some("dist/client"));
    }
}
