//! String formats of OpenAPI, as kube-apiserver knows and checks them.

use std::net::Ipv6Addr;
use std::sync::LazyLock;

use coracle_api::encoding::decode_base64;
use coracle_api::{names, time};
use regex::Regex;

static UUID: LazyLock<Option<Regex>> = LazyLock::new(|| {
    Regex::new(r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}$").ok()
});
/// An address, perhaps in angle brackets after a name.
static EMAIL: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let atom = r#"[^\s@<>()\[\],;:".\\]+"#;
    let word = format!(r"{atom}(?:\.{atom})*");
    let address = format!(r#"(?:{word}|"[^"]*")@(?:{word}|\[[^\s\[\]]+\])"#);
    Regex::new(&format!("^(?:{address}|[^<>@]*<{address}>)$")).ok()
});
/// A time of day and its zone, in lower case. Kubernetes accepts any character before the fraction.
static TIME_OF_DAY: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let clock = "(?:[01][0-9]|2[0-3])(?::[0-5][0-9]){2}";
    Regex::new(&format!(r"^{clock}(?:.[0-9]+)?(?:z|[+-][0-9]{{2}}:[0-9]{{2}})$")).ok()
});
/// What host names consist of: digits, letters and symbols of any script, between dots and dashes.
static HOSTNAME: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new(r"^[0-9\p{L}\p{S}.-]+$").ok());
static SSN: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r"^[0-9]{3}[- ][0-9]{2}[- ][0-9]{4}$").ok());
/// 6, 8 or 20 bytes, with one kind of separator.
static MAC: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let groups = |digits: u8, separator: &str, counts: [u8; 3]| {
        let tails = counts.map(|count| format!("(?:{separator}[0-9a-f]{{{digits}}}){{{}}}", count - 1));
        format!("[0-9a-f]{{{digits}}}(?:{})", tails.join("|"))
    };
    let forms = [groups(2, ":", [6, 8, 20]), groups(2, "-", [6, 8, 20]), groups(4, r"\.", [3, 4, 10])];
    Regex::new(&format!("(?i)^(?:{})$", forms.join("|"))).ok()
});
/// The prefixes and lengths of the numbers of Visa, Mastercard, Discover, American Express, Diners Club and JCB.
static CARD_NUMBER: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let sixteen = "(?:4...|5[1-5]..|6011|65..|35..).{12}";
    let fifteen = "(?:3[47]..|2131|1800).{11}";
    let fourteen = "3(?:0[0-5]|[68].).{11}";
    Regex::new(&format!("^(?:{sixteen}|{fifteen}|{fourteen}|4.{{12}})$")).ok()
});
static COLOR: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r"(?i)^#?(?:[0-9a-f]{3}|[0-9a-f]{6})$").ok());
static HEX_ID: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new(r"(?i)^[0-9a-f]{24}$").ok());

fn is_match(pattern: &LazyLock<Option<Regex>>, text: &str) -> bool {
    pattern.as_ref().is_none_or(|pattern| pattern.is_match(text))
}

/// The longest host name.
const HOSTNAME_BYTES_MAX: usize = 255;
/// The longest label of a host name.
const LABEL_BYTES_MAX: usize = 63;
/// The formats of numbers.
const NUMERIC: [&str; 4] = ["int32", "int64", "float", "double"];

/// Whether a format is recognized; a CRD with an unknown one gets a warning.
#[must_use]
pub fn is_known(format: &str) -> bool {
    NUMERIC.contains(&format) || is_for_strings(format)
}

/// Whether a format is one of those for strings.
pub(crate) fn is_for_strings(format: &str) -> bool {
    format == "password" || check(format, "").is_some()
}

/// Whether `text` is valid in `format`; `None` for an unknown format. Dashes in its name are ignored.
pub(crate) fn check(format: &str, text: &str) -> Option<bool> {
    Some(match format {
        "date" => is_date(text),
        "date-time" | "datetime" => text
            .to_lowercase()
            .split_once('t')
            .is_some_and(|(date, time)| is_date(date) && is_match(&TIME_OF_DAY, time)),
        "duration" => crate::duration::parse_nanos(text).is_some(),
        "ipv4" => text.contains('.') && names::parse_ip(text).is_some(),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => names::Cidr::parse(text).is_some(),
        "mac" => is_match(&MAC, text),
        "uuid" => is_match(&UUID, text),
        "uuid3" | "uuid4" | "uuid5" => is_match(&UUID, text) && has_uuid_version(text, &format[4..]),
        "email" => is_match(&EMAIL, text),
        "hostname" => is_hostname(text),
        "uri" => crate::url::is_request_uri(text),
        "byte" => !text.is_empty() && !text.contains(['\r', '\n']) && decode_base64(text).is_ok(),
        "hexcolor" => is_match(&COLOR, text),
        "rgbcolor" => is_rgb_color(text),
        "bsonobjectid" => is_match(&HEX_ID, text),
        "ssn" => is_match(&SSN, text),
        "isbn" => is_isbn10(text) || is_isbn13(text),
        "isbn10" => is_isbn10(text),
        "isbn13" => is_isbn13(text),
        "creditcard" => is_credit_card(text),
        "k8s-short-name" | "k8sshortname" => names::dns1123_label(text).is_empty(),
        "k8s-long-name" | "k8slongname" => names::dns1123_subdomain(text).is_empty(),
        _ if format.contains('-') => return check(&format.replace('-', ""), text),
        _ => return None,
    })
}

fn is_date(text: &str) -> bool {
    time::UtcTime::parse(&format!("{text}T00:00:00Z")).is_some()
}

/// Dotted labels, the last of letters only; or a single label, which may have a dash only as its second
/// character.
fn is_hostname(text: &str) -> bool {
    if text.len() > HOSTNAME_BYTES_MAX || !is_match(&HOSTNAME, text) {
        return false;
    }
    let is_label = |label: &str| {
        !label.is_empty()
            && label.len() <= LABEL_BYTES_MAX
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    match text.rsplit_once('.') {
        Some((front, last)) => {
            front.split('.').all(is_label)
                && (2..=LABEL_BYTES_MAX).contains(&last.len())
                && last.chars().all(char::is_alphabetic)
        }
        None => text.len() <= LABEL_BYTES_MAX && text.chars().enumerate().all(|(i, c)| c != '-' || i == 1),
    }
}

/// Whether a text is `rgb(…)` with three numbers that fit into a byte.
fn is_rgb_color(text: &str) -> bool {
    let Some(parts) = text.strip_prefix("rgb(").and_then(|rest| rest.strip_suffix(')')) else { return false };
    let is_part = |part: &str| part.parse::<u8>().is_ok_and(|number| number.to_string() == part);
    parts.split(',').count() == 3 && parts.split(',').all(|part| is_part(part.trim()))
}

/// Whether a UUID has the given version, and for versions 4 and 5 the right variant.
fn has_uuid_version(uuid: &str, version: &str) -> bool {
    let digits = uuid.replace('-', "").to_lowercase();
    digits[12..].starts_with(version) && (version == "3" || digits[16..].starts_with(['8', '9', 'a', 'b']))
}

/// Returns the digits, skipping dashes and spaces; `None` on any other character.
fn digits(text: &str) -> Option<Vec<u32>> {
    text.chars().filter(|c| !matches!(c, '-' | ' ')).map(|c| c.to_digit(10)).collect()
}

fn is_isbn10(text: &str) -> bool {
    // The check digit may be X, meaning ten.
    let (front, last) = match text.strip_suffix('X') {
        Some(front) => (digits(front), Some(10)),
        None => (digits(text), None),
    };
    let all: Vec<u32> = front.into_iter().flatten().chain(last).collect();
    all.len() == 10 && all.iter().zip(1_u32..).map(|(digit, factor)| digit * factor).sum::<u32>() % 11 == 0
}

fn is_isbn13(text: &str) -> bool {
    let all = digits(text).unwrap_or_default();
    let weighted = all.iter().zip([1_u32, 3].into_iter().cycle()).map(|(digit, factor)| digit * factor);
    all.len() == 13 && weighted.sum::<u32>() % 10 == 0
}

/// Whether a number has the form and Luhn checksum of a credit card number. Other characters are ignored.
fn is_credit_card(text: &str) -> bool {
    let number: String = text.matches(|digit: char| digit.is_ascii_digit()).collect();
    let all = digits(&number).unwrap_or_default();
    let weighted = all.iter().rev().zip([1_u32, 2].into_iter().cycle()).map(|(digit, factor)| {
        let product = digit * factor;
        if product > 9 { product - 9 } else { product }
    });
    is_match(&CARD_NUMBER, &number) && weighted.sum::<u32>() % 10 == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_string_formats() {
        let good = [
            ("date-time", "2024-02-29T10:00:00Z"),
            ("date-time", "2024-02-29T10:00:00.5+02:00"),
            ("date", "2024-02-29"),
            ("ipv4", "10.1.2.3"),
            ("uuid", "123e4567-e89b-12d3-a456-426614174000"),
            ("byte", "aGk="),
            ("duration", "1h5m"),
            ("duration", "2 days"),
            ("duration", "5 minutes"),
            ("duration", "1.5h"),
            ("uuid4", "123e4567-e89b-42d3-a456-426614174000"),
            ("k8s-short-name", "a-b"),
            ("k8s-long-name", "a.b"),
            ("isbn", "0-306-40615-2"),
            ("isbn13", "978-0-306-40615-7"),
            ("isbn10", "080442957X"),
            ("creditcard", "4111 1111 1111 1111"),
            ("ssn", "111-22-3333"),
            ("email", "Bob <a@b.c>"),
            ("cidr", "10.0.0.0/8"),
            ("uri", "https://example.com/a?b"),
            ("email", "a@b.c"),
            ("mac", "00:1b:44:11:3a:b7"),
            ("date-time", "9999-12-31t23:59:59z"),
            ("ipv4", "::ffff:10.1.2.3"),
            ("hostname", "localhost"),
            ("hostname", "my-host.example"),
            ("rgbcolor", "rgb(1, 20, 255)"),
        ];
        for (format, text) in good {
            assert_eq!(check(format, text), Some(true), "{format} {text}");
        }
        let bad = [
            ("date-time", "yesterday"),
            ("date", "2023-02-29"),
            ("ipv4", "10.1.2.300"),
            ("uuid", "123e4567"),
            ("duration", "soon"),
            ("cidr", "10.0.0.0/64"),
            ("byte", "?"),
            ("byte", ""),
            ("duration", "5 apples"),
            ("uuid4", "123e4567-e89b-12d3-a456-426614174000"),
            ("k8s-short-name", "A_b"),
            ("k8s-long-name", "A_b"),
            ("isbn", "0-306-40615-3"),
            ("creditcard", "4111 1111 1111 1112"),
            ("email", "Bob a@b.c"),
            ("date-time", "2024-02-29T10:00Z"),
            ("date-time", "2024-02-29T23:59:60Z"),
            ("hostname", "my-host"),
            ("hostname", "a.b"),
            ("hostname", "10.1.2.3"),
            ("ssn", "111223333"),
            ("mac", "00:1b-44:11:3a:b7"),
            ("mac", "00:1b:44:11:3a:b7:00"),
            ("creditcard", "0000000000000000"),
            ("rgbcolor", "rgb(1, 2, 256)"),
        ];
        for (format, text) in bad {
            assert_eq!(check(format, text), Some(false), "{format} {text}");
        }
        assert!(is_known("int32") && is_known("uri") && !is_known("no-such-format"));
        assert!(is_known("credit-card") && is_known("k8slongname"));
    }
}
