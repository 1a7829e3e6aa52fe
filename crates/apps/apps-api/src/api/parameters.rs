//! Extracts the caller, and the parameters of the path, the query and the headers.
//!
//! Each extractor consumes its query parameters, so that several can share one query and unknown ones can be rejected.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::Operation;
use aide::operation::{ParamLocation, add_parameters, parameters_from_schema};
use axum::extract::FromRequestParts;
use coracle_api::status::Status;
use coracle_apps_types::AppSpec;
use coracle_apps_types::settings::{self, Change, Setting, Shape};
use http::request::Parts;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{Failure, Result};
use crate::caller::Caller;
use crate::deploy::precondition::Precondition;
use crate::id::{AppId, valid_label};
use crate::invalid::{invalid, parse_duration};

/// How long a request waits unless it specifies that.
const WAIT_DEFAULT: Duration = Duration::from_secs(300);
/// The range of timeouts. A wait holds a watch.
const WAITS: RangeInclusive<Duration> = Duration::from_nanos(1)..=Duration::from_secs(1800);
/// The items of a page unless the request specifies it.
const LIMIT_DEFAULT: usize = 100;

/// The query parameters that have not been consumed yet.
#[derive(Clone, Default)]
pub(super) struct Query(Vec<(String, String)>);

/// The query parameters that are the fields of `T`.
pub(super) struct Parameters<T>(pub(super) T);

/// The query parameters that set an application's settings.
pub(super) struct Settings(pub(super) Change);

/// How long to wait for the result of a request, if at all.
pub(super) struct Wait(pub(super) Option<Duration>);

/// The decoded parameters of the path. The namespace is valid.
pub(super) struct Path(HashMap<String, String>);

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct WaitOptions {
    /// Responds once the change has taken effect, or the run has finished.
    wait: bool,
    /// Limits the wait to a duration of up to 30m, such as 30s. The default is 5m.
    timeout: Option<String>,
}

/// Selects a page of a list.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Paging {
    /// The maximum number of items. The default is 100.
    #[schemars(range(min = 1, max = 500))]
    limit: Option<usize>,
    /// The continue field of the previous page.
    #[serde(rename = "continue")]
    pub(super) token: Option<String>,
}

/// A page of a list.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}List")]
pub(super) struct Page<T> {
    /// The items.
    pub(super) items: Vec<T>,
    /// Present if there is another page. Pass it as the continue parameter.
    #[serde(rename = "continue", skip_serializing_if = "Option::is_none")]
    pub(super) next: Option<String>,
}

/// The schema of a setting's parameter, with the description of its field.
pub(super) fn setting_schema(setting: &Setting, spec: &Schema) -> Value {
    let mut schema = match setting.shape {
        Shape::Text => json!({"type": "string"}),
        Shape::Number(max) => json!({"type": "integer", "minimum": 1, "maximum": max}),
        Shape::Boolean => json!({"type": "boolean"}),
        Shape::Choice(words) => json!({"type": "string", "enum": words}),
        Shape::List | Shape::Map | Shape::Schedules | Shape::Arguments => {
            json!({"type": "array", "items": {"type": "string"}})
        }
    };
    schema["description"] = spec.as_value()["properties"][setting.field]["description"].clone();
    schema
}

/// Documents headers or query parameters, given their schemas by name.
pub(super) fn document(
    context: &mut GenContext,
    operation: &mut Operation,
    location: ParamLocation,
    schemas: &Value,
) {
    let parameters = parameters_from_schema(context, json_schema!({"properties": schemas}), location);
    add_parameters(context, operation, parameters);
}

impl Query {
    pub(super) fn parse(text: &str) -> Self {
        Self(form_urlencoded::parse(text.as_bytes()).into_owned().collect())
    }

    fn of(parts: &mut Parts) -> &mut Self {
        parts.extensions.get_or_insert_default()
    }

    fn take(&mut self, name: &str) -> Vec<String> {
        self.0.extract_if(.., |(key, _)| key == name).map(|(_, value)| value).collect()
    }

    /// Consumes the parameters that an object's schema describes, and converts them to the types that it specifies.
    fn take_object(&mut self, schema: &Schema) -> std::result::Result<Value, Status> {
        let mut object = Map::new();
        for (name, schema) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
            // That of an optional field is a list that ends with `null`.
            let type_ = schema["type"].as_str().or(schema["type"][0].as_str()).unwrap_or_default();
            let value = match (type_, &self.take(name)[..]) {
                (_, []) => continue,
                ("array", texts) => json!(texts),
                (_, [text]) => convert(name, text, type_, schema)?,
                _ => return Err(Status::bad_request(format!("parameter {name} cannot be repeated"))),
            };
            object.insert(name.clone(), value);
        }
        Ok(object.into())
    }
}

fn convert(name: &str, text: &str, type_: &str, schema: &Value) -> std::result::Result<Value, Status> {
    match type_ {
        "boolean" if text.is_empty() => Ok(true.into()),
        "boolean" => text.parse::<bool>().map(Value::from).map_err(|_| invalid(name, text, "true or false")),
        "integer" => {
            let min = schema["minimum"].as_i64().unwrap_or(0);
            let max = schema["maximum"].as_i64();
            let number =
                text.parse::<i64>().ok().filter(|number| (min..=max.unwrap_or(i64::MAX)).contains(number));
            let range =
                max.map_or_else(|| format!("of at least {min}"), |max| format!("from {min} to {max}"));
            number.map(Value::from).ok_or_else(|| invalid(name, text, format!("a number {range}")))
        }
        _ => Ok(text.into()),
    }
}

impl<T: DeserializeOwned + JsonSchema> FromRequestParts<()> for Parameters<T> {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> Result<Self> {
        let object = Query::of(parts).take_object(&T::json_schema(&mut SchemaGenerator::default()))?;
        let invalid = |error| Status::bad_request(format!("invalid parameters: {error}"));
        Ok(Self(serde_json::from_value(object).map_err(invalid)?))
    }
}

impl<T: JsonSchema> OperationInput for Parameters<T> {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        let schema = T::json_schema(&mut SchemaGenerator::default());
        document(context, operation, ParamLocation::Query, &schema.as_value()["properties"]);
    }
}

impl FromRequestParts<()> for Settings {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> Result<Self> {
        let mut change = Change::default();
        for setting in settings::ALL {
            let texts = Query::of(parts).take(setting.parameter);
            change.set.extend(texts.into_iter().map(|text| (setting, text)));
        }
        Ok(Self(change))
    }
}

impl OperationInput for Settings {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        let spec = AppSpec::json_schema(&mut SchemaGenerator::default());
        let mut schemas = Map::new();
        for setting in settings::ALL {
            let mut schema = setting_schema(setting, &spec);
            let syntax = match setting.shape {
                Shape::Map => " Each item is NAME=VALUE.",
                Shape::Schedules => " Each item is CRON, or CRON PATH.",
                _ => "",
            };
            schema["description"] =
                format!("{}{syntax}", schema["description"].as_str().unwrap_or_default()).into();
            schemas.insert(setting.parameter.to_owned(), schema);
        }
        document(context, operation, ParamLocation::Query, &schemas.into());
    }
}

impl FromRequestParts<()> for Wait {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &()) -> Result<Self> {
        let Parameters(WaitOptions { wait, timeout }) = Parameters::from_request_parts(parts, state).await?;
        match (wait, timeout) {
            (true, Some(text)) => Ok(Self(Some(parse_duration("timeout", &text, WAITS, "up to 30m")?))),
            (true, None) => Ok(Self(Some(WAIT_DEFAULT))),
            (false, Some(_)) => Err(Status::bad_request("parameter timeout requires wait=true").into()),
            (false, None) => Ok(Self(None)),
        }
    }
}

impl OperationInput for Wait {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        Parameters::<WaitOptions>::operation_input(context, operation);
    }
}

impl Paging {
    pub(super) fn limit(&self) -> usize {
        self.limit.unwrap_or(LIMIT_DEFAULT)
    }

    /// Selects the page of a whole list, in the order of the items' unique keys.
    pub(super) fn ascending<T>(&self, items: Vec<T>, key: impl Fn(&T) -> String) -> Page<T> {
        self.select(items, key, std::cmp::Ordering::Greater)
    }

    /// Like [`Paging::ascending`], in the opposite order.
    pub(super) fn descending<T>(&self, items: Vec<T>, key: impl Fn(&T) -> String) -> Page<T> {
        self.select(items, key, std::cmp::Ordering::Less)
    }

    /// The token is the key of the last item, so changes to the list never repeat or skip an item that remains.
    fn select<T>(&self, mut items: Vec<T>, key: impl Fn(&T) -> String, later: std::cmp::Ordering) -> Page<T> {
        items.sort_by_cached_key(&key);
        if later.is_lt() {
            items.reverse();
        }
        if let Some(last) = self.token.as_ref().filter(|token| !token.is_empty()) {
            items.retain(|item| key(item).cmp(last) == later);
        }
        let has_more = items.len() > self.limit();
        items.truncate(self.limit());
        let next = if has_more { items.last().map(key) } else { None };
        Page { items, next }
    }
}

impl Path {
    /// The value of a parameter, if the route has it.
    pub(super) fn find(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The value of a parameter that the route has.
    pub(super) fn get(&self, name: &str) -> &str {
        self.find(name).unwrap_or_default()
    }

    pub(super) fn namespace(&self) -> &str {
        self.get("namespace")
    }
}

impl FromRequestParts<()> for Path {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &()) -> Result<Self> {
        let values = axum::extract::Path::from_request_parts(parts, state).await;
        let path = Self(values.map_err(|_| invalid("path", parts.uri.path(), "percent-encoded UTF-8"))?.0);
        valid_label("namespace", path.namespace())?;
        Ok(path)
    }
}

impl FromRequestParts<()> for AppId {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &()) -> Result<Self> {
        let path = Path::from_request_parts(parts, state).await?;
        Ok(Self::new(path.namespace(), path.get("name"))?)
    }
}

impl FromRequestParts<()> for Precondition {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> Result<Self> {
        Ok(Self::of(&parts.headers))
    }
}

impl OperationInput for Precondition {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        let header = |description: &str| json!({"type": "string", "description": description});
        let headers = json!({
            "If-Match": header("Fails the request with 412 unless the application has this etag."),
            "If-None-Match": header("With *, fails the request with 412 if the application exists."),
        });
        document(context, operation, ParamLocation::Header, &headers);
    }
}

impl FromRequestParts<()> for Caller {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> Result<Self> {
        if let Some((name, _)) = Query::of(parts).0.first() {
            return Err(Status::bad_request(format!("unknown parameter {name:?}")).into());
        }
        Ok(parts.extensions.remove::<Self>().ok_or_else(Status::unauthorized)?)
    }
}

// The document describes path parameters by their names in the route.
impl OperationInput for Path {}
impl OperationInput for AppId {}
impl OperationInput for Caller {}
