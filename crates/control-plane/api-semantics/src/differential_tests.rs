//! Compares Coracle's parsers with Go's, on handwritten inputs and on random sequences of tokens.
//!
//! The inputs are the same in each run. `DIFFERENTIAL_CASES` sets how many are generated for each format.

use std::io::Write as _;
use std::process::Stdio;
use std::sync::Mutex;

use coracle_api::encoding::canonicalize_base64;
use coracle_api::time::{UtcTime, parse_duration_nanos};
use coracle_test_support::Go;
use coracle_test_support::corpus::Random;
use serde_json::{Value, json};

use crate::decode;
use crate::jsonpath::{JsonPath, Visits};
use crate::pattern::Pattern;

#[test]
fn base64_matches_go() {
    let inputs = generate(&["QUJD", "QQ", "R", "+/", "=", "==", "\n", "\r\n", " ", "-", "é"], 6);
    compare("base64", inputs.map(|input| vec![input]), |case| {
        let mut text = case[0].clone();
        canonicalize_base64(&mut text).map_or_else(|error| json!(error.to_string()), |()| json!([text]))
    });
}

#[test]
fn times_match_go() {
    let parts: [&[&str]; 6] = [
        &["2024-02-29", "2024-02-29", "2023-02-29", "0000-01-01", "9999-12-31", "2024-1-01", "+024-01-01"],
        &["T", "T", "T", "T", "T", "t", " "],
        &["00:00:", "23:59:", "23:59:", "1:30:", "24:00:", "12:60:", "12:5:"],
        &["00", "59", "59", "59", "60", "5"],
        &["", "", ".5", ",5", ".", ".123456", ",000001", ".1234567", ".9999999999999"],
        &["Z", "Z", "z", "", "+02:00", "-00:30", "+24:60", "-25:00", "+01:61", "+0200", "+02", "Z[UTC]"],
    ];
    let mut random = Random::new(1);
    let inputs = (0..case_count()).map(|_| parts.map(|part| part[random.next(part.len())]).concat());
    compare("time", inputs.map(|input| vec![input]), |case| {
        let seconds = UtcTime::parse(&case[0]).map(UtcTime::format_seconds);
        json!([seconds, UtcTime::parse_micros(&case[0]).map(UtcTime::format_micros)])
    });
}

#[test]
fn durations_match_go() {
    let tokens =
        words("0 1 30 1.5 . .25 0.000000001 h m s ms us µs ns d - + 1h 2s e3 2562047h 9223372036854775807");
    let limits = words("-9223372036854775808ns 9223372036854775808ns 2562047h47m16.854775807s 2562048h");
    let inputs = limits.into_iter().map(str::to_owned).chain(generate(&tokens, 4));
    compare("duration", inputs.map(|input| vec![input]), |case| json!(parse_duration_nanos(&case[0]).ok()));
}

#[test]
fn json_matches_go() {
    // `?` and `!` stand for invalid UTF-8.
    let in_strings = words(r#"a é \ud83e \ude81 \uD800 \u0041 \u00 \u0000 \\ \" \/ \x u ? ! "#);
    let structure = words(r#"{ } [ ] , : "a" "a": "\ud800": 1 -1 01 1.5 . + true null ? [1] {"a":1}"#);
    let strings = generate(&in_strings, 5).map(|text| format!("\"{text}\""));
    let to_hex = |text: String| -> String {
        let hex = |byte| match byte {
            b'?' => "ff".to_owned(),
            b'!' => "e282".to_owned(),
            _ => format!("{byte:02x}"),
        };
        text.bytes().map(hex).collect()
    };
    compare("json", strings.chain(generate(&structure, 4)).map(|text| vec![to_hex(text)]), |case| {
        let bytes = (0..case[0].len()).step_by(2).map(|at| u8::from_str_radix(&case[0][at..at + 2], 16));
        let parsed = decode::json(&bytes.map(Result::unwrap).collect::<Vec<u8>>());
        parsed.map_or(Value::Null, |value| json!([value]))
    });
}

#[test]
fn regular_expressions_match_go() {
    let known = words(
        r"^[\p{L}\p{N}]{1,128}$ ^[\w-.]+$ ^\w{1,253}$ {{.*}} [a&&b] [a--b] [a~~b] [[a]] \<a\> \b{start} (?x)a (?u)a
        \u0041 \e \h \Z \C \1 \8 (?=a) (?<!a) (?<n>a)(?<n>b) (?P=n) (?#a) a{,3} a{2}{3} (a{100}){11} (a{100}){10}
        ((a{500}){0}){500} a{99999999999} a{1,99999999999} \p{IsGreek} \p{Latn} \p{Thai} \p{Alphabetic} \p{sc=Greek}
        \p{Any} \p{ASCII} \p{Letter} \p{LC} \pZ \p{Zl} \p{Cs} \p{Han} \P{^Lu} \p{^Lu} \x{110000} \x{} [\x{d800}-\x{e000}]
        [[:word:]] [[:^space:]] [[:punct:]] [[:foo:]] [[:graph:][:cntrl:]] (?i)[^k] (?i)\W (?i)\P{Lu} (?i)ſ (|a)* (|a)+",
    );
    let tokens = words(
        r"a a b K é 1 - . ^ $ | ( ) ) (a) (a|b) (?: (?i) (?i: (?s) (?m) (?U) (?-i) (?P<n> (? * + ? *? {2} {1,2} {0,} {2,1}
        {01} { } [ [^ ] ] [a-c] [^a] [:alpha:] \d \D \w \W \s \S \b \B \A \z \pL \p{Greek} \PN \Q \E \. \_ \n \x41 \101 \0 \",
    );
    let texts = ["", "a", "aab-AB_1.k", "é αK\u{212a}ſ٢\n\u{b}a\nb", "{{x}} [a]&~<a> 漢\u{2028}"];
    let patterns = known.into_iter().map(str::to_owned).chain(generate(&tokens, 6));
    let cases = patterns.map(|pattern| [pattern].into_iter().chain(texts.map(str::to_owned)).collect());
    compare("regexp", cases, |case| match Pattern::new(&case[0]) {
        Ok(pattern) => case[1..]
            .iter()
            .map(|text| json!([pattern.is_match(text), pattern.find(text, usize::MAX)]))
            .collect(),
        Err(error) => json!(error.to_string()),
    });
}

#[test]
fn json_paths_match_go() {
    // Go visits the members of an object in random order, so `*` and `..` get objects with one member.
    let narrow = json!({"a": [{"a": {"b": [1, 2]}}, {"b": "x"}, [], null, {"a": [[3], [], [4]]}]});
    let wide = json!({"a": [
        {"n": 1, "s": "x", "t": true, "f": 1.5, "l": [1, 2]},
        {"n": 5, "s": "y)", "t": false, "f": 2.5, "l": [], "a.b": 7},
        {"n": 9, "s": "é\t", "z": null},
    ]});
    let steps = words(
        ".a .a .b .* .. ..b ..a [0] [-1] [*] [1:] [:-1] [::2] [::0] [9] [0,1] [] ['a'] [\"a\"] . [ @ }{ 1",
    );
    let paths = generate(&steps, 4).map(|path| vec![format!(".a{path}"), narrow.to_string()]);
    let parts: [&[&str]; 4] = [
        &[
            "@.n",
            "@.s",
            "@.t",
            "@.f",
            "@.z",
            "@.l[*]",
            "@.l[5]",
            r"@.a\.b",
            r"@['a\.b']",
            "@['a.b']",
            "@",
            "",
        ],
        &["==", " == ", "!=", "<", "<=", ">", " >= ", "=", "=~", ""],
        &["5", "-1", "2.5", "1.", "'x'", "\"y)\"", r"'\u00e9\t'", r"'\x78'", r"'\q'", "true", "x", "@.n", ""],
        &[")].n", ")].s", ")]['s','n']", ")]", ")].l[0]", ")"],
    ];
    let mut random = Random::new(2);
    let filters = (0..case_count()).map(|_| parts.map(|part| part[random.next(part.len())]).concat());
    let filters = filters.map(|filter| vec![format!(".a[?({filter}"), wide.to_string()]);
    compare("jsonpath", paths.chain(filters), |case| {
        let object = serde_json::from_str(&case[1]).unwrap();
        let Some(path) = JsonPath::parse(&case[0]) else { return Value::Null };
        let mut found = path.first(&object, &mut Visits::default()).into_iter().cloned().collect();
        decode::normalize_numbers(&mut found);
        found
    });
}

fn case_count() -> usize {
    std::env::var("DIFFERENTIAL_CASES").map_or(3000, |count| count.parse().unwrap())
}

fn words(text: &str) -> Vec<&str> {
    text.split_whitespace().collect()
}

/// Random sequences of one to `length_max` tokens.
fn generate(tokens: &[&str], length_max: usize) -> impl Iterator<Item = String> {
    let mut random = Random::new(0);
    (0..case_count())
        .map(move |_| (0..=random.next(length_max)).map(|_| tokens[random.next(tokens.len())]).collect())
}

/// Checks that `ours` returns what `go/main.go` does for each case.
fn compare(format: &str, cases: impl Iterator<Item = Vec<String>>, ours: impl Fn(&[String]) -> Value) {
    let cases: Vec<Vec<String>> = cases.collect();
    let Some(expected) = run_go(format, &cases) else { return };
    assert_eq!(expected.len(), cases.len());
    let differences = cases.iter().zip(expected).filter_map(|(case, expected)| {
        let actual = ours(case);
        (actual != expected).then(|| format!("{:?}\n       Go: {expected}\n  Coracle: {actual}", case[0]))
    });
    let differences: Vec<String> = differences.take(20).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn run_go(format: &str, cases: &[Vec<String>]) -> Option<Vec<Value>> {
    // One at a time, so that only the first compiles the program.
    static RUNNING: Mutex<()> = Mutex::new(());
    let _running = RUNNING.lock();
    let mut go = Go::find()?.in_module("crates/control-plane/api-semantics/tests/go")?;
    go.args(["run", ".", format]);
    let mut child = go.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(&serde_json::to_vec(cases).unwrap()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "go run: {}", output.status);
    Some(serde_json::from_slice(&output.stdout).unwrap())
}
