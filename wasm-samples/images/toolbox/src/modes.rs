//! Modes and owners of files: `chmod`, `chown`, `chgrp`, and what a umask leaves to new files. WASI knows none and
//! everything is made as with 022, so another one is applied when a file is there and still empty. Programs that are
//! not of this module do not hear of it.

use std::cell::Cell;
use std::fs::{self, File};
use std::io;

use crate::Outcome;
use crate::accounts::{group_id, user_id};
use crate::files::options;
use crate::host::permissions::{self, ErrorCode};
use crate::io::Io;
use crate::paths::{full, is_dir, list};

/// Bits that `chmod` can set: the others would change who a program runs as.
const SETTABLE: u32 = 0o1777;

/// The variable by which a shell tells the tools that it starts.
pub const UMASK: &str = "CORACLE_UMASK";
/// What the runtime makes files with.
pub const UMASK_DEFAULT: u32 = 0o022;

thread_local! {
    static OWN: Cell<u32> = Cell::new(inherited());
}

fn inherited() -> u32 {
    let text = std::env::var(UMASK).ok();
    text.and_then(|text| u32::from_str_radix(&text, 8).ok()).unwrap_or(UMASK_DEFAULT)
}

/// Bits that new files do not get.
pub fn umask() -> u32 {
    OWN.get()
}

pub fn set_umask(mask: u32) {
    OWN.set(mask);
}

/// Opens a file to write it anew.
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

/// On a volume without modes there is nothing to apply.
fn apply(path: &str, wanted: u32) {
    let _ = permissions::set_mode(path, wanted & !umask());
}

/// A mode after clauses such as `u+x,go-w` or `g=u`. Where nobody is named, `mask` keeps its bits.
pub fn changed(before: u32, clauses: &str, is_directory: bool, mask: u32) -> Result<u32, String> {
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

/// What letters stand for, in all classes.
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

/// `chmod [-Rcvf] MODE FILE…`, with a mode in octal or such as `u+x,go-w`.
pub fn chmod(args: &[String], io: &mut Io) -> Outcome {
    // A mode may begin with a dash, too.
    let is_options = |arg: &&String| {
        arg.strip_prefix('-').is_some_and(|letters| letters.chars().all(|c| "Rcvf".contains(c)))
    };
    let count = args.iter().take_while(is_options).count();
    let (letters, [mode, paths @ ..]) = (args[..count].concat(), &args[count..]) else {
        return Err("usage: chmod MODE FILE…".to_owned());
    };
    if paths.is_empty() {
        return Err("usage: chmod MODE FILE…".to_owned());
    }
    each("chmod", paths, &letters, io, &mut |path, name, io| {
        let before = permissions::get(path, true).map_err(|code| why(name, code))?.mode;
        set(path, mode)?;
        let new = permissions::get(path, true).map_err(|code| why(name, code))?.mode;
        if letters.contains('v') || letters.contains('c') && before != new {
            io.say(&format!("mode of '{name}' changed to {new:04o} ({})", letters_of(new)))?;
        }
        Ok(())
    })
}

/// `chown [-RhPf] USER[:GROUP] FILE…`. Files keep their owners here, so that all it can do is to find them right.
pub fn chown(args: &[String], io: &mut Io) -> Outcome {
    let (letters, words) = options(args, "RhPf")?;
    let [owner, ..] = words.as_slice() else { return Err("usage: chown USER[:GROUP] FILE…".to_owned()) };
    let (user, group) =
        owner.split_once([':', '.']).map_or((*owner, None), |(user, group)| (user, Some(group)));
    let user = if user.is_empty() { None } else { Some(user_id(user)?) };
    let group = group.filter(|group| !group.is_empty()).map(group_id).transpose()?;
    check_owners("chown", &words[1..], &letters, (user, group), io)
}

/// `chgrp [-RhPf] GROUP FILE…`
pub fn chgrp(args: &[String], io: &mut Io) -> Outcome {
    let (letters, words) = options(args, "RhPf")?;
    let [group, ..] = words.as_slice() else { return Err("usage: chgrp GROUP FILE…".to_owned()) };
    check_owners("chgrp", &words[1..], &letters, (None, Some(group_id(group)?)), io)
}

/// A user and a group, where they matter.
pub type Owner = (Option<u32>, Option<u32>);

fn check_owners(tool: &str, paths: &[&str], letters: &str, owner: Owner, io: &mut Io) -> Outcome {
    let paths: Vec<String> = paths.iter().map(|path| (*path).to_owned()).collect();
    each(tool, &paths, letters, io, &mut |path, name, _| check_owner(path, name, owner))
}

/// Owners cannot be changed here; one that is right needs not to be.
pub fn check_owner(path: &str, name: &str, (user, group): Owner) -> Result<(), String> {
    let known = permissions::get(path, false).map_err(|code| why(name, code))?;
    match user.is_none_or(|user| user == known.user) && group.is_none_or(|group| group == known.group) {
        true => Ok(()),
        false => Err(format!("{name}: Operation not permitted: files keep their owner here")),
    }
}

/// Sets a mode as it is written.
pub fn set(path: &str, mode: &str) -> Result<(), String> {
    let before = permissions::get(path, true).map_err(|code| why(path, code))?.mode;
    let new = match u32::from_str_radix(mode, 8) {
        Ok(new) => new,
        Err(_) => changed(before, mode, is_dir(path), umask())?,
    };
    if new & !SETTABLE & !before != 0 {
        return Err(format!("{mode}: set-user-ID and set-group-ID are not available"));
    }
    permissions::set_mode(path, new & SETTABLE).map_err(|code| why(path, code))
}

type Change<'a> = &'a mut dyn FnMut(&str, &str, &mut Io) -> Result<(), String>;

/// Changes files, with `-R` what is in them too; goes on after errors, which `-f` hides.
fn each(tool: &str, names: &[String], letters: &str, io: &mut Io, change: Change<'_>) -> Outcome {
    let mut code = 0;
    for name in names {
        let path = full(name);
        if let Err(why) = change(&path, name, io) {
            code = 1;
            if !letters.contains('f') {
                io.complain(&format!("{tool}: {why}"));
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

/// `rwxr-xr-x`
pub fn letters_of(mode: u32) -> String {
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

pub fn why(path: &str, code: ErrorCode) -> String {
    let why = match code {
        ErrorCode::NoEntry => "No such file or directory",
        ErrorCode::Access => "Permission denied",
        ErrorCode::NotPermitted => "Operation not permitted",
        ErrorCode::ReadOnly => "Read-only file system",
        ErrorCode::Invalid => "Invalid argument",
        ErrorCode::Other => "Input/output error",
    };
    format!("{path}: {why}")
}
