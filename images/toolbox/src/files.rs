//! File management tools, and shared helpers for parsing short options.

use std::fs::{self, File, FileTimes, OpenOptions};
use std::io::{Read, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::accounts::{group_id, user_id};
use crate::host::permissions;
use crate::io::{Input, Io};
use crate::paths::{absolute, describe_error, error_message, is_dir, list, resolve};
use crate::{CommandResult, modes};

/// Copy buffer size.
const CHUNK_BYTES: usize = 32 << 10;

/// Splits arguments into option letters and operands. Rejects letters that are not in `known`.
pub fn options<'a>(args: &'a [String], known: &str) -> Result<(String, Vec<&'a str>), String> {
    let mut flags = String::new();
    let mut rest = Vec::new();
    let mut over = false;
    for arg in args {
        match arg.strip_prefix('-').filter(|flags| !over && !flags.is_empty()) {
            Some("-") => over = true,
            Some(more) => match more.chars().find(|letter| !known.contains(*letter)) {
                Some(letter) => return Err(format!("invalid option -- '{letter}'")),
                None => flags.push_str(more),
            },
            None => rest.push(arg.as_str()),
        }
    }
    Ok((flags, rest))
}

pub fn failed(path: &str) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{path}: {}", describe_error(&error))
}

/// Opens each file, or stdin if `paths` is empty.
pub fn inputs(paths: &[&str], io: &Io) -> Result<Vec<(String, Input)>, String> {
    let open = |path: &&str| match *path {
        "-" => Ok((String::new(), io.input.clone())),
        path => {
            let full_path = absolute(path);
            if is_dir(&full_path) {
                return Err(format!("{path}: Is a directory"));
            }
            let file = File::open(&full_path).map_err(failed(path))?;
            Ok((path.to_owned(), Input::File { file: file.into(), path: full_path.into() }))
        }
    };
    if paths.is_empty() { Ok(vec![open(&"-")?]) } else { paths.iter().map(open).collect() }
}

/// Copies until EOF and returns the number of bytes copied.
pub fn copy(from: &mut impl Read, to: &mut impl Write) -> Result<u64, String> {
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut total = 0;
    loop {
        let count = from.read(&mut chunk).map_err(error_message)?;
        if count == 0 {
            return to.flush().map(|()| total).map_err(error_message);
        }
        to.write_all(&chunk[..count]).map_err(error_message)?;
        total += count as u64;
    }
}

pub fn read_all(mut input: Input) -> Result<Vec<u8>, String> {
    let mut all = Vec::new();
    input.read_to_end(&mut all).map_err(error_message)?;
    Ok(all)
}

/// Extracts options that take a value (`-m 755` or `-m755`). Returns them and the remaining arguments.
pub fn values(args: &[String], flags: &str) -> Result<(Vec<(char, String)>, Vec<String>), String> {
    let mut found = Vec::new();
    let mut rest = Vec::new();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        if arg == "--" {
            rest.push(arg.clone());
            rest.extend(args.by_ref().cloned());
        }
        let options = arg.strip_prefix('-').filter(|options| !options.starts_with('-')).unwrap_or_default();
        match options.char_indices().find(|(_, letter)| flags.contains(*letter)) {
            Some((at, letter)) => {
                if at > 0 {
                    rest.push(format!("-{}", &options[..at]));
                }
                let value = match &options[at + 1..] {
                    "" => args.next().ok_or(format!("option requires an argument -- '{letter}'"))?,
                    joined => joined,
                };
                found.push((letter, value.to_owned()));
            }
            None if arg == "--" => {}
            None => rest.push(arg.clone()),
        }
    }
    Ok((found, rest))
}

/// A source path and its destination.
struct Pair {
    /// The source as given on the command line.
    name: String,
    source: String,
    target: String,
}

/// Resolves `SOURCE… TARGET` operands into source and destination pairs.
fn targets(paths: &[&str]) -> Result<Vec<Pair>, String> {
    let [sources @ .., target] = paths else { return Err("missing file operand".to_owned()) };
    let full_path = absolute(target);
    let into = is_dir(&full_path);
    if sources.is_empty() {
        return Err("missing file operand".to_owned());
    }
    if sources.len() > 1 && !into || target.ends_with('/') && !into && !is_dir(&absolute(sources[0])) {
        return Err(format!("{target}: Not a directory"));
    }
    let pair = |name: &&str| {
        let source = absolute(name);
        let last = source.rsplit('/').next().unwrap_or_default();
        let target = if into { resolve(&full_path, last) } else { full_path.clone() };
        Pair { name: (*name).to_owned(), source, target }
    };
    Ok(sources.iter().map(pair).collect())
}

/// Options for [`copy_tree`].
#[derive(Clone, Copy)]
struct CopyOptions {
    recursive: bool,
    /// Copy symlinks instead of following them.
    preserve_links: bool,
    /// Preserve modification times and modes.
    preserve_metadata: bool,
}

/// `cp [-aRrpdPLfnuv] SOURCE… TARGET`
pub fn cp(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, paths) = options(args, "aRrpdPLfnuv")?;
    let recursive = flags.contains(['r', 'R', 'a']);
    let how = CopyOptions {
        recursive,
        preserve_links: (recursive || flags.contains(['d', 'P'])) && !flags.contains('L'),
        preserve_metadata: flags.contains(['a', 'p']),
    };
    each("cp", targets(&paths)?, &flags, io, |source, target| copy_tree(source, target, how))
}

/// Runs `act` on each pair, continuing after errors.
fn each(
    tool: &str,
    pairs: Vec<Pair>,
    flags: &str,
    io: &mut Io,
    act: impl Fn(&str, &str) -> Result<(), String>,
) -> CommandResult {
    let modified = |path: &str| fs::metadata(path).and_then(|data| data.modified()).ok();
    let mut code = 0;
    for Pair { name, source, target } in pairs {
        let is_present = fs::symlink_metadata(&target).is_ok();
        if is_present
            && (flags.contains('n') || flags.contains('u') && modified(&target) >= modified(&source))
        {
            continue;
        }
        match act(&source, &target) {
            Ok(()) if flags.contains('v') => io.println(&format!("'{source}' -> '{target}'"))?,
            Ok(()) => {}
            Err(reason) => {
                io.eprintln(&format!("{tool}: {}", reason.replace(&source, &name)));
                code = 1;
            }
        }
    }
    Ok(code)
}

fn copy_tree(source: &str, target: &str, how: CopyOptions) -> Result<(), String> {
    let data = if how.preserve_links { fs::symlink_metadata(source) } else { fs::metadata(source) };
    let data = data.map_err(failed(source))?;
    if data.is_symlink() {
        let link = fs::read_link(source).map_err(failed(source))?;
        let _ = fs::remove_file(target);
        return create_symlink(&link.to_string_lossy(), target);
    }
    if data.is_dir() {
        if !how.recursive {
            return Err(format!("omitting directory '{source}'"));
        }
        if target.starts_with(&format!("{source}/")) {
            return Err(format!("cannot copy '{source}' into itself"));
        }
        if !is_dir(target) {
            modes::create_dir(target).map_err(failed(target))?;
        }
        let inner = |name: &String| copy_tree(&resolve(source, name), &resolve(target, name), how);
        list(source)?.iter().try_for_each(inner)?;
    } else {
        if source == target {
            return Err(format!("'{source}' and '{target}' are the same file"));
        }
        let is_new = fs::metadata(target).is_err();
        let mut from = File::open(source).map_err(failed(source))?;
        let mut to = File::create(target).map_err(failed(target))?;
        copy(&mut from, &mut to)?;
        if is_new && let Ok(known) = permissions::get(source, true) {
            let _ = permissions::set_mode(target, known.mode & 0o777 & !modes::umask());
        }
    }
    if how.preserve_metadata {
        // Preserving metadata is best effort.
        if let Ok(known) = permissions::get(source, true) {
            let _ = permissions::set_mode(target, known.mode & 0o1777);
        }
        if let Ok(time) = data.modified() {
            let _ = set_time(target, time);
        }
    }
    Ok(())
}

/// Sets a file's access and modification times.
pub fn set_time(path: &str, time: SystemTime) -> std::io::Result<()> {
    let file = if is_dir(path) { File::open(path) } else { OpenOptions::new().append(true).open(path) };
    file?.set_times(FileTimes::new().set_accessed(time).set_modified(time))
}

/// `mv [-fnv] SOURCE… TARGET`
pub fn mv(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, paths) = options(args, "fnv")?;
    each("mv", targets(&paths)?, &flags, io, |source, target| {
        fs::symlink_metadata(source).map_err(failed(source))?;
        if fs::rename(source, target).is_ok() {
            return Ok(());
        }
        // Renaming fails across volumes, so copy and delete.
        copy_tree(
            source,
            target,
            CopyOptions { recursive: true, preserve_links: true, preserve_metadata: true },
        )?;
        remove(source, true)
    })
}

/// `rm [-rRf] PATH…`
pub fn rm(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, paths) = options(args, "rRf")?;
    if paths.is_empty() && !flags.contains('f') {
        return Err("missing file operand".to_owned());
    }
    let mut code = 0;
    for path in paths {
        let full_path = absolute(path);
        if flags.contains('f') && fs::symlink_metadata(&full_path).is_err() {
            continue;
        }
        if let Err(reason) = remove(&full_path, flags.contains(['r', 'R'])) {
            io.eprintln(&format!("rm: {}", reason.replace(&full_path, path)));
            code = 1;
        }
    }
    Ok(code)
}

fn remove(path: &str, recursive: bool) -> Result<(), String> {
    let data = fs::symlink_metadata(path).map_err(failed(path))?;
    if !data.is_dir() {
        return fs::remove_file(path).map_err(failed(path));
    }
    if !recursive {
        return Err(format!("{path}: Is a directory"));
    }
    list(path)?.iter().try_for_each(|name| remove(&resolve(path, name), true))?;
    fs::remove_dir(path).map_err(failed(path))
}

/// `mkdir [-p] [-m MODE] PATH…`
pub fn mkdir(args: &[String], _: &mut Io) -> CommandResult {
    let (given, rest) = values(args, "m")?;
    let (flags, paths) = options(&rest, "p")?;
    if paths.is_empty() {
        return Err("usage: mkdir [-p] [-m MODE] PATH…".to_owned());
    }
    for path in paths {
        let full_path = absolute(path);
        let is_new = !is_dir(&full_path);
        match flags.contains('p') {
            true => create_dirs(&full_path)?,
            false => modes::create_dir(&full_path).map_err(failed(path))?,
        }
        if let Some((_, mode)) = given.last().filter(|_| is_new) {
            modes::set(&full_path, mode)?;
        }
    }
    Ok(0)
}

/// Creates a directory and any missing parents.
pub fn create_dirs(path: &str) -> Result<(), String> {
    if path == "/" || is_dir(path) {
        return Ok(());
    }
    create_dirs(&resolve(path, ".."))?;
    modes::create_dir(path).map_err(failed(path))
}

/// `touch [-c] [-d TIME | -t TIME | -r FILE] FILE…`
pub fn touch(args: &[String], _: &mut Io) -> CommandResult {
    let (given, rest) = values(args, "dtr")?;
    let (flags, paths) = options(&rest, "cam")?;
    if flags.contains(['a', 'm']) && !(flags.contains('a') && flags.contains('m')) {
        return Err("setting only one of -a and -m is not supported".to_owned());
    }
    if paths.is_empty() {
        return Err("usage: touch [-c] [-d TIME | -t TIME | -r FILE] FILE…".to_owned());
    }
    let time = match given.last() {
        Some(('r', file)) => {
            fs::metadata(absolute(file)).and_then(|data| data.modified()).map_err(failed(file))?
        }
        Some((_, text)) => UNIX_EPOCH + Duration::from_secs(crate::time::parse_time(text)?),
        None => SystemTime::now(),
    };
    for path in paths {
        let full_path = absolute(path);
        if fs::metadata(&full_path).is_err() {
            if flags.contains('c') {
                continue;
            }
            modes::create(&full_path).map_err(failed(path))?;
        }
        set_time(&full_path, time).map_err(failed(path))?;
    }
    Ok(0)
}

/// `rmdir [-p] PATH…`
pub fn rmdir(args: &[String], _: &mut Io) -> CommandResult {
    let (flags, paths) = options(args, "p")?;
    for path in paths {
        fs::remove_dir(absolute(path)).map_err(failed(path))?;
        let mut rest = path.trim_end_matches('/');
        while flags.contains('p')
            && let Some((above, _)) = rest.rsplit_once('/').filter(|(above, _)| !above.is_empty())
        {
            fs::remove_dir(absolute(above)).map_err(failed(above))?;
            rest = above;
        }
    }
    Ok(0)
}

/// `ln [-sfnv] TARGET… NAME`
pub fn ln(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, paths) = options(args, "sfnv")?;
    let (targets, name) = match paths.as_slice() {
        [target] => (vec![*target], "."),
        [targets @ .., name] => (targets.to_vec(), *name),
        [] => return Err("usage: ln [-s] TARGET NAME".to_owned()),
    };
    for target in targets {
        let mut place = absolute(name);
        let is_link = fs::symlink_metadata(&place).is_ok_and(|data| data.is_symlink());
        if is_dir(&place) && !(is_link && flags.contains('n')) {
            place = resolve(&place, target.trim_end_matches('/').rsplit('/').next().unwrap_or(target));
        }
        if flags.contains('f') {
            let _ = fs::remove_file(&place);
        }
        match flags.contains('s') {
            true => create_symlink(target, &place)?,
            false => fs::hard_link(absolute(target), &place).map_err(failed(name))?,
        }
        if flags.contains('v') {
            io.println(&format!("'{place}' -> '{target}'"))?;
        }
    }
    Ok(0)
}

pub fn create_symlink(target: &str, path: &str) -> Result<(), String> {
    #[expect(deprecated, reason = "the replacement is unstable on WASI")]
    fs::soft_link(target, path).map_err(failed(path))
}

/// `install [-cdDpv] [-m MODE] [-o USER] [-g GROUP] [-t DIRECTORY] SOURCE… TARGET`
pub fn install(args: &[String], io: &mut Io) -> CommandResult {
    let (given, rest) = values(args, "mogt")?;
    let (flags, paths) = options(&rest, "cdDpv")?;
    let value = |letter: char| given.iter().rfind(|(one, _)| *one == letter).map(|(_, value)| value.as_str());
    let mode = value('m').unwrap_or("755");
    let mut installed = Vec::new();
    if flags.contains('d') {
        for path in paths {
            create_dirs(&absolute(path))?;
            installed.push(absolute(path));
        }
    } else {
        let mut paths = paths;
        if let Some(directory) = value('t') {
            paths.push(directory);
        }
        if let Some(target) = paths.last().filter(|_| flags.contains('D')) {
            let parent =
                if value('t').is_some() { absolute(target) } else { resolve(&absolute(target), "..") };
            create_dirs(&parent)?;
        }
        let how =
            CopyOptions { recursive: false, preserve_links: false, preserve_metadata: flags.contains('p') };
        for Pair { source, target, .. } in targets(&paths)? {
            // Unlink first so that processes using the old file are unaffected.
            let _ = fs::remove_file(&target);
            copy_tree(&source, &target, how)?;
            installed.push(target);
        }
    }
    let owner = (value('o').map(user_id).transpose()?, value('g').map(group_id).transpose()?);
    for path in installed {
        modes::set(&path, mode)?;
        modes::check_owner(&path, &path, owner)?;
        if flags.contains('v') {
            io.println(&format!("'{path}'"))?;
        }
    }
    Ok(0)
}
