//! `tar`, which `kubectl cp` also requires. Archives are streamed, with compression handled by a `gzip` child
//! process. Ownership is recorded but cannot be restored.

mod header;

use std::fs::{self, File};
use std::io::{Read, Seek as _, SeekFrom, Write};
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use header::{BLOCK, Entry, GZIP, Kind, padding};

use crate::files::{copy, create_dirs, create_symlink, failed, set_time};
use crate::host::{Pipe, Process, permissions};
use crate::io::{Input, Io, Output};
use crate::paths::{absolute, error_message, list, resolve};
use crate::shell::Pattern;
use crate::{CommandResult, modes, process};

/// Parsed `tar` options.
#[derive(Default)]
struct Options {
    /// `c`, `x` or `t`.
    mode: Option<char>,
    /// The remaining option letters.
    flags: String,
    archive: String,
    dir: String,
    /// Operands, each paired with its `-C` directory.
    paths: Vec<(String, String)>,
    excluded: Vec<Pattern>,
    stripped: usize,
    /// Restore modes without applying the umask.
    preserve_modes: bool,
}

/// `tar -c|-x|-t [-vzmokhO] [-f FILE] [-C DIR] [--exclude PATTERN] [--strip-components N] [PATH…]`
pub fn main(args: &[String], io: &mut Io) -> CommandResult {
    let request = Options::new(args)?;
    match request.mode {
        Some('c') => request.create(io),
        Some(mode) => request.read(mode == 'x', io),
        None => Err("one of -c, -x or -t is required".to_owned()),
    }
}

impl Options {
    fn new(args: &[String]) -> Result<Self, String> {
        let mut request = Self {
            archive: "-".to_owned(),
            dir: absolute("."),
            preserve_modes: permissions::own_identity().user == 0,
            ..Self::default()
        };
        let mut args = args.iter();
        let mut is_first = true;
        while let Some(arg) = args.next() {
            // The first argument may omit the leading dash.
            let is_first = std::mem::take(&mut is_first);
            if let Some(long) = arg.strip_prefix("--") {
                let (name, joined) =
                    long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
                let value = match (name, joined) {
                    ("exclude" | "strip-components", None) => {
                        args.next().ok_or(format!("--{name} requires a value"))?
                    }
                    (_, joined) => joined.unwrap_or_default(),
                };
                request.long(name, value)?;
                continue;
            }
            let flags = match arg.strip_prefix('-') {
                Some("") | None if !is_first => {
                    request.paths.push((request.dir.clone(), arg.clone()));
                    continue;
                }
                flags => flags.unwrap_or(arg),
            };
            for (at, letter) in flags.char_indices() {
                let mut value = || match &flags[at + 1..] {
                    // The value is attached in `tar -xfNAME`, but separate in `tar xfC NAME DIR`.
                    joined if !joined.is_empty() && arg.starts_with('-') => Ok(joined.to_owned()),
                    _ => args.next().cloned().ok_or(format!("-{letter} requires a value")),
                };
                match letter {
                    'c' | 'x' | 't' => request.mode = Some(letter),
                    'f' => request.archive = value()?,
                    'C' => request.dir = resolve(&request.dir, &value()?),
                    'p' => request.preserve_modes = true,
                    'v' | 'z' | 'm' | 'o' | 'k' | 'h' | 'O' => request.flags.push(letter),
                    'j' | 'J' => return Err("only gzip compression is supported".to_owned()),
                    other => return Err(format!("invalid option -- '{other}'")),
                }
                if matches!(letter, 'f' | 'C') && arg.starts_with('-') {
                    break;
                }
            }
        }
        Ok(request)
    }

    fn long(&mut self, name: &str, value: &str) -> Result<(), String> {
        match name {
            "exclude" => {
                let mut pattern = Pattern::default();
                pattern.push(value, false);
                self.excluded.push(pattern);
            }
            "strip-components" => {
                self.stripped = value.parse().map_err(|_| format!("--{name}: invalid number '{value}'"))?;
            }
            "no-same-permissions" => self.preserve_modes = false,
            "gzip" => self.flags.push('z'),
            // These match the default behavior.
            "no-same-owner" | "numeric-owner" | "overwrite" => {}
            other => return Err(format!("--{other}: invalid option")),
        }
        Ok(())
    }

    fn has(&self, letter: char) -> bool {
        self.flags.contains(letter)
    }

    fn is_excluded(&self, name: &str) -> bool {
        let last = name.trim_end_matches('/').rsplit('/').next().unwrap_or(name);
        self.excluded
            .iter()
            .any(|pattern| pattern.matches(name.trim_end_matches('/')) || pattern.matches(last))
    }

    fn create(&self, io: &mut Io) -> CommandResult {
        if self.paths.is_empty() {
            return Err("refusing to create an empty archive".to_owned());
        }
        let path = absolute(&self.archive);
        let mut out = match self.archive.as_str() {
            "-" => io.output.clone(),
            name => {
                let file = modes::create(&path).map_err(failed(name))?;
                Output::File { file: file.into(), path: path.as_str().into() }
            }
        };
        let mut gzip = None;
        if self.has('z') {
            let pipe = Rc::new(Pipe::new());
            let child_io = Io { input: Input::Pipe(Rc::clone(&pipe)), output: out, ..io.clone() };
            gzip = Some(start_gzip(&["-c"], &child_io)?);
            out = Output::Stream(Rc::new(pipe.writer()));
        }
        // Print verbose output to stderr if the archive goes to stdout.
        let mut names = if self.archive == "-" { io.errors.clone() } else { io.output.clone() };
        let mut code = 0;
        for (dir, path) in &self.paths {
            let name = path.trim_start_matches('/');
            let name = if name.is_empty() { "." } else { name };
            if let Err(reason) = self.pack(&resolve(dir, path), name, &mut out, &mut names) {
                io.eprintln(&format!("tar: {reason}"));
                code = 1;
            }
        }
        out.write_all(&[0; 2 * BLOCK]).and_then(|()| out.flush()).map_err(failed(&self.archive))?;
        drop(out);
        Ok(gzip.as_ref().map_or(0, process::wait).max(code))
    }

    fn pack(&self, path: &str, name: &str, out: &mut Output, names: &mut Output) -> Result<(), String> {
        if self.is_excluded(name) {
            return Ok(());
        }
        let data = if self.has('h') || path == "/" { fs::metadata(path) } else { fs::symlink_metadata(path) };
        let data = data.map_err(failed(path))?;
        let is_link = data.is_symlink();
        let known = permissions::get(path, !is_link);
        let mode = known.as_ref().map_or(if data.is_dir() { 0o755 } else { 0o644 }, |known| known.mode);
        let (user, group) = known.map_or((0, 0), |known| (known.user, known.group));
        let modified = data.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let mut entry = Entry {
            name: name.to_owned(),
            kind: if data.is_file() { Kind::File } else { Kind::Other },
            target: String::new(),
            mode,
            user,
            group,
            size: 0,
            modified_s: modified.map_or(0, |since| since.as_secs()),
        };
        if self.has('v') {
            writeln!(names, "{name}").map_err(error_message)?;
        }
        if data.is_dir() {
            (entry.kind, entry.name) = (Kind::Directory, format!("{}/", name.trim_end_matches('/')));
            entry.write(out)?;
            let prefix = name.trim_end_matches('/');
            let inner =
                |child: &String| self.pack(&resolve(path, child), &format!("{prefix}/{child}"), out, names);
            return list(path)?.iter().try_for_each(inner);
        }
        if is_link {
            let target = fs::read_link(path).map_err(failed(path))?;
            (entry.kind, entry.target) = (Kind::Symlink, target.to_string_lossy().into_owned());
            return entry.write(out);
        }
        let mut file = File::open(path).map_err(failed(path))?;
        entry.size = data.len();
        entry.write(out)?;
        // Write exactly the size in the header, even if the file changes while it is read.
        let written = copy(&mut (&mut file).take(entry.size), out)?;
        let missing = entry.size - written + padding(entry.size);
        copy(&mut std::io::repeat(0).take(missing), out).map(drop)
    }

    fn read(&self, extracts: bool, io: &mut Io) -> CommandResult {
        let path = absolute(&self.archive);
        let mut input = io.input.clone();
        let mut is_compressed = self.has('z');
        if self.archive != "-" {
            let mut file = File::open(&path).map_err(failed(&self.archive))?;
            let mut begin = [0; 2];
            is_compressed |= file.read_exact(&mut begin).is_ok() && begin == GZIP;
            file.seek(SeekFrom::Start(0)).map_err(failed(&self.archive))?;
            input = Input::File { file: file.into(), path: path.into() };
        }
        let mut gzip = None;
        if is_compressed {
            let pipe = Rc::new(Pipe::new());
            let child_io = Io { input, output: Output::Pipe(Rc::clone(&pipe)), ..io.clone() };
            gzip = Some(start_gzip(&["-dc"], &child_io)?);
            input = Input::Stream(Rc::new(pipe.reader()));
        }
        let code = self.entries(&mut input, extracts, io)?;
        Ok(gzip.as_ref().map_or(0, process::wait).max(code))
    }

    fn entries(&self, input: &mut Input, extracts: bool, io: &mut Io) -> CommandResult {
        let mut code = 0;
        let mut directories = Vec::new();
        while let Some(entry) = Entry::read(input)? {
            let mut content = input.take(entry.size);
            let inside = resolve("/", &entry.name);
            let matches = |(_, path): &(String, String)| {
                let path = resolve("/", path);
                inside == path || inside.starts_with(&format!("{path}/"))
            };
            let is_selected =
                (self.paths.is_empty() || self.paths.iter().any(matches)) && !self.is_excluded(&entry.name);
            // Resolving against `/` above prevents `..` from escaping the destination.
            let parts: Vec<&str> = inside.split('/').skip(1 + self.stripped).collect();
            if is_selected && (self.has('v') || !extracts) {
                let mut names = if self.has('O') { io.errors.clone() } else { io.output.clone() };
                writeln!(names, "{}", if extracts { entry.name.clone() } else { self.listed(&entry)? })
                    .map_err(error_message)?;
            }
            if extracts && is_selected && self.has('O') {
                copy(&mut content, &mut io.output)?;
            } else if extracts && is_selected && !parts.is_empty() {
                let path = resolve(&self.dir, &parts.join("/"));
                if let Err(reason) = self.extract(&entry, &path, &mut content) {
                    io.eprintln(&format!("tar: {reason}"));
                    code = 1;
                } else if entry.kind == Kind::Directory {
                    directories.push((path, entry.mode, entry.modified_s));
                }
            }
            let rest = content.limit() + padding(entry.size);
            if copy(&mut input.take(rest), &mut Output::Null)? != rest {
                return Err("unexpected end of the archive".to_owned());
            }
        }
        // Restore directory metadata last, after all children are extracted.
        for (path, mode, modified_s) in directories.into_iter().rev() {
            self.finish(&path, mode, modified_s);
        }
        // Drain the input so that the sender can finish.
        copy(input, &mut Output::Null).map(|_| code)
    }

    /// Formats an entry for `-t`.
    fn listed(&self, entry: &Entry) -> Result<String, String> {
        if !self.has('v') {
            return Ok(entry.name.clone());
        }
        let (kind, link) = match entry.kind {
            Kind::Directory => ('d', String::new()),
            Kind::Symlink => ('l', format!(" -> {}", entry.target)),
            Kind::Link => ('h', format!(" link to {}", entry.target)),
            _ => ('-', String::new()),
        };
        let time = crate::time::format_time(entry.modified_s, 0, "%F %T")?;
        let owner = format!("{}/{}", entry.user, entry.group);
        Ok(format!(
            "{kind}{} {owner} {:>9} {time} {}{link}",
            modes::format_permissions(entry.mode),
            entry.size,
            entry.name
        ))
    }

    fn extract(&self, entry: &Entry, path: &str, content: &mut impl Read) -> Result<(), String> {
        if entry.kind == Kind::Directory {
            return create_dirs(path);
        }
        create_dirs(&resolve(path, ".."))?;
        if fs::symlink_metadata(path).is_ok() {
            if self.has('k') {
                return Ok(());
            }
            // Unlink first so that processes using the old file are unaffected.
            fs::remove_file(path).map_err(failed(path))?;
        }
        match entry.kind {
            Kind::File => {
                let mut file = File::create(path).map_err(failed(path))?;
                copy(content, &mut file)?;
                drop(file);
                self.finish(path, entry.mode, entry.modified_s);
                Ok(())
            }
            Kind::Symlink => create_symlink(&entry.target, path),
            Kind::Link => {
                let target = resolve("/", &entry.target);
                let parts: Vec<&str> = target.split('/').skip(1 + self.stripped).collect();
                fs::hard_link(resolve(&self.dir, &parts.join("/")), path).map_err(failed(path))
            }
            _ => Err(format!("{}: unsupported file type, skipped", entry.name)),
        }
    }

    /// Restores a file's mode and modification time, ignoring errors.
    fn finish(&self, path: &str, mode: u32, modified_s: u64) {
        if !self.has('m') {
            let _ = set_time(path, UNIX_EPOCH + Duration::from_secs(modified_s));
        }
        let mask = if self.preserve_modes { 0 } else { modes::umask() };
        let _ = permissions::set_mode(path, mode & 0o1777 & !mask);
    }
}

fn start_gzip(options: &[&str], io: &Io) -> Result<Process, String> {
    let command: Vec<String> = ["gzip"].iter().chain(options).map(|word| (*word).to_owned()).collect();
    process::spawn(&command, std::env::vars().collect(), &absolute("."), io).map_err(|(_, reason)| reason)
}
