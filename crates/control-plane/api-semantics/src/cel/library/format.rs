//! The function `format` of strings. It writes numbers as in American English.

use super::strings::quote;
use super::to_text;
use crate::cel::error::EvaluationError;
use crate::cel::value::Value;

const DEFAULT_PRECISION: usize = 6;
/// Go's formatter truncates a larger precision to a byte.
const PRECISION_MAX: usize = 255;
const SUPERSCRIPT_DIGITS: [char; 10] = ['⁰', '¹', '²', '³', '⁴', '⁵', '⁶', '⁷', '⁸', '⁹'];

/// A placeholder such as `%.2f`, with the text before it.
pub(in crate::cel) struct Clause {
    prefix: String,
    precision: usize,
    pub(in crate::cel) verb: char,
}

/// Returns the clauses of a template for `count` arguments, and the text after the last one.
pub(in crate::cel) fn parse_template(template: &str, count: usize) -> Result<(Vec<Clause>, String), String> {
    let mut clauses = Vec::new();
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, clause)) = rest.split_once('%') {
        text += before;
        if let Some(after) = clause.strip_prefix('%') {
            text.push('%');
            rest = after;
            continue;
        }
        if clause.is_empty() {
            return Err("unexpected end of string".to_owned());
        }
        if clauses.len() == count {
            return Err(format!("index {count} out of range"));
        }
        let (precision, verb, after) =
            parse_clause(clause).map_err(|cause| format!("could not parse formatting clause: {cause}"))?;
        clauses.push(Clause { prefix: std::mem::take(&mut text), precision, verb });
        rest = after;
    }
    Ok((clauses, text + rest))
}

/// Returns the precision, the verb and the rest of the template.
fn parse_clause(clause: &str) -> Result<(usize, char, &str), String> {
    let invalid_precision =
        || "error while parsing precision: could not find end of precision specifier".to_owned();
    let (precision, rest) = match clause.strip_prefix('.') {
        Some(digits) => {
            let end = digits.find(|digit: char| !digit.is_ascii_digit()).ok_or_else(invalid_precision)?;
            let (digits, rest) = digits.split_at(end);
            (digits.parse().map_err(|_| invalid_precision())?, rest)
        }
        None => (DEFAULT_PRECISION, clause),
    };
    let mut letters = rest.chars();
    match letters.next().unwrap_or_default() {
        verb @ ('s' | 'd' | 'f' | 'e' | 'b' | 'x' | 'X' | 'o') => {
            Ok((precision.min(PRECISION_MAX), verb, letters.as_str()))
        }
        verb => Err(format!("unrecognized formatting clause \"{verb}\"")),
    }
}

/// The message for an argument that does not fit its clause.
pub(in crate::cel) fn clause_error(verb: char, type_name: &str) -> String {
    let rule = match verb {
        'd' => "decimal clause can only be used on integers",
        'o' => "octal clause can only be used on integers",
        'f' => "fixed-point clause can only be used on doubles",
        'e' => "scientific clause can only be used on doubles",
        'b' => "only integers and bools can be formatted as binary",
        'x' | 'X' => "only integers, byte buffers, and strings can be formatted as hex",
        _ => {
            "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and \
             timestamps"
        }
    };
    format!("error during formatting: {rule}, was given {type_name}")
}

pub(super) fn format(template: &str, arguments: &[Value]) -> Result<String, EvaluationError> {
    let (clauses, suffix) = parse_template(template, arguments.len())?;
    let mut text = String::new();
    for (clause, argument) in clauses.iter().zip(arguments) {
        text += &clause.prefix;
        text += &apply(clause, argument).ok_or_else(|| clause_error(clause.verb, argument.type_name()))?;
    }
    Ok(text + &suffix)
}

fn apply(clause: &Clause, argument: &Value) -> Option<String> {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
    let text = match (clause.verb, argument) {
        ('s', _) => plain(argument)?,
        ('f' | 'e', Value::Double(number)) => decimal(clause, *number),
        ('f' | 'e', Value::String(name)) if matches!(name.as_str(), "NaN" | "Infinity" | "-Infinity") => {
            decimal(clause, name.parse().ok()?)
        }
        ('b', Value::Bool(flag)) => u8::from(*flag).to_string(),
        ('x' | 'X', Value::String(text)) => hex(text.as_bytes()),
        ('x' | 'X', Value::Bytes(bytes)) => hex(bytes),
        (verb, Value::Int(_) | Value::Uint(_)) => integer(verb, argument.as_whole()?)?,
        _ => return None,
    };
    Some(if clause.verb == 'X' { text.to_ascii_uppercase() } else { text })
}

fn integer(verb: char, number: i128) -> Option<String> {
    let sign = if number < 0 { "-" } else { "" };
    let magnitude = number.unsigned_abs();
    match verb {
        'd' => Some(number.to_string()),
        'b' => Some(format!("{sign}{magnitude:b}")),
        'o' => Some(format!("{sign}{magnitude:o}")),
        'x' | 'X' => Some(format!("{sign}{magnitude:x}")),
        _ => None,
    }
}

fn decimal(clause: &Clause, number: f64) -> String {
    let precision = clause.precision;
    let sign = if number < 0.0 { "-" } else { "" };
    let digits = match clause.verb {
        _ if number.is_nan() => "NaN".to_owned(),
        _ if number.is_infinite() => "∞".to_owned(),
        'f' => group_thousands(&format!("{:.precision$}", number.abs())),
        _ => scientific(number.abs()),
    };
    // In the scientific notation, Kubernetes takes the precision for a width.
    let width = if clause.verb == 'e' { precision } else { 0 };
    format!("{:>width$}", format!("{sign}{digits}"))
}

fn group_thousands(number: &str) -> String {
    let whole_digits = number.find('.').unwrap_or(number.len());
    let mut grouped = String::new();
    for (index, character) in number.char_indices() {
        if (1..whole_digits).contains(&index) && (whole_digits - index).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(character);
    }
    grouped
}

fn scientific(number: f64) -> String {
    let text = format!("{number:.DEFAULT_PRECISION$e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or_default();
    let sign = if exponent.starts_with('-') { "⁻" } else { "" };
    let digits = format!("{:0>2}", exponent.trim_start_matches('-'));
    let raised =
        digits.bytes().filter_map(|digit| SUPERSCRIPT_DIGITS.get(usize::from(digit.wrapping_sub(b'0'))));
    format!("{mantissa}×10{sign}{}", raised.collect::<String>())
}

/// The clause `%s`.
fn plain(value: &Value) -> Option<String> {
    Some(match value {
        Value::Null => "null".to_owned(),
        Value::Type(name) => (*name).to_owned(),
        Value::Opaque(_) => return None,
        Value::List(list) => {
            let items: Vec<String> = list.items.iter().map(literal).collect::<Option<_>>()?;
            format!("[{}]", items.join(", "))
        }
        Value::Map(map) => {
            let entries =
                map.entries.iter().map(|(key, value)| Some([literal(&key.into())?, literal(value)?]));
            let mut entries: Vec<[String; 2]> = entries.collect::<Option<_>>()?;
            entries.sort();
            let entries: Vec<String> = entries.iter().map(|entry| entry.join(":")).collect();
            format!("{{{}}}", entries.join(", "))
        }
        other => to_text(other).ok()?,
    })
}

/// Writes an element of a list or a map as in an expression.
fn literal(value: &Value) -> Option<String> {
    let text = plain(value)?;
    Some(match value {
        Value::Double(number) if number.is_finite() => format!("{number:.DEFAULT_PRECISION$}"),
        Value::Double(_) | Value::String(_) => quote(&text, true),
        Value::Bytes(_) => format!("b{}", quote(&text, true)),
        Value::Duration(_) => format!("duration(\"{text}\")"),
        Value::Timestamp(_) => format!("timestamp(\"{text}\")"),
        _ => text,
    })
}
