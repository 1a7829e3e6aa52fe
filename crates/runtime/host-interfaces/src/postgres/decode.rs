//! Converts values in PostgreSQL's binary format to a guest's, with Spin's mapping.
//!
//! Arrays and decimals can be far larger than their encoding, so they are charged while they are decoded.

use bytes::Buf as _;
use jiff::civil::{Date, DateTime, Time};
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, Type};
use uuid::Uuid;

use super::encode::{Bound, BoxError};
use super::query_failed;
use super::types::{Column, DbDataType, DbValue, Error, Interval, RangeBoundKind};
use crate::rows::ResultMemory;

/// Decodes a value that is not null.
type Decoder<T> = fn(&[u8], &mut ResultMemory) -> Result<T, BoxError>;

const MALFORMED: &str = "the value is malformed";

pub(super) fn columns(
    columns: &[tokio_postgres::Column],
    memory: &mut ResultMemory,
) -> Result<Vec<Column>, Error> {
    let mut converted = Vec::new();
    for column in columns {
        memory.add_item(column.name().len() + column.type_().name().len()).map_err(query_failed)?;
        converted.push(Column { name: column.name().to_owned(), data_type: data_type(column.type_()) });
    }
    Ok(converted)
}

pub(super) fn row(row: &Row, memory: &mut ResultMemory) -> Result<Vec<DbValue>, Error> {
    memory.add_item(0).map_err(query_failed)?;
    let mut values = Vec::with_capacity(row.len());
    for (index, column) in row.columns().iter().enumerate() {
        let raw: Option<Raw<'_>> = row.try_get(index).map_err(query_failed)?;
        memory.add_item(raw.as_ref().map_or(0, |raw| raw.0.len())).map_err(query_failed)?;
        let decoded = raw.map_or(Ok(DbValue::DbNull), |raw| value(column.type_(), raw.0, memory));
        values
            .push(decoded.map_err(|error| {
                query_failed(format!("failed to read column {}: {error}", column.name()))
            })?);
    }
    Ok(values)
}

fn data_type(kind: &Type) -> DbDataType {
    match *kind {
        Type::BOOL => DbDataType::Boolean,
        Type::INT2 => DbDataType::Int16,
        Type::INT4 => DbDataType::Int32,
        Type::INT8 => DbDataType::Int64,
        Type::FLOAT4 => DbDataType::Floating32,
        Type::FLOAT8 => DbDataType::Floating64,
        Type::TEXT | Type::VARCHAR | Type::BPCHAR => DbDataType::Str,
        Type::BYTEA => DbDataType::Binary,
        Type::DATE => DbDataType::Date,
        Type::TIME => DbDataType::Time,
        Type::TIMESTAMP | Type::TIMESTAMPTZ => DbDataType::Datetime,
        Type::UUID => DbDataType::Uuid,
        Type::JSONB => DbDataType::Jsonb,
        Type::NUMERIC => DbDataType::Decimal,
        Type::INT4_RANGE => DbDataType::RangeInt32,
        Type::INT8_RANGE => DbDataType::RangeInt64,
        Type::NUM_RANGE => DbDataType::RangeDecimal,
        Type::INT4_ARRAY => DbDataType::ArrayInt32,
        Type::INT8_ARRAY => DbDataType::ArrayInt64,
        Type::NUMERIC_ARRAY => DbDataType::ArrayDecimal,
        Type::TEXT_ARRAY | Type::VARCHAR_ARRAY | Type::BPCHAR_ARRAY => DbDataType::ArrayStr,
        Type::INTERVAL => DbDataType::Interval,
        _ => DbDataType::Other(kind.name().to_owned()),
    }
}

fn value(kind: &Type, mut raw: &[u8], memory: &mut ResultMemory) -> Result<DbValue, BoxError> {
    Ok(match data_type(kind) {
        DbDataType::Boolean => DbValue::Boolean(bool::from_sql(kind, raw)?),
        DbDataType::Int16 => DbValue::Int16(i16::from_sql(kind, raw)?),
        DbDataType::Int32 => DbValue::Int32(int32(raw, memory)?),
        DbDataType::Int64 => DbValue::Int64(int64(raw, memory)?),
        DbDataType::Floating32 => DbValue::Floating32(f32::from_sql(kind, raw)?),
        DbDataType::Floating64 => DbValue::Floating64(f64::from_sql(kind, raw)?),
        DbDataType::Str => DbValue::Str(text(raw, memory)?),
        DbDataType::Binary => DbValue::Binary(raw.to_vec()),
        DbDataType::Date => DbValue::Date(date_parts(Date::from_sql(kind, raw)?)),
        DbDataType::Time => DbValue::Time(time_parts(Time::from_sql(kind, raw)?)),
        DbDataType::Datetime => {
            // With a time zone, the encoding is the same and in UTC.
            let moment = DateTime::from_sql(&Type::TIMESTAMP, raw)?;
            let (year, month, day) = date_parts(moment.date());
            let (hour, minute, second, nanos) = time_parts(moment.time());
            DbValue::Datetime((year, month, day, hour, minute, second, nanos))
        }
        DbDataType::Uuid => DbValue::Uuid(Uuid::from_slice(raw)?.to_string()),
        // The first byte is the format's version.
        DbDataType::Jsonb => DbValue::Jsonb(raw.strip_prefix(b"\x01").ok_or(MALFORMED)?.to_vec()),
        DbDataType::Decimal => DbValue::Decimal(decimal(raw, memory)?),
        DbDataType::RangeInt32 => DbValue::RangeInt32(range(raw, memory, int32, 0)?),
        DbDataType::RangeInt64 => DbValue::RangeInt64(range(raw, memory, int64, 0)?),
        DbDataType::RangeDecimal => DbValue::RangeDecimal(range(raw, memory, decimal, "0".to_owned())?),
        DbDataType::ArrayInt32 => DbValue::ArrayInt32(array(raw, memory, int32)?),
        DbDataType::ArrayInt64 => DbValue::ArrayInt64(array(raw, memory, int64)?),
        DbDataType::ArrayDecimal => DbValue::ArrayDecimal(array(raw, memory, decimal)?),
        DbDataType::ArrayStr => DbValue::ArrayStr(array(raw, memory, text)?),
        DbDataType::Interval => DbValue::Interval(Interval {
            micros: raw.try_get_i64()?,
            days: raw.try_get_i32()?,
            months: raw.try_get_i32()?,
        }),
        _ => DbValue::Unsupported(raw.to_vec()),
    })
}

fn int32(raw: &[u8], _: &mut ResultMemory) -> Result<i32, BoxError> {
    Ok(i32::from_be_bytes(raw.try_into()?))
}

fn int64(raw: &[u8], _: &mut ResultMemory) -> Result<i64, BoxError> {
    Ok(i64::from_be_bytes(raw.try_into()?))
}

fn text(raw: &[u8], _: &mut ResultMemory) -> Result<String, BoxError> {
    Ok(std::str::from_utf8(raw)?.to_owned())
}

fn date_parts(date: Date) -> (i32, u8, u8) {
    (date.year().into(), date.month().unsigned_abs(), date.day().unsigned_abs())
}

fn time_parts(time: Time) -> (u8, u8, u8, u32) {
    let [hour, minute, second] = [time.hour(), time.minute(), time.second()].map(i8::unsigned_abs);
    (hour, minute, second, time.subsec_nanosecond().unsigned_abs())
}

/// Decodes what `numeric_send` writes: digits in base 10,000, the first of which has the exponent `weight`.
fn decimal(mut raw: &[u8], memory: &mut ResultMemory) -> Result<String, BoxError> {
    let count = usize::from(raw.try_get_u16()?);
    let weight = i32::from(raw.try_get_i16()?);
    let sign = raw.try_get_u16()?;
    let scale = usize::from(raw.try_get_u16()?);
    let sign = match sign {
        0x0000 if raw.len() == 2 * count => "",
        0x4000 if raw.len() == 2 * count => "-",
        0xc000 => return Ok("NaN".to_owned()),
        0xd000 => return Ok("Infinity".to_owned()),
        0xf000 => return Ok("-Infinity".to_owned()),
        _ => return Err(MALFORMED.into()),
    };
    // Charged first, since a few bytes can describe 200,000 digits.
    memory.add_item(4 * usize::try_from(weight + 1).unwrap_or(0) + scale)?;
    let group = |index: i32| {
        let digit = usize::try_from(index).ok().and_then(|index| raw.get(2 * index..2 * index + 2));
        format!("{:04}", digit.map_or(0, |pair| u16::from_be_bytes([pair[0], pair[1]])))
    };
    let whole: String = (0..=weight).map(group).collect();
    let whole = Some(whole.trim_start_matches('0')).filter(|digits| !digits.is_empty()).unwrap_or("0");
    let mut fraction: String = (weight + 1..).take(scale.div_ceil(4)).map(group).collect();
    fraction.truncate(scale);
    Ok([sign, whole, if scale > 0 { "." } else { "" }, fraction.as_str()].concat())
}

/// Decodes what `range_send` writes. In the interface, a range without bounds contains every value, so an empty
/// one becomes `[0,0)`.
fn range<T: Clone>(
    mut raw: &[u8],
    memory: &mut ResultMemory,
    decode: Decoder<T>,
    zero: T,
) -> Result<(Bound<T>, Bound<T>), BoxError> {
    const EMPTY: u8 = 0x01;
    const LOWER_INCLUSIVE: u8 = 0x02;
    const UPPER_INCLUSIVE: u8 = 0x04;
    const LOWER_UNBOUNDED: u8 = 0x08;
    const UPPER_UNBOUNDED: u8 = 0x10;
    let flags = raw.try_get_u8()?;
    if flags & EMPTY != 0 {
        return Ok((
            Some((zero.clone(), RangeBoundKind::Inclusive)),
            Some((zero, RangeBoundKind::Exclusive)),
        ));
    }

    let mut bound = |inclusive: u8, unbounded: u8| -> Result<Bound<T>, BoxError> {
        if flags & unbounded != 0 {
            return Ok(None);
        }
        let kind = if flags & inclusive == 0 { RangeBoundKind::Exclusive } else { RangeBoundKind::Inclusive };
        Ok(Some((decode(element(&mut raw)?.ok_or(MALFORMED)?, memory)?, kind)))
    };
    Ok((bound(LOWER_INCLUSIVE, LOWER_UNBOUNDED)?, bound(UPPER_INCLUSIVE, UPPER_UNBOUNDED)?))
}

/// Decodes what `array_send` writes.
fn array<T>(
    mut raw: &[u8],
    memory: &mut ResultMemory,
    decode: Decoder<T>,
) -> Result<Vec<Option<T>>, BoxError> {
    // Flags and the element type follow, and then the length and lower bound of each dimension.
    let skipped = match raw.try_get_i32()? {
        0 => 8,
        1 => 16,
        _ => return Err("multidimensional arrays are not supported".into()),
    };
    raw = raw.get(skipped..).ok_or(MALFORMED)?;
    let mut values = Vec::new();
    while !raw.is_empty() {
        memory.add_item(0)?;
        values.push(element(&mut raw)?.map(|bytes| decode(bytes, memory)).transpose()?);
    }
    Ok(values)
}

/// Removes a value and its length from the start of `raw`. Returns `None` for a null.
fn element<'a>(raw: &mut &'a [u8]) -> Result<Option<&'a [u8]>, BoxError> {
    let Ok(length) = usize::try_from(raw.try_get_i32()?) else { return Ok(None) };
    let (value, rest) = raw.split_at_checked(length).ok_or(MALFORMED)?;
    *raw = rest;
    Ok(Some(value))
}

/// The encoding of a value of any type.
struct Raw<'a>(&'a [u8]);

impl<'a> FromSql<'a> for Raw<'a> {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Result<Self, BoxError> {
        Ok(Self(raw))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}
