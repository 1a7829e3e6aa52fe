//! Commands that print arguments, system files or generated logs.

use std::fs;
use std::time::SystemTime;

use wstd::rand::get_insecure_random_bytes;
use wstd::task::sleep;

use crate::CommandResult;
use crate::flags::Flags;
use crate::host::{permissions, stopped};

fn read(path: &str) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))
}

/// `entrypoint-tester`: prints all arguments, including `argv[0]`.
pub fn arguments() -> CommandResult {
    println!("[{}]", std::env::args().collect::<Vec<_>>().join(" "));
    Ok(0)
}

/// `etc-hosts`
pub fn hosts() -> CommandResult {
    println!("{}", read("/etc/hosts")?);
    Ok(0)
}

/// `dns-suffix` and `dns-server-list`: prints the values of the `key` line in `/etc/resolv.conf`.
pub fn resolver(key: &str) -> CommandResult {
    const FILE: &str = "/etc/resolv.conf";
    let text = read(FILE)?;
    let line =
        text.lines().find_map(|line| line.strip_prefix(key)).ok_or(format!("no {key} line in {FILE}"))?;
    println!("{}", line.split_whitespace().collect::<Vec<_>>().join(","));
    Ok(0)
}

/// `nonewprivs`
pub fn user() -> CommandResult {
    println!("Effective uid: {}", permissions::own_identity().user);
    Ok(0)
}

/// `pause`: waits until the container is stopped.
pub async fn pause() -> CommandResult {
    /// The exit code that upstream agnhost uses on SIGTERM.
    const TERMINATED: u8 = 2;
    println!("Paused");
    stopped().await;
    Ok(TERMINATED)
}

/// `logs-generator --log-lines-total N --run-duration TIME`: prints N lines evenly over TIME.
pub async fn logs(args: &[String]) -> CommandResult {
    let flags = Flags::parse(args, &["log-lines-total", "t", "run-duration", "d"], &[])?;
    let total: u32 = flags.value("t", flags.value("log-lines-total", 0)?)?;
    let time = flags.duration("run-duration")?.or(flags.duration("d")?).unwrap_or_default();
    if total == 0 || time.is_zero() {
        return Err("--log-lines-total and --run-duration must be greater than zero".to_owned());
    }
    for number in 0..total {
        println!("{} {number} {}", humantime::format_rfc3339_micros(SystemTime::now()), request());
        sleep((time / total).into()).await;
    }
    Ok(0)
}

/// Generates a random line that resembles an API server access log.
fn request() -> String {
    let mut random = [0; 8];
    get_insecure_random_bytes(&mut random);
    let [method, namespace, a, b, c, d, high, low] = random;
    let pick = |of: &[&'static str], by: u8| of[usize::from(by) % of.len()];
    let letter = |by: u8| char::from(b'a' + by % 26);
    let pod: String = [a, b, c, d].into_iter().take(3 + usize::from(d % 2)).map(letter).collect();
    format!(
        "{} /api/v1/namespaces/{}/pods/{pod} {}",
        pick(&["GET", "POST", "PUT"], method),
        pick(&["kube-system", "default", "ns"], namespace),
        200 + u16::from_le_bytes([high, low]) % 400,
    )
}
