//! Cells of custom resources, taken from the JSON paths of their printer columns.

use coracle_api::Resource;
use coracle_api::time::UtcTime;
use jiff::Timestamp;
use serde_json::Value;

use super::age::{UNKNOWN, human_duration};
use crate::jsonpath::{JsonPath, Visits};

/// The characters that Go escapes in JSON strings, in addition to those that require it.
const ESCAPED_BY_GO: [char; 5] = ['<', '>', '&', '\u{2028}', '\u{2029}'];
/// Go prints a float in scientific notation unless its decimal exponent is in this range.
const PLAIN_EXPONENTS: std::ops::Range<i32> = -4..21;

/// The type and parsed path of each of a resource's columns.
pub(super) struct Columns<'a>(Vec<(&'a str, Option<JsonPath>)>);

impl<'a> Columns<'a> {
    pub(super) fn new(resource: &'a Resource) -> Self {
        let columns = resource.columns.iter().map(|column| {
            let path = if column.format == "name" { ".metadata.name" } else { &*column.json_path };
            (&*column.ty, JsonPath::parse(path).filter(|_| !path.is_empty()))
        });
        Self(columns.collect())
    }

    pub(super) fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let mut visits = Visits::default();
        let cells = self.0.iter().map(|(ty, path)| {
            let found = path.as_ref().and_then(|path| path.first(object, &mut visits));
            found.map_or(Value::Null, |value| cell(ty, value, now))
        });
        cells.collect()
    }
}

fn cell(ty: &str, value: &Value, now: Timestamp) -> Value {
    match (ty, value) {
        ("string", _) => print(value).into(),
        ("date", Value::String(text)) => match UtcTime::parse(text) {
            Some(time) if !time.is_zero() => {
                human_duration(now.duration_since(time.to_timestamp()).as_secs()).into()
            }
            None if !matches!(&**text, "" | "null") => "<invalid>".into(),
            _ => UNKNOWN.into(),
        },
        ("integer", Value::Number(number)) => match number.as_f64() {
            Some(float) if !value.is_i64() => (float as i64).into(),
            _ => value.clone(),
        },
        ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => value.clone(),
        _ => Value::Null,
    }
}

/// Formats a value as client-go's JSONPath printer does.
fn print(value: &Value) -> String {
    match value {
        Value::Null => "<no value>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Number(number) if number.is_f64() => print_float(number.as_f64().unwrap_or_default()),
        other => ESCAPED_BY_GO
            .into_iter()
            .fold(other.to_string(), |json, one| json.replace(one, &format!("\\u{:04x}", u32::from(one)))),
    }
}

fn print_float(number: f64) -> String {
    let scientific = format!("{number:e}");
    match scientific.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent))) if !PLAIN_EXPONENTS.contains(&exponent) => {
            format!("{digits}e{exponent:+03}")
        }
        _ => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn cells_have_the_type_of_their_column() {
        let now = coracle_api::time::parse("2024-01-01T00:10:00Z").unwrap();
        let rows = [
            ("integer", json!(5), json!(5)),
            ("integer", json!(true), Value::Null),
            ("boolean", json!(true), json!(true)),
            ("boolean", json!(5), Value::Null),
            ("string", json!(5), json!("5")),
            ("date", json!("2024-01-01T00:00:00Z"), json!("10m")),
            ("date", json!(""), json!("<unknown>")),
            ("date", json!("x"), json!("<invalid>")),
            ("date", Value::Null, Value::Null),
        ];
        for (ty, value, expected) in rows {
            assert_eq!(cell(ty, &value, now), expected, "{ty} {value}");
        }
    }
}
