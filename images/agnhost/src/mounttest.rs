//! `mounttest`: creates files and reports their modes, owners and contents.

use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use wstd::task::sleep;

use crate::CommandResult;
use crate::flags::Flags;
use crate::host::permissions::{self, ErrorCode, FilePermissions};

/// The content of newly created files.
const CONTENT: &str = "mount-tester new file\n";
/// Polling interval for `--file_content_in_loop`.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// `mounttest`. Flags are processed in a fixed order, so one invocation can create a file and then inspect
/// it.
pub async fn main(args: &[String]) -> CommandResult {
    let valued = [
        "fs_type",
        "new_file_0644",
        "new_file_0666",
        "new_file_0660",
        "new_file_0777",
        "file_mode",
        "file_perm",
        "file_owner",
        "file_content",
        "file_content_in_loop",
        "retry_time",
    ];
    let flags = Flags::parse(args, &valued, &["break_on_expected_content"])?;
    let retry_s = flags.value("retry_time", 180)?;
    let breaks = flags.value("break_on_expected_content", true)?;
    let mut results = vec![run_flag(&flags, "fs_type", |path| {
        Ok(format!("mount type of {path:?}: {}", file_system(path)?))
    })];
    for (flag, mode) in [
        ("new_file_0644", 0o644),
        ("new_file_0666", 0o666),
        ("new_file_0660", 0o660),
        ("new_file_0777", 0o777),
    ] {
        results.push(run_flag(&flags, flag, |path| create_file(path, mode)));
    }
    results.push(run_flag(&flags, "file_mode", |path| {
        let is_dir = fs::metadata(path).is_ok_and(|data| data.is_dir());
        let mode = stat(path)?.mode;
        Ok(format!("mode of file {path:?}: {}", format_mode(is_dir, mode)))
    }));
    results.push(run_flag(&flags, "file_perm", |path| {
        Ok(format!("perms of file {path:?}: {}", format_mode(false, stat(path)?.mode & 0o777)))
    }));
    results.push(run_flag(&flags, "file_owner", |path| {
        let FilePermissions { user, group, .. } = stat(path)?;
        Ok(format!("owner UID of {path:?}: {user}\nowner GID of {path:?}: {group}"))
    }));
    results.push(run_flag(&flags, "file_content", content));
    if let Some(path) = flags.text("file_content_in_loop") {
        results.push(watch(path, Duration::from_secs(retry_s), breaks).await);
    }
    Ok(u8::from(results.contains(&false)))
}

/// If `flag` is set, runs `act` on its path and prints the result. Returns `false` on failure.
fn run_flag(flags: &Flags, flag: &str, act: impl FnOnce(&str) -> Result<String, String>) -> bool {
    let Some(path) = flags.text(flag) else { return true };
    let result = act(path);
    let is_done = result.is_ok();
    println!("{}", result.unwrap_or_else(|reason| reason));
    is_done
}

/// Returns the file system type of the innermost mount that contains `path`.
fn file_system(path: &str) -> Result<String, String> {
    stat(path)?;
    let table = read("/proc/mounts")?;
    let mounts = table.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        fields.next().zip(fields.next())
    });
    let innermost = mounts.filter(|(at, _)| Path::new(path).starts_with(at)).max_by_key(|(at, _)| at.len());
    innermost
        .map(|(_, kind)| kind.to_owned())
        .ok_or_else(|| format!("failed to find the mount that contains {path}"))
}

fn stat(path: &str) -> Result<FilePermissions, String> {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.into());
    permissions::get(&absolute.to_string_lossy(), true).map_err(|code| {
        let reason = match code {
            ErrorCode::NoEntry => "no such file or directory",
            ErrorCode::Access => "permission denied",
            _ => "input/output error",
        };
        format!("error from Stat({path:?}): stat {path}: {reason}")
    })
}

/// Formats a mode as Go does: `-rw-r--r--`, or `dtrwxrwxrwx` for a directory with the sticky bit.
fn format_mode(is_dir: bool, mode: u32) -> String {
    let kinds =
        [('d', is_dir), ('u', mode & 0o4000 != 0), ('g', mode & 0o2000 != 0), ('t', mode & 0o1000 != 0)];
    let kinds: String = kinds.iter().filter(|(_, is_set)| *is_set).map(|(letter, _)| letter).collect();
    let bits = (0..9).rev().zip("rwxrwxrwx".chars());
    let bits: String = bits.map(|(bit, letter)| if mode >> bit & 1 == 1 { letter } else { '-' }).collect();
    (if kinds.is_empty() { "-".to_owned() } else { kinds }) + &bits
}

fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        io::ErrorKind::ReadOnlyFilesystem => "read-only file system".to_owned(),
        _ => error.to_string(),
    }
}

fn create_file(path: &str, mode: u32) -> Result<String, String> {
    let failed = |reason: String| format!("error writing new file {path:?}: open {path}: {reason}");
    let is_new = fs::symlink_metadata(path).is_err();
    fs::write(path, CONTENT).map_err(|error| failed(describe_error(&error)))?;
    if is_new {
        let absolute = std::path::absolute(path).unwrap_or_else(|_| path.into());
        permissions::set_mode(&absolute.to_string_lossy(), mode)
            .map_err(|code| failed(format!("{code:?}")))?;
    }
    content(path)
}

fn read(path: &str) -> Result<String, String> {
    let bytes = fs::read(path).map_err(|error| format!("open {path}: {}", describe_error(&error)))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn content(path: &str) -> Result<String, String> {
    let text = read(path).map_err(|reason| format!("error reading file content for {path:?}: {reason}"))?;
    Ok(format!("content of file {path:?}: {text}"))
}

/// Prints a file's content repeatedly until `limit` elapses.
async fn watch(path: &str, limit: Duration, breaks: bool) -> bool {
    let started = Instant::now();
    let mut is_read = true;
    while started.elapsed() < limit {
        let text = read(path);
        is_read = text.is_ok();
        match text {
            Ok(text) => {
                println!("content of file {path:?}: {text}");
                if breaks && text == CONTENT {
                    break;
                }
                if breaks {
                    println!("Unexpected content. Expected: {CONTENT}. Retrying");
                }
            }
            Err(reason) => println!("Error reading file {path}: {reason}, retrying"),
        }
        sleep(POLL_INTERVAL.into()).await;
    }
    is_read
}
