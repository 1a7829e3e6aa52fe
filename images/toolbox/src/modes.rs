//! File modes and ownership: `chmod`, `chown`, `chgrp` and the umask.
//!
//! WASI has no umask, and the runtime creates files as if it were 022. Other values are applied right after a
//! file is created, and only by tools in this module.

use std::cell::Cell;
use std::fs::{self, File};
use std::io;

use crate::CommandResult;
use crate::accounts::{group_id, user_id};
use crate::files::options;
use crate::host::permissions::{self, ErrorCode};
use crate::io::Io;
use crate::paths::{absolute, is_dir, list};

/// The bits that `chmod` can set. Setuid and setgid are not supported.
const SETTABLE: u32 = 0o1777;

/// The environment variable that passes the umask to child processes.
pub const UMASK: &str = "CORACLE_UMASK";
/// The umask that the runtime applies.
pub const UMASK_DEFAULT: u32 = 0o022;

thread_local! {
    static CURRENT_UMASK: Cell<u32> = Cell::new(inherited());
}

fn inherited() -> u32 {
    let text = std::env::var(UMASK).ok();
    text.and_then(|text| u32::from_str_radix(&text, 8).ok()).unwrap_or(UMASK_DEFAULT)
}

/// Returns the current umask.
pub fn umask() -> u32 {
    CURRENT_UMASK.get()
}

pub fn set_umask(mask: u32) {
    CURRENT_UMASK.set(mask);
}

/// Creates or truncates a file, applying the umask if it is new.
pub fn create(path: &str) -> io::Result<File> {
    let is_new = umask() != UMASK_DEFAULT && fs::symlink_metadata(path).is_err();
    let file = File::create(path)?;
    if is_new {
        apply(path, 0o666);
    }
    Ok(file)
}

pub fn create_dir(path: &str) -> io::Result<()> {
    fs::create_dir(path)?;
    if umask() != UMASK_DEFAULT {
        apply(path, 0o777);
    }
    Ok(())
}

/// Applies the umask. Errors are ignored because some volumes do not support modes.
fn apply(path: &str, wanted: u32) {
    let _ = permissions::set_mode(path, wanted & !umask());
}

/// Applies symbolic mode clauses such as `u+x,go-w` or `g=u`. A clause without a class leaves the bits in
/// `mask` unchanged.
pub fn apply_symbolic_mode(before: u32, clauses: &str, is_directory: bool, mask: u32) -> Result<u32, String> {
    let invalid = || format!("invalid mode '{clauses}'");
    let mut mode = before;
    for clause in clauses.split(',') {
        let at = clause.find(['+', '-', '=']).ok_or_else(invalid)?;
        let (who, mut rest) = clause.split_at(at);
        let mut classes = 0;
        for letter in who.chars() {
            classes |= match letter {
                'u' => 0o4700,
                'g' => 0o2070,
                'o' => 0o1007,
                'a' => 0o7777,
                _ => return Err(invalid()),
            };
        }
        let classes = if who.is_empty() { 0o7777 & !mask } else { classes };
        while let Some(operator) = rest.chars().next() {
            let end = rest[1..].find(['+', '-', '=']).map_or(rest.len(), |end| end + 1);
            let bits = bits(&rest[1..end], mode, is_directory).ok_or_else(invalid)? & classes;
            mode = match operator {
                '+' => mode | bits,
                '-' => mode & !bits,
                _ => mode & !(classes & 0o777) | bits,
            };
            rest = &rest[end..];
        }
    }
    Ok(mode)
}

/// Converts permission letters to mode bits for all classes.
fn bits(letters: &str, mode: u32, is_directory: bool) -> Option<u32> {
    let copied = |shift: u32| (mode >> shift & 7) * 0o111;
    letters.chars().try_fold(0, |bits, letter| {
        Some(
            bits | match letter {
                'r' => 0o444,
                'w' => 0o222,
                'x' => 0o111,
                'X' if is_directory || mode & 0o111 != 0 => 0o111,
                'X' => 0,
                's' => 0o6000,
                't' => 0o1000,
                'u' => copied(6),
                'g' => copied(3),
                'o' => copied(0),
                _ => return None,
            },
        )
    })
}

/// `chmod [-Rcvf] MODE FILE…`. The mode is octal or symbolic, such as `u+x,go-w`.
pub fn chmod(args: &[String], io: &mut Io) -> CommandResult {
    // A symbolic mode such as `-w` also starts with a dash.
    let is_options = |arg: &&String| {
        arg.strip_prefix('-').is_some_and(|letters| letters.chars().all(|c| "Rcvf".contains(c)))
    };
    let count = args.iter().take_while(is_options).count();
    let letters = args[..count].concat();
    let [mode, paths @ ..] = &args[count..] else {
        return Err("usage: chmod MODE FILE…".to_owned());
    };
    if paths.is_empty() {
        return Err("usage: chmod MODE FILE…".to_owned());
    }
    each("chmod", paths, &letters, io, &mut |path, name, io| {
        let before = permissions::get(path, true).map_err(|code| describe_error(name, code))?.mode;
        set(path, mode)?;
        let new = permissions::get(path, true).map_err(|code| describe_error(name, code))?.mode;
        if letters.contains('v') || letters.contains('c') && before != new {
            io.println(&format!("mode of '{name}' changed to {new:04o} ({})", format_permissions(new)))?;
        }
        Ok(())
    })
}

/// `chown [-RhPf] USER[:GROUP] FILE…`. Ownership cannot be changed, so this succeeds only if it already
/// matches.
pub fn chown(args: &[String], io: &mut Io) -> CommandResult {
    let (letters, words) = options(args, "RhPf")?;
    let [owner, ..] = words.as_slice() else { return Err("usage: chown USER[:GROUP] FILE…".to_owned()) };
    let (user, group) =
        owner.split_once([':', '.']).map_or((*owner, None), |(user, group)| (user, Some(group)));
    let user = if user.is_empty() { None } else { Some(user_id(user)?) };
    let group = group.filter(|group| !group.is_empty()).map(group_id).transpose()?;
    check_owners("chown", &words[1..], &letters, (user, group), io)
}

/// `chgrp [-RhPf] GROUP FILE…`
pub fn chgrp(args: &[String], io: &mut Io) -> CommandResult {
    let (letters, words) = options(args, "RhPf")?;
    let [group, ..] = words.as_slice() else { return Err("usage: chgrp GROUP FILE…".to_owned()) };
    check_owners("chgrp", &words[1..], &letters, (None, Some(group_id(group)?)), io)
}

/// An optional user ID and an optional group ID.
pub type Owner = (Option<u32>, Option<u32>);

fn check_owners(tool: &str, paths: &[&str], letters: &str, owner: Owner, io: &mut Io) -> CommandResult {
    let paths: Vec<String> = paths.iter().map(|path| (*path).to_owned()).collect();
    each(tool, &paths, letters, io, &mut |path, name, _| check_owner(path, name, owner))
}

/// Succeeds if the file already has the requested owner, since ownership cannot be changed.
pub fn check_owner(path: &str, name: &str, (user, group): Owner) -> Result<(), String> {
    let known = permissions::get(path, false).map_err(|code| describe_error(name, code))?;
    match user.is_none_or(|user| user == known.user) && group.is_none_or(|group| group == known.group) {
        true => Ok(()),
        false => Err(format!("{name}: Operation not permitted: file ownership cannot be changed")),
    }
}

/// Sets an octal or symbolic mode.
pub fn set(path: &str, mode: &str) -> Result<(), String> {
    let before = permissions::get(path, true).map_err(|code| describe_error(path, code))?.mode;
    let new = match u32::from_str_radix(mode, 8) {
        Ok(new) => new,
        Err(_) => apply_symbolic_mode(before, mode, is_dir(path), umask())?,
    };
    if new & !SETTABLE & !before != 0 {
        return Err(format!("{mode}: set-user-ID and set-group-ID are not available"));
    }
    permissions::set_mode(path, new & SETTABLE).map_err(|code| describe_error(path, code))
}

type Change<'a> = &'a mut dyn FnMut(&str, &str, &mut Io) -> Result<(), String>;

/// Applies `change` to each file, recursively with `-R`. Continues after errors, which `-f` silences.
fn each(tool: &str, names: &[String], letters: &str, io: &mut Io, change: Change<'_>) -> CommandResult {
    let mut code = 0;
    for name in names {
        let path = absolute(name);
        if let Err(reason) = change(&path, name, io) {
            code = 1;
            if !letters.contains('f') {
                io.eprintln(&format!("{tool}: {reason}"));
            }
        }
        let is_link = fs::symlink_metadata(&path).is_ok_and(|data| data.is_symlink());
        if letters.contains('R') && is_dir(&path) && !is_link {
            let inner: Vec<String> =
                list(&path)?.iter().map(|inner| format!("{}/{inner}", name.trim_end_matches('/'))).collect();
            code |= each(tool, &inner, letters, io, change)?;
        }
    }
    Ok(code)
}

/// Formats permission bits, for example `rwxr-xr-x`.
pub fn format_permissions(mode: u32) -> String {
    let bits = (0..9).rev().zip("rwxrwxrwx".chars());
    let mut letters: Vec<char> =
        bits.map(|(bit, letter)| if mode >> bit & 1 == 1 { letter } else { '-' }).collect();
    for (bit, at, letter) in [(0o4000, 2, 's'), (0o2000, 5, 's'), (0o1000, 8, 't')] {
        if mode & bit != 0 {
            letters[at] = if letters[at] == 'x' { letter } else { letter.to_ascii_uppercase() };
        }
    }
    letters.into_iter().collect()
}

pub fn describe_error(path: &str, code: ErrorCode) -> String {
    let reason = match code {
        ErrorCode::NoEntry => "No such file or directory",
        ErrorCode::Access => "Permission denied",
        ErrorCode::NotPermitted => "Operation not permitted",
        ErrorCode::ReadOnly => "Read-only file system",
        ErrorCode::Invalid => "Invalid argument",
        ErrorCode::Other => "Input/output error",
    };
    format!("{path}: {reason}")
}
