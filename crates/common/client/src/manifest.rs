//! Manifests for `up -f`: YAML or JSON documents, applied in order, idempotently.
//!
//! All files are parsed before anything is applied. Applying uses forced server-side apply: omitted fields
//! owned by others are kept, fields dropped since the last apply are removed, and conflicts are overridden.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use coracle_json::{FromJson as _, ToJson as _, yaml};
use coracle_objects::gateway::GROUP;
use futures::future::BoxFuture;
use kube::api::{DynamicObject, Patch, PatchParams};
use kube::core::GroupVersionKind;
use kube::discovery::{ApiCapabilities, ApiResource, Scope};
use serde_json::Value;

use crate::Api;

/// Largest manifest file, in bytes, which bounds the memory for its objects.
pub const FILE_BYTES_MAX: u64 = 64 << 20;

/// How long to wait for a Gateway API kind to appear in discovery before rejecting its document.
const GATEWAY_API_TIMEOUT: Duration = Duration::from_secs(30);
/// Discovery poll interval while waiting.
const GATEWAY_API_POLL: Duration = Duration::from_millis(50);

/// The manager name in `managedFields`.
const FIELD_MANAGER: &str = "coracle-up";

/// One document of a manifest.
#[derive(Debug, Clone)]
pub struct Document {
    /// The file it came from.
    pub file: PathBuf,
    /// Its 1-based position in the file; empty documents do not count.
    pub number: usize,
    /// The object.
    pub object: DynamicObject,
    gvk: GroupVersionKind,
}

/// Why a manifest was not applied; names file and document, and the field where one is known.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("failed to read {}", file.display())]
    Read {
        /// The file.
        file: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file is larger than [`FILE_BYTES_MAX`].
    #[error("manifest {} is larger than {FILE_BYTES_MAX} bytes", file.display())]
    TooLarge {
        /// The file.
        file: PathBuf,
    },
    /// A directory has no manifest.
    #[error("no manifests in {}: expected files that end in .json, .yaml or .yml", .0.display())]
    EmptyDirectory(PathBuf),
    /// The text is not valid YAML.
    #[error("{}: {message}", file.display())]
    Syntax {
        /// The file.
        file: PathBuf,
        /// The parser's message, with line and column.
        message: String,
    },
    /// A document is not a valid Kubernetes object.
    #[error("{}, document {number}: {field}: {problem}", file.display())]
    Object {
        /// The file.
        file: PathBuf,
        /// The document's 1-based position.
        number: usize,
        /// The field.
        field: &'static str,
        /// What is wrong with it.
        problem: String,
    },
    /// The API server rejected the object.
    #[error("{}, document {number} ({what}): {message}", file.display())]
    Refused {
        /// The file.
        file: PathBuf,
        /// The document's 1-based position.
        number: usize,
        /// Kind and name.
        what: String,
        /// The server's error message.
        message: String,
    },
}

/// Reads all documents of a file, expanding lists into their items. As with kubectl, a directory stands for its
/// manifests in name order, without those in subdirectories.
///
/// # Errors
/// See [`Error`].
pub fn read(path: &Path) -> Result<Vec<Document>, Error> {
    if !path.is_dir() {
        return read_file(path);
    }

    let failed = |source| Error::Read { file: path.to_owned(), source };
    let mut files = Vec::new();
    for entry in path.read_dir().map_err(failed)? {
        files.push(entry.map_err(failed)?.path());
    }
    files.retain(|file| has_manifest_extension(file) && !file.is_dir());
    files.sort();
    if files.is_empty() {
        return Err(Error::EmptyDirectory(path.to_owned()));
    }

    let mut documents = Vec::new();
    for file in &files {
        documents.extend(read_file(file)?);
    }
    Ok(documents)
}

/// Whether a file in a directory of manifests is read.
#[must_use]
pub fn has_manifest_extension(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "json" || extension == "yaml" || extension == "yml")
}

fn read_file(file: &Path) -> Result<Vec<Document>, Error> {
    let failed = |source| Error::Read { file: file.to_owned(), source };
    if std::fs::metadata(file).map_err(failed)?.len() > FILE_BYTES_MAX {
        return Err(Error::TooLarge { file: file.to_owned() });
    }
    parse(file, &coracle_util::text::read(file).map_err(failed)?)
}

fn parse(file: &Path, text: &str) -> Result<Vec<Document>, Error> {
    let values = yaml::parse_manifests(text)
        .map_err(|error| Error::Syntax { file: file.to_owned(), message: error.to_string() })?;
    let mut documents = Vec::new();
    for (index, value) in values.into_iter().enumerate() {
        for object in expand_list(value) {
            documents.push(document(file, index + 1, object)?);
        }
    }
    Ok(documents)
}

/// Returns the items of a list, or any other value itself. The items of a typed list, such as a `PodList`, can omit
/// their type.
fn expand_list(mut value: Value) -> Vec<Value> {
    let Some(kind) = value["kind"].as_str().and_then(|kind| kind.strip_suffix("List")).map(Value::from)
    else {
        return vec![value];
    };
    let mut items = match value.get_mut("items") {
        Some(Value::Array(items)) => std::mem::take(items),
        Some(Value::Null) => Vec::new(),
        _ => return vec![value],
    };
    for item in items.iter_mut().filter_map(Value::as_object_mut) {
        if !item.contains_key("kind") && !item.contains_key("apiVersion") {
            item.insert("kind".to_owned(), kind.clone());
            item.insert("apiVersion".to_owned(), value["apiVersion"].clone());
        }
    }
    items
}

fn document(file: &Path, number: usize, value: Value) -> Result<Document, Error> {
    if !value.is_object() {
        return Err(object_error(file, number, "document", "not an object"));
    }
    let text = |pointer: &'static str, field: &'static str| match value.pointer(pointer) {
        Some(Value::String(s)) if !s.is_empty() => Ok(s.clone()),
        Some(Value::String(_)) | None => Err(object_error(file, number, field, "is required")),
        Some(_) => Err(object_error(file, number, field, "must be a string")),
    };
    let api_version = text("/apiVersion", "apiVersion")?;
    let kind = text("/kind", "kind")?;
    text("/metadata/name", "metadata.name")?;
    let (group, version) = api_version.rsplit_once('/').unwrap_or(("", &api_version));
    let gvk = GroupVersionKind::gvk(group, version, &kind);
    let object = DynamicObject::from_value(&value)
        .map_err(|e| object_error(file, number, "metadata", &e.to_string()))?;
    Ok(Document { file: file.to_owned(), number, object, gvk })
}

fn object_error(file: &Path, number: usize, field: &'static str, problem: &str) -> Error {
    Error::Object { file: file.to_owned(), number, field, problem: problem.to_owned() }
}

/// Applies one document, by default in the client's namespace, and returns the object as stored.
///
/// # Errors
/// [`Error::Refused`] with the server's message.
pub fn apply<'a>(
    client: &'a kube::Client,
    document: &'a Document,
) -> BoxFuture<'a, Result<DynamicObject, Error>> {
    Box::pin(apply_inner(client, document))
}

async fn apply_inner(client: &kube::Client, document: &Document) -> Result<DynamicObject, Error> {
    let name = document.object.metadata.name.clone().unwrap_or_default();
    let refused = |e: kube::Error| Error::Refused {
        file: document.file.clone(),
        number: document.number,
        what: format!("{} {name}", document.gvk.kind),
        message: crate::api_message(&e),
    };
    let (resource, capabilities) = discover(client, &document.gvk).await.map_err(refused)?;
    let api = api_of(client, document, &resource, &capabilities.scope);
    let parameters = PatchParams::apply(FIELD_MANAGER).force();
    let object = document.object.to_value().map_err(kube::Error::SerdeError).map_err(refused)?;
    api.patch(&name, &parameters, &Patch::Apply(object)).await.map_err(refused)
}

/// Looks up a kind. Waits for Gateway API kinds, which are installed just after the first node.
async fn discover(
    client: &kube::Client,
    kind: &GroupVersionKind,
) -> kube::Result<(ApiResource, ApiCapabilities)> {
    let deadline = Instant::now() + GATEWAY_API_TIMEOUT;
    loop {
        let found = kube::discovery::pinned_kind(client, kind).await;
        if found.is_ok() || kind.group != GROUP || Instant::now() >= deadline {
            return found;
        }
        tokio::time::sleep(GATEWAY_API_POLL).await;
    }
}

fn api_of(
    client: &kube::Client,
    document: &Document,
    resource: &ApiResource,
    scope: &Scope,
) -> Api<DynamicObject> {
    match scope {
        Scope::Cluster => Api::all_with(client.clone(), resource),
        Scope::Namespaced => {
            let namespace =
                document.object.metadata.namespace.as_deref().unwrap_or(client.default_namespace());
            Api::namespaced_with(client.clone(), namespace, resource)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str) -> Result<Vec<Document>, Error> {
        parse(Path::new("app.yaml"), text)
    }

    #[test]
    fn numbering_skips_empty_documents() {
        let text = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n---\n---\napiVersion: apps/v1\nkind: Deployment\nmetadata: {name: b}\n";
        let documents = read_text(text).unwrap();
        let seen: Vec<_> =
            documents.iter().map(|d| (d.number, d.gvk.api_version(), d.gvk.kind.as_str())).collect();
        assert_eq!(seen, [(1, "v1".into(), "ConfigMap"), (2, "apps/v1".into(), "Deployment")]);
    }

    #[test]
    fn errors_name_file_document_and_field() {
        let good = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n---\n";
        for (text, wanted) in [
            ("kind: ConfigMap\nmetadata: {name: a}", "app.yaml, document 2: apiVersion: is required"),
            ("apiVersion: v1\nkind: 3\nmetadata: {name: a}", "app.yaml, document 2: kind: must be a string"),
            ("apiVersion: v1\nkind: Pod\nmetadata: {}", "app.yaml, document 2: metadata.name: is required"),
            ("- 1\n- 2", "app.yaml, document 2: document: not an object"),
        ] {
            let error = read_text(&format!("{good}{text}")).unwrap_err().to_string();
            assert_eq!(error, wanted);
        }
        let error = read_text("a: [1, 2\nb: }").unwrap_err().to_string();
        assert!(error.starts_with("app.yaml: ") && error.contains("line"), "{error}");
    }

    #[test]
    fn expands_list_items() {
        let text =
            "apiVersion: v1\nkind: List\nitems:\n- {apiVersion: v1, kind: Secret, metadata: {name: s}}\n";
        assert_eq!(read_text(text).unwrap()[0].gvk.kind, "Secret");

        let typed = "apiVersion: v1\nkind: SecretList\nitems:\n- metadata: {name: s}\n";
        assert_eq!(read_text(typed).unwrap()[0].gvk.kind, "Secret");
        assert!(read_text("apiVersion: v1\nkind: List\nitems:\n").unwrap().is_empty());

        let custom = "apiVersion: a.test/v1\nkind: AllowList\nmetadata: {name: a}\n";
        assert_eq!(read_text(custom).unwrap()[0].gvk.kind, "AllowList");
    }

    #[test]
    fn reads_the_manifests_of_a_directory_in_name_order() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(read(dir.path()), Err(Error::EmptyDirectory(_))));

        std::fs::create_dir(dir.path().join("nested.yaml")).unwrap();
        for name in ["b.yml", "c.json", "a.yaml", "README.md", "nested.yaml/d.yaml"] {
            let text =
                format!("\u{feff}apiVersion: v1\r\nkind: Pod\r\nmetadata: {{name: {name}}}\r\nmode: 0400");
            let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            std::fs::write(dir.path().join(name), utf16).unwrap();
        }

        let documents = read(dir.path()).unwrap();
        let names: Vec<_> =
            documents.iter().filter_map(|document| document.object.metadata.name.as_deref()).collect();
        assert_eq!(names, ["a.yaml", "b.yml", "c.json"]);
        assert_eq!(documents[0].object.data["mode"], 0o400);
    }
}
