//! `date`, and shared date parsing and formatting. The time zone is always UTC.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::CommandResult;
use crate::io::Io;
use crate::paths::{absolute, error_message};

const DAY_S: u64 = 86_400;
pub const YEAR_S: u64 = 365 * DAY_S;

/// Returns the current Unix timestamp.
pub fn now_s() -> u64 {
    seconds_of(SystemTime::now())
}

fn seconds_of(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// `date [-uR] [-d TIME] [-r FILE] [-I[UNIT]] [+FORMAT]`. See [`parse_time`] for the accepted time formats.
pub fn date(args: &[String], io: &mut Io) -> CommandResult {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut seconds = now.as_secs();
    let mut format = "%a %b %e %H:%M:%S %Z %Y".to_owned();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "-u" | "--utc" => {}
            "-R" => "%a, %d %b %Y %T %z".clone_into(&mut format),
            "-I" | "-Idate" => "%F".clone_into(&mut format),
            "-Ihours" => "%FT%H%z".clone_into(&mut format),
            "-Iminutes" => "%FT%R%z".clone_into(&mut format),
            "-Iseconds" => "%FT%T%z".clone_into(&mut format),
            "-d" | "--date" => seconds = parse_time(args.next().ok_or("-d requires a time")?)?,
            "-r" => {
                let path = args.next().ok_or("-r requires a file")?;
                let data = std::fs::metadata(absolute(path)).map_err(crate::files::failed(path))?;
                seconds = seconds_of(data.modified().map_err(error_message)?);
            }
            option if option.starts_with('-') => return Err(format!("{option}: invalid option")),
            arg => arg.strip_prefix('+').ok_or(format!("invalid date '{arg}'"))?.clone_into(&mut format),
        }
    }
    io.println(&format_time(seconds, now.subsec_nanos(), &format)?).map(|()| 0)
}

/// Parses `@SECONDS`, `YYYY-MM-DD`, `YYYY-MM-DD hh:mm[:ss]`, `hh:mm[:ss]` or `[[YY]YY]MMDDhhmm[.ss]` into a
/// Unix timestamp.
pub fn parse_time(text: &str) -> Result<u64, String> {
    let time = match text.strip_prefix('@') {
        Some(seconds) => seconds.parse().ok(),
        None if text.contains(['-', ':']) => parse_calendar(text),
        None => parse_digits(text),
    };
    time.ok_or(format!("invalid date '{text}'"))
}

fn parse_calendar(text: &str) -> Option<u64> {
    let text = text.strip_suffix('Z').unwrap_or(text);
    let (date, time) = match text.split_once([' ', 'T']) {
        Some((date, time)) => (Some(date), time),
        None if text.contains('-') => (Some(text), "0:0"),
        None => (None, text),
    };
    let numbers = |text: &str, sign: char| {
        text.split(sign).map(|part| part.parse::<u64>().ok()).collect::<Option<Vec<_>>>()
    };
    let days = match date {
        Some(date) => match numbers(date, '-')?.as_slice() {
            [year, month @ 1..=12, day @ 1..=31] => day_of(*year as i64, *month as i64, *day as i64),
            _ => return None,
        },
        None => (now_s() / DAY_S) as i64,
    };
    let seconds = match numbers(time.trim(), ':')?.as_slice() {
        [hour @ 0..24, minute @ 0..60] => hour * 3600 + minute * 60,
        [hour @ 0..24, minute @ 0..60, second @ 0..=60] => hour * 3600 + minute * 60 + second,
        _ => return None,
    };
    Some(u64::try_from(days).ok()? * DAY_S + seconds)
}

fn parse_digits(text: &str) -> Option<u64> {
    let (digits, second) = text.split_once('.').unwrap_or((text, "0"));
    let is_valid = matches!(digits.len(), 8 | 10 | 12) && digits.bytes().all(|byte| byte.is_ascii_digit());
    let (year, rest) = digits.split_at_checked(digits.len().checked_sub(8)?).filter(|_| is_valid)?;
    let year = match year.len() {
        0 => civil((now_s() / DAY_S) as i64).0.to_string(),
        // POSIX maps two-digit years to 1969 through 2068.
        2 => format!("{}{year}", if year < "69" { "20" } else { "19" }),
        _ => year.to_owned(),
    };
    let [month, day, hour, minute] = [0, 2, 4, 6].map(|at| &rest[at..at + 2]);
    parse_calendar(&format!("{year}-{month}-{day} {hour}:{minute}:{second}"))
}

/// Converts a date to days since the Unix epoch.
fn day_of(year: i64, month: i64, day: i64) -> i64 {
    // Start the year in March so that the leap day comes last.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = year * 365 + year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    days + (153 * month + 2) / 5 + day - 1 - 719_468
}

/// Formats a Unix timestamp with a `strftime` format.
pub fn format_time(seconds: u64, nanos: u32, format: &str) -> Result<String, String> {
    const DAYS: [&str; 7] = ["Thursday", "Friday", "Saturday", "Sunday", "Monday", "Tuesday", "Wednesday"];
    const MONTHS: [&str; 12] = [
        "January",
        "February",
        "March",
        "April",
        "May",
        "June",
        "July",
        "August",
        "September",
        "October",
        "November",
        "December",
    ];
    let days = seconds / 86400;
    let second = seconds % 86400;
    let (year, month, day) = civil(days as i64);
    let hour = second / 3600;
    let minute = second / 60 % 60;
    let second = second % 60;
    let weekday = DAYS[(days % 7) as usize];
    let name = MONTHS[(month - 1) as usize];
    let mut text = String::new();
    let mut rest = format.chars();
    while let Some(next) = rest.next() {
        if next != '%' {
            text.push(next);
            continue;
        }
        text.push_str(&match rest.next().unwrap_or('%') {
            'Y' => year.to_string(),
            'y' => format!("{:02}", year % 100),
            'm' => format!("{month:02}"),
            'd' => format!("{day:02}"),
            'e' => format!("{day:2}"),
            'j' => format!("{:03}", (day_of(year, month, day) - day_of(year, 1, 1)) + 1),
            'H' => format!("{hour:02}"),
            'k' => format!("{hour:2}"),
            'I' => format!("{:02}", (hour + 11) % 12 + 1),
            'M' => format!("{minute:02}"),
            'S' => format!("{second:02}"),
            'p' => if hour < 12 { "AM" } else { "PM" }.to_owned(),
            'N' => format!("{nanos:09}"),
            's' => seconds.to_string(),
            'F' => format!("{year}-{month:02}-{day:02}"),
            'T' => format!("{hour:02}:{minute:02}:{second:02}"),
            'R' => format!("{hour:02}:{minute:02}"),
            'c' => format_time(seconds, nanos, "%a %b %e %T %Y")?,
            'x' => format_time(seconds, nanos, "%m/%d/%y")?,
            'X' => format_time(seconds, nanos, "%T")?,
            'D' => format!("{month:02}/{day:02}/{:02}", year % 100),
            'a' => weekday[..3].to_owned(),
            'A' => weekday.to_owned(),
            'b' | 'h' => name[..3].to_owned(),
            'B' => name.to_owned(),
            'u' => ((days + 3) % 7 + 1).to_string(),
            'w' => ((days + 4) % 7).to_string(),
            'Z' => "UTC".to_owned(),
            'z' => "+0000".to_owned(),
            'n' => "\n".to_owned(),
            't' => "\t".to_owned(),
            '%' => "%".to_owned(),
            other => return Err(format!("%{other}: unsupported format")),
        });
    }
    Ok(text)
}

/// Converts days since the Unix epoch to a year, month and day.
fn civil(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let era = days / 146_097;
    let of_era = days % 146_097;
    let year = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    (year + era * 400 + i64::from(month <= 2), month, day)
}
