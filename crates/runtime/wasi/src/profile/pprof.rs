//! Encodes a profile in pprof's format: a gzipped `perftools.profiles.Profile` message.
//!
//! Only the fields in use are declared. See <https://github.com/google/pprof/blob/main/proto/profile.proto>.

use std::io::{self, Write as _};
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

use super::Profile;
use crate::cpu::FINE_TICK;

/// The start of the string table, which the function names follow. The format requires an empty first string.
const STRINGS: [&str; 6] = ["", "samples", "count", "cpu", "nanoseconds", "wasm"];
const SAMPLE_COUNT: ValueType = ValueType { r#type: 1, unit: 2 };
const CPU_NANOSECONDS: ValueType = ValueType { r#type: 3, unit: 4 };
/// The only mapping. It tells pprof that there is no executable to look up names in.
const MAPPING: Mapping = Mapping { id: 1, filename: 5, has_functions: true };

/// Blocking. Each function has one location, with the same ID.
pub(super) fn encode(profile: &Profile) -> io::Result<Vec<u8>> {
    let names = profile.stacks.names();
    let ids = || 1..=names.len() as u64;
    let header = ProfileMessage {
        sample_type: vec![SAMPLE_COUNT, CPU_NANOSECONDS],
        sample: Vec::new(),
        mapping: vec![MAPPING],
        location: ids()
            .map(|id| Location { id, mapping_id: MAPPING.id, line: vec![Line { function_id: id }] })
            .collect(),
        function: ids().zip(STRINGS.len() as i64..).map(|(id, name)| Function { id, name }).collect(),
        string_table: STRINGS.map(str::to_owned).into_iter().chain(names.iter().cloned()).collect(),
        time_nanos: nanoseconds(
            profile.started_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default(),
        ),
        duration_nanos: nanoseconds(profile.duration),
        period_type: Some(CPU_NANOSECONDS),
        period: nanoseconds(FINE_TICK),
    };
    let mut output = GzEncoder::new(Vec::new(), Compression::default());
    output.write_all(&header.encode_to_vec())?;
    drop(header);
    // Concatenated messages are merged, so the samples need not be in memory together.
    for row in profile.rows() {
        let sample = Sample {
            location_id: row.stack.iter().map(|id| u64::from(*id) + 1).collect(),
            value: vec![row.samples.cast_signed(), nanoseconds(row.cpu_time)],
        };
        output.write_all(&ProfileMessage { sample: vec![sample], ..Default::default() }.encode_to_vec())?;
    }
    output.finish()
}

fn nanoseconds(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

#[derive(Message)]
struct ProfileMessage {
    #[prost(message, repeated, tag = "1")]
    sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    sample: Vec<Sample>,
    #[prost(message, repeated, tag = "3")]
    mapping: Vec<Mapping>,
    #[prost(message, repeated, tag = "4")]
    location: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
    #[prost(int64, tag = "9")]
    time_nanos: i64,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

/// Like all names in the format, these are indexes into the string table.
#[derive(Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    r#type: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

#[derive(Message)]
struct Sample {
    /// The innermost location is first.
    #[prost(uint64, repeated, tag = "1")]
    location_id: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    value: Vec<i64>,
}

#[derive(Message)]
struct Mapping {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "5")]
    filename: i64,
    #[prost(bool, tag = "7")]
    has_functions: bool,
}

#[derive(Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    mapping_id: u64,
    #[prost(message, repeated, tag = "4")]
    line: Vec<Line>,
}

#[derive(Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
}

#[derive(Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
}
