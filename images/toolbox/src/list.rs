//! File metadata tools: `ls` and `stat`.

use std::fs::{self, Metadata};
use std::io::IsTerminal as _;
use std::time::UNIX_EPOCH;

use wasip2::filesystem::preopens::get_directories;
use wasip2::filesystem::types::PathFlags;

use crate::accounts::{group_name, user_name};
use crate::files::{failed, options};
use crate::host::permissions::{self, FilePermissions};
use crate::io::{Io, Output};
use crate::modes::{describe_error, format_permissions};
use crate::paths::{absolute, is_dir, resolve};
use crate::time::{YEAR_S, format_time, now_s};
use crate::{CommandResult, process};

/// Assumed terminal width, because WASI does not report it.
const TERMINAL_COLUMNS: usize = 80;
/// What precedes the name of a tool in the long format.
const TOOL_COLUMNS: &str = "-rwxr-xr-x    1 root     root             0 Jan  1  1970 ";

/// Formats a file type and mode, for example `drwxr-xr-x`.
fn mode_text(data: &Metadata, mode: u32) -> String {
    let kind = match () {
        () if data.is_dir() => 'd',
        () if data.is_symlink() => 'l',
        () if data.is_file() => '-',
        () => 'c',
    };
    format!("{kind}{}", format_permissions(mode))
}

fn seconds(data: &Metadata) -> u64 {
    data.modified()
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok())
        .map_or(0, |since| since.as_secs())
}

/// A file to list.
struct Entry {
    path: String,
    name: String,
    data: Option<Metadata>,
}

impl Entry {
    fn new(path: String, name: &str, flags: &str) -> Self {
        let followed = fs::metadata(&path).ok().filter(|_| flags.contains('L'));
        let data = followed.or_else(|| fs::symlink_metadata(&path).ok());
        Self { path, name: name.to_owned(), data }
    }

    /// Returns the inode column for `-i`. WASI identifies a file by a hash.
    fn inode(&self, flags: &str) -> String {
        if !flags.contains('i') {
            return String::new();
        }
        let follow = if flags.contains('L') { PathFlags::SYMLINK_FOLLOW } else { PathFlags::empty() };
        let root = get_directories().into_iter().find(|(_, path)| path == "/");
        let hash = root.and_then(|(root, _)| root.metadata_hash_at(follow, &format!(".{}", self.path)).ok());
        hash.map_or("? ".to_owned(), |hash| format!("{} ", hash.lower))
    }

    /// Returns the name with its `-F` or `-p` type indicator.
    fn shown(&self, flags: &str) -> String {
        let mode = || permissions::get(&self.path, false).map_or(0, |known| known.mode);
        let sign = match &self.data {
            Some(data) if data.is_dir() && flags.contains(['F', 'p']) => "/",
            Some(data) if data.is_symlink() && flags.contains('F') => "@",
            Some(data) if data.is_file() && flags.contains('F') && mode() & 0o111 != 0 => "*",
            _ => "",
        };
        format!("{}{sign}", self.name)
    }
}

/// `ls [-1aAdCFhHilLnprRSt] [PATH…]`
pub fn ls(args: &[String], io: &mut Io) -> CommandResult {
    // Accept `--color` for compatibility. Output is never colored.
    let args: Vec<String> = args.iter().filter(|arg| !arg.starts_with("--color")).cloned().collect();
    let (flags, mut paths) = options(&args, "1aAdCFhHilLnprRSt")?;
    if paths.is_empty() {
        paths.push(".");
    }
    let mut code = 0;
    let mut files = Vec::new();
    let mut directories = Vec::new();
    for path in &paths {
        let full_path = absolute(path);
        match fs::symlink_metadata(&full_path) {
            // The long format lists a symlink itself, not its target.
            Ok(data)
                if data.is_symlink()
                    && flags.contains('l')
                    && !flags.contains(['H', 'L'])
                    && !path.ends_with('/') =>
            {
                files.push(Entry::new(full_path, path, &flags));
            }
            Ok(_) if is_dir(&full_path) && !flags.contains('d') => {
                directories.push((full_path, (*path).to_owned()))
            }
            Ok(_) => files.push(Entry::new(full_path, path, &flags)),
            Err(_) if process::is_tool_directory(&full_path) => {
                directories.push((full_path, (*path).to_owned()))
            }
            Err(_) if process::is_tool_path(&full_path) => files.push(Entry::new(full_path, path, &flags)),
            Err(error) => {
                io.eprintln(&format!("ls: {}", failed(path)(error)));
                code = 1;
            }
        }
    }
    let has_titles = paths.len() > 1 || flags.contains('R');
    let has_files = !files.is_empty();
    show(files, &flags, io)?;
    if has_files && !directories.is_empty() {
        io.println("")?;
    }
    while !directories.is_empty() {
        let (full_path, name) = directories.remove(0);
        if has_titles {
            io.println(&format!("{name}:"))?;
        }
        match entries(&full_path, &flags) {
            Ok(entries) => {
                if flags.contains('R') {
                    directories.splice(0..0, inner(&entries, &name));
                }
                if flags.contains(['l', 'n']) {
                    io.println(&format!("total {}", entries.iter().map(kibibytes).sum::<u64>()))?;
                }
                show(entries, &flags, io)?;
            }
            Err(reason) => {
                io.eprintln(&format!("ls: {reason}"));
                code = 1;
            }
        }
        if has_titles && !directories.is_empty() {
            io.println("")?;
        }
    }
    Ok(code)
}

/// Lists a directory, including hidden entries only with `-a` or `-A`.
fn entries(path: &str, flags: &str) -> Result<Vec<Entry>, String> {
    let is_shown = |name: &String| flags.contains(['a', 'A']) || !name.starts_with('.');
    let mut names: Vec<String> = process::list_with_tools(path)?.into_iter().filter(is_shown).collect();
    if flags.contains('a') {
        names.splice(0..0, [".".to_owned(), "..".to_owned()]);
    }
    Ok(names.iter().map(|name| Entry::new(resolve(path, name), name, flags)).collect())
}

/// Returns the path and display name of each subdirectory, for `-R`.
fn inner(entries: &[Entry], name: &str) -> Vec<(String, String)> {
    let inner = entries.iter().filter(|one| one.data.as_ref().is_some_and(Metadata::is_dir));
    let inner = inner.filter(|one| one.name != "." && one.name != "..");
    inner.map(|one| (one.path.clone(), format!("{}/{}", name.trim_end_matches('/'), one.name))).collect()
}

/// Estimates disk usage in KiB, assuming 4 KiB blocks.
fn kibibytes(entry: &Entry) -> u64 {
    entry.data.as_ref().filter(|data| data.is_file()).map_or(0, |data| data.len().div_ceil(4096) * 4)
}

fn show(mut entries: Vec<Entry>, flags: &str, io: &mut Io) -> Result<(), String> {
    if flags.contains('t') {
        entries.sort_by_key(|one| std::cmp::Reverse(one.data.as_ref().map(seconds)));
    }
    if flags.contains('S') {
        entries.sort_by_key(|one| std::cmp::Reverse(one.data.as_ref().map(Metadata::len)));
    }
    if flags.contains('r') {
        entries.reverse();
    }
    if flags.contains(['l', 'n']) {
        return entries.iter().try_for_each(|entry| io.println(&(entry.inode(flags) + &line(entry, flags)?)));
    }
    let names: Vec<String> = entries.iter().map(|entry| entry.inode(flags) + &entry.shown(flags)).collect();
    let is_terminal = matches!(io.output, Output::Standard) && std::io::stdout().is_terminal();
    if flags.contains('1') || !(is_terminal || flags.contains('C')) {
        return names.iter().try_for_each(|name| io.println(name));
    }
    let width = names.iter().map(|name| name.chars().count()).max().unwrap_or(0) + 2;
    let rows = names.len().div_ceil((TERMINAL_COLUMNS / width).max(1));
    for row in 0..rows {
        let words: Vec<&String> = names.iter().skip(row).step_by(rows).collect();
        let text: String = words.iter().map(|word| format!("{word:width$}")).collect();
        io.println(text.trim_end())?;
    }
    Ok(())
}

/// Formats an entry in the long format.
fn line(entry: &Entry, flags: &str) -> Result<String, String> {
    let Entry { path, data, .. } = entry;
    let Some(data) = data else {
        // A tool has no file.
        let tool = if process::is_tool_path(path) { TOOL_COLUMNS } else { "" };
        return Ok(format!("{tool}{}", entry.name));
    };
    let follows = flags.contains('L');
    let known = permissions::get(path, follows).unwrap_or(FilePermissions { mode: 0, user: 0, group: 0 });
    let (user, group) = match flags.contains('n') {
        true => (known.user.to_string(), known.group.to_string()),
        false => (user_name(known.user), group_name(known.group)),
    };
    let size = if flags.contains('h') { format_size(data.len()) } else { data.len().to_string() };
    let at = seconds(data);
    // Show the year instead of the time for dates more than six months away.
    let format = if now_s().abs_diff(at) > YEAR_S / 2 { "%b %e  %Y" } else { "%b %e %H:%M" };
    let link = fs::read_link(path).ok().filter(|_| data.is_symlink());
    let link = link.map(|target| format!(" -> {}", target.display())).unwrap_or_default();
    let mode = mode_text(data, known.mode);
    let time = format_time(at, 0, format)?;
    Ok(format!("{mode} {:>4} {user:<8} {group:<8} {size:>9} {time} {}{link}", 1, entry.shown(flags)))
}

/// Formats a size in human-readable units.
pub fn format_size(bytes: u64) -> String {
    let units = ["K", "M", "G", "T"];
    let mut size = bytes as f64;
    let mut unit = "";
    for next in units {
        if size < 1024.0 {
            break;
        }
        (size, unit) = (size / 1024.0, next);
    }
    if unit.is_empty() { bytes.to_string() } else { format!("{size:.1}{unit}") }
}

/// `stat [-L] [-c FORMAT] FILE…`
pub fn stat(args: &[String], io: &mut Io) -> CommandResult {
    let mut format = None;
    let mut follow = false;
    let mut paths = Vec::new();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "-c" => format = Some(args.next().ok_or("-c requires a format")?.clone()),
            "-L" => follow = true,
            option if option.starts_with('-') && option.len() > 1 => {
                return Err(format!("{option}: invalid option"));
            }
            path => paths.push(path),
        }
    }
    let format = format.unwrap_or_else(|| {
        "  File: %n\n  Size: %s\t%F\nAccess: (%04a/%A)  Uid: (%u/%U)   Gid: (%g/%G)\nModify: %y".to_owned()
    });
    for path in paths {
        let full_path = absolute(path);
        let data = if follow { fs::metadata(&full_path) } else { fs::symlink_metadata(&full_path) };
        let data = data.map_err(failed(path))?;
        let known = permissions::get(&full_path, follow).map_err(|code| describe_error(path, code))?;
        let mut text = format.replace("%04a", &format!("{:04o}", known.mode));
        let kind = match () {
            () if data.is_dir() => "directory",
            () if data.is_symlink() => "symbolic link",
            () if data.is_file() && data.len() == 0 => "regular empty file",
            () if data.is_file() => "regular file",
            () => "character special file",
        };
        let time = seconds(&data);
        for (name, value) in [
            ("%n", path.to_owned()),
            ("%s", data.len().to_string()),
            ("%F", kind.to_owned()),
            ("%a", format!("{:o}", known.mode)),
            ("%A", mode_text(&data, known.mode)),
            ("%u", known.user.to_string()),
            ("%U", user_name(known.user)),
            ("%g", known.group.to_string()),
            ("%G", group_name(known.group)),
            ("%Y", time.to_string()),
            ("%y", format_time(time, 0, "%F %T +0000")?),
        ] {
            text = text.replace(name, &value);
        }
        io.println(&text)?;
    }
    Ok(0)
}
