//! Renders objects and lists in the negotiated shape: object, Table or partial metadata.
//!
//! An object in its stored version is passed on as the watch cache's own bytes, without parsing.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api_semantics::decode;
use coracle_api_semantics::{protobuf, table};
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::endpoints::rendered::ChunkedDocument;
use crate::registry::ListMeta;
use crate::request::{Include, MetaVersion, Shape};
use crate::resources::{InternalObject, ResourceRow};
use crate::storage::Object;
use crate::storage::envelope::write_json;

/// Renders one stored object.
///
/// # Errors
/// 500 when the object cannot be parsed.
pub(super) fn object(row: &ResourceRow, body: Bytes, shape: Shape) -> Result<Bytes, Status> {
    encode_as(row, body, shape, true)
}

/// Renders one object from the watch cache.
///
/// # Errors
/// 500 when the object cannot be parsed.
pub(super) fn cached_object(row: &ResourceRow, object: &Arc<Object>, shape: Shape) -> Result<Bytes, Status> {
    match shape {
        Shape::Object => Ok(row.served(object)?.body()),
        _ => self::object(row, object.body(), shape),
    }
}

/// Renders the Scale of an object of `row`.
///
/// # Errors
/// 500 if serialization fails, which should not happen.
pub(super) fn scale(row: &ResourceRow, scale: &Value, shape: Shape) -> Result<Bytes, Status> {
    let (version, include) = match shape {
        Shape::Object => return value(scale),
        Shape::Metadata { version } => return value(&partial(scale, version)),
        Shape::Table { version, include } => (version, table_include(include)),
    };
    let mut table = if row.is_custom() {
        // A custom resource's printer columns are evaluated against the Scale too.
        table::render(&row.resource, std::slice::from_ref(scale), crate::clock::now(), include)
    } else {
        table::render_scale(scale, crate::clock::now(), include)
    };
    table["apiVersion"] = json!(version.api_version());
    table["metadata"] = json!({"resourceVersion": coracle_api::meta::resource_version(scale)});
    value(&table)
}

/// Renders an arbitrary value, such as a Status.
///
/// # Errors
/// 500 if serialization fails, which should not happen.
pub(super) fn value(value: &Value) -> Result<Bytes, Status> {
    Ok(serde_json::to_vec(value).map_err(Status::internal)?.into())
}

/// Renders a computed object that is not stored.
///
/// # Errors
/// 500 if serialization fails, which should not happen.
pub(super) fn virtual_object(row: &ResourceRow, mut object: Value, shape: Shape) -> Result<Bytes, Status> {
    coracle_api::meta::set_type(&mut object, &row.api_version, &row.resource.kind);
    let served = match shape {
        Shape::Object => object,
        Shape::Metadata { version } => partial(&object, version),
        Shape::Table { version, include } => render_table(row, &[object], version, include, json!({}), true)?,
    };
    value(&served)
}

/// As [`virtual_object`], for a list.
///
/// # Errors
/// 500 if serialization fails, which should not happen.
pub(super) fn virtual_list(row: &ResourceRow, objects: &[Value], shape: Shape) -> Result<Bytes, Status> {
    let (kind, api_version, items) = match shape {
        Shape::Object => (&*row.resource.list_kind, row.api_version.as_str(), json!(objects)),
        Shape::Metadata { version } => {
            let items = objects.iter().map(|object| partial(object, version)).collect();
            ("PartialObjectMetadataList", version.api_version(), items)
        }
        Shape::Table { version, include } => {
            return value(&render_table(row, objects, version, include, json!({}), true)?);
        }
    };
    value(&json!({"kind": kind, "apiVersion": api_version, "metadata": {}, "items": items}))
}

/// Encodes one stored object in `shape`. `columns` includes a Table's column definitions, which a watch sends
/// only once.
///
/// # Errors
/// 500 when the object cannot be parsed.
pub(super) fn encode_as(
    row: &ResourceRow,
    body: Bytes,
    shape: Shape,
    columns: bool,
) -> Result<Bytes, Status> {
    match shape {
        Shape::Object => return row.served_json(body),
        Shape::Metadata { version } => return Ok(partial_json(&body, version)?.into()),
        Shape::Table { version, include: Include::Metadata } if !row.is_custom() => {
            let objects = [table::parse_for_rows(&row.resource, &body).map_err(Status::internal)?];
            let meta = json!({"resourceVersion": coracle_api::meta::resource_version(&objects[0])});
            return table_with_metadata(row, &objects, |_| &body, version, meta, columns);
        }
        Shape::Table { .. } => {}
    }
    let out = shaped_value(row, &body, shape, columns)?;
    Ok(serde_json::to_vec(&out).map_err(Status::internal)?.into())
}

/// Renders a built-in kind's Table with partial metadata, as `kubectl get` and the console request. Metadata
/// is half of most objects, so it is copied as raw JSON; `stored` returns an object's JSON by index.
fn table_with_metadata<'a>(
    row: &ResourceRow,
    objects: &[Value],
    stored: impl Fn(usize) -> &'a [u8],
    version: MetaVersion,
    metadata: Value,
    columns: bool,
) -> Result<Bytes, Status> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Table<'a> {
        kind: &'static str,
        api_version: &'static str,
        metadata: Value,
        column_definitions: Option<Vec<Value>>,
        rows: Vec<TableRow<'a>>,
    }
    #[derive(Serialize)]
    struct TableRow<'a> {
        cells: Vec<Value>,
        #[serde(skip_serializing_if = "Option::is_none")]
        conditions: Option<[Value; 1]>,
        object: PartialMetadata<'a>,
    }
    let rows = table::rows(&row.resource, objects, crate::clock::now()).map(|row| {
        let object = PartialMetadata::from_json(stored(row.index), version)?;
        Ok(TableRow { cells: row.cells, conditions: row.condition.map(|only| [only]), object })
    });
    let table = Table {
        kind: "Table",
        api_version: version.api_version(),
        metadata,
        column_definitions: columns.then(|| table::columns(&row.resource)),
        rows: rows.collect::<Result<_, Status>>()?,
    };
    Ok(serde_json::to_vec(&table).map_err(Status::internal)?.into())
}

/// Like [`encode_as`], but returns a `Value`.
///
/// # Errors
/// 500 when the object cannot be parsed.
pub(super) fn shaped_value(
    row: &ResourceRow,
    body: &[u8],
    shape: Shape,
    columns: bool,
) -> Result<Value, Status> {
    Ok(match shape {
        Shape::Object => row.to_served(row.decode(body)?)?.0,
        Shape::Metadata { version } => partial(&parse(body)?, version),
        Shape::Table { version, include } => {
            let value = row.decode(body)?.0;
            let meta = json!({"resourceVersion": coracle_api::meta::resource_version(&value)});
            render_table(row, &[value], version, include, meta, columns)?
        }
    })
}

/// Encodes objects one at a time, so that only one is held parsed.
pub(super) fn protobuf_list(
    row: &ResourceRow,
    objects: &[Arc<Object>],
    meta: &ListMeta,
    shape: Shape,
) -> Result<ChunkedDocument, Status> {
    let (api_version, kind) = match shape {
        Shape::Metadata { version } => (version.api_version(), "PartialObjectMetadataList"),
        // A Table is never negotiated as protobuf.
        Shape::Object | Shape::Table { .. } => (row.api_version.as_str(), &*row.resource.list_kind),
    };
    let list = protobuf::ListEncoder::for_kind(api_version, kind).map_err(Status::internal)?;
    let mut out = ChunkedDocument::with_capacity(objects.iter().map(|object| object.json().len()).sum());
    let mut item = Vec::new();
    let objects = if shape == Shape::Object { row.served_all(objects)? } else { Cow::Borrowed(objects) };
    for object in &*objects {
        item.clear();
        match (shape == Shape::Object).then(|| object.protobuf()).flatten() {
            Some(encoded) => list.encoded_item(encoded, &mut item).map_err(Status::internal)?,
            None => list.item(&parse(object.json())?, &mut item).map_err(Status::internal)?,
        }
        out.push(&item);
    }
    let head = list.head(&list_metadata(meta), out.len()).map_err(Status::internal)?;
    out.prepend(head.into());
    out.push(list.tail());
    Ok(out)
}

/// Renders a list of stored objects as JSON.
pub(super) fn json_list(
    row: &ResourceRow,
    objects: &[Arc<Object>],
    meta: &ListMeta,
    shape: Shape,
) -> Result<ChunkedDocument, Status> {
    match shape {
        Shape::Object => objects_list(row, objects, meta),
        Shape::Metadata { version } => {
            let mut out = ChunkedDocument::with_capacity(objects.len() * 256);
            write_list_header(&mut out, "PartialObjectMetadataList", version.api_version(), meta);
            if objects.is_empty() {
                // Unlike an object list, an empty metadata list has `items: null`.
                out.push(b"null}");
                return Ok(out);
            }
            out.push(b"[");
            for (at, object) in objects.iter().enumerate() {
                if at > 0 {
                    out.push(b",");
                }
                out.push(&partial_json(object.json(), version)?);
            }
            out.push(b"]}");
            Ok(out)
        }
        Shape::Table { version, include: Include::Metadata } if !row.is_custom() => {
            let parsed = objects.iter().map(|object| table::parse_for_rows(&row.resource, object.json()));
            let parsed: Vec<Value> = parsed.collect::<Result<_, _>>().map_err(Status::internal)?;
            let stored = |index: usize| objects[index].json();
            Ok(table_with_metadata(row, &parsed, stored, version, list_metadata(meta), true)?.into())
        }
        Shape::Table { version, include } => {
            let internal: Vec<Value> = row.decode_all(objects)?.into_iter().map(|object| object.0).collect();
            let table = render_table(row, &internal, version, include, list_metadata(meta), true)?;
            Ok(Bytes::from(serde_json::to_vec(&table).map_err(Status::internal)?).into())
        }
    }
}

/// Joins the prepared bytes of objects. Items of built-in lists leave kind and apiVersion
/// out, those of custom ones do not: as kube-apiserver writes them.
fn objects_list(
    row: &ResourceRow,
    objects: &[Arc<Object>],
    meta: &ListMeta,
) -> Result<ChunkedDocument, Status> {
    let bytes: usize = objects.iter().map(|object| object.json().len()).sum();
    let mut out = ChunkedDocument::with_capacity(bytes + 256);
    let mut meta = meta.clone();
    if row.is_custom() {
        // Custom resource lists always include `continue`, even if empty.
        meta.continue_token.get_or_insert_default();
    }
    write_list_header(&mut out, &row.resource.list_kind, &row.api_version, &meta);
    out.push(b"[");
    for (at, served) in row.served_all(objects)?.iter().enumerate() {
        if at > 0 {
            out.push(b",");
        }
        if row.is_custom() {
            out.push(served.json());
        } else {
            out.push(b"{");
            out.push(served.list_item_json());
        }
    }
    out.push(b"]}");
    Ok(out)
}

/// Writes a list's header, up to `"items":`.
fn write_list_header(out: &mut ChunkedDocument, kind: &str, api_version: &str, meta: &ListMeta) {
    let mut head = Vec::with_capacity(160);
    head.extend_from_slice(b"{\"kind\":");
    write_json(kind, &mut head);
    head.extend_from_slice(b",\"apiVersion\":");
    write_json(api_version, &mut head);
    head.extend_from_slice(b",\"metadata\":");
    write_json(&list_metadata(meta), &mut head);
    head.extend_from_slice(b",\"items\":");
    out.push(&head);
}

fn list_metadata(list: &ListMeta) -> Value {
    let mut meta = json!({"resourceVersion": list.revision.to_string()});
    if let Some(token) = &list.continue_token {
        meta["continue"] = json!(token);
        if let Some(remaining) = list.remaining.filter(|count| *count > 0) {
            meta["remainingItemCount"] = json!(remaining);
        }
    }
    meta
}

/// Parses the JSON of a stored object.
///
/// # Errors
/// 500 if it is invalid.
fn parse(json: &[u8]) -> Result<Value, Status> {
    decode::stored(json).map_err(Status::internal)
}

/// A `PartialObjectMetadata` that borrows a stored object's JSON. Only the metadata is scanned, since the
/// garbage collector watches every kind this way.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PartialMetadata<'a> {
    kind: &'static str,
    api_version: &'static str,
    metadata: &'a RawValue,
}

impl<'a> PartialMetadata<'a> {
    fn from_json(object: &'a [u8], version: MetaVersion) -> Result<Self, Status> {
        const METADATA: &[u8] = b"\"metadata\":";
        // Only `kind` and `apiVersion` precede it.
        let at = object.windows(METADATA.len()).position(|window| window == METADATA);
        let rest = at.and_then(|at| object.get(at + METADATA.len()..)).unwrap_or(b"{}");
        let metadata = serde_json::Deserializer::from_slice(rest).into_iter::<&RawValue>().next();
        let metadata = metadata.unwrap_or(Ok(RawValue::NULL)).map_err(Status::internal)?;
        Ok(Self { kind: "PartialObjectMetadata", api_version: version.api_version(), metadata })
    }
}

fn partial_json(object: &[u8], version: MetaVersion) -> Result<Vec<u8>, Status> {
    let partial = PartialMetadata::from_json(object, version)?;
    let mut out = Vec::with_capacity(partial.metadata.get().len() + 96);
    write_json(&partial, &mut out);
    Ok(out)
}

fn partial(object: &Value, version: MetaVersion) -> Value {
    let mut partial = coracle_api_semantics::partial::object(object);
    partial["apiVersion"] = json!(version.api_version());
    partial
}

fn render_table(
    row: &ResourceRow,
    objects: &[Value],
    version: MetaVersion,
    include: Include,
    meta: Value,
    columns: bool,
) -> Result<Value, Status> {
    let mut table = table::render(&row.resource, objects, crate::clock::now(), table_include(include));
    table["apiVersion"] = json!(version.api_version());
    table["metadata"] = meta;
    if !columns {
        table["columnDefinitions"] = Value::Null;
    }
    let rows = table.get_mut("rows").and_then(Value::as_array_mut).into_iter().flatten();
    match include {
        // Cells are computed from the internal form, but embedded objects must be in the served form.
        Include::Object if row.is_converted() => {
            for (cells, object) in rows.zip(objects) {
                cells["object"] = row.to_served(InternalObject(object.clone()))?.0;
            }
        }
        Include::Metadata if version != MetaVersion::V1 => {
            for cells in rows {
                cells["object"]["apiVersion"] = json!(version.api_version());
            }
        }
        Include::None | Include::Metadata | Include::Object => {}
    }
    Ok(table)
}

fn table_include(include: Include) -> table::Include {
    match include {
        Include::None => table::Include::None,
        Include::Metadata => table::Include::Metadata,
        Include::Object => table::Include::Object,
    }
}

/// Renders a bookmark's object; in a Table, it is the one row. `columns` is as for [`encode_as`].
///
/// # Errors
/// 500 if conversion to the served form fails, which should not happen.
pub(super) fn bookmark(
    row: &ResourceRow,
    object: Value,
    shape: Shape,
    columns: bool,
) -> Result<Value, Status> {
    match shape {
        Shape::Object => Ok(object),
        Shape::Metadata { version } => Ok(partial(&object, version)),
        Shape::Table { version, include } => {
            let meta = json!({"resourceVersion": coracle_api::meta::resource_version(&object)});
            render_table(row, &[object], version, include, meta, columns)
        }
    }
}
