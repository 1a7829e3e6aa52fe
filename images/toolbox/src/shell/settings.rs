//! The `umask`, `ulimit` and `help` builtins.

use std::fs;

use super::Shell;
use super::builtins::BUILTINS;
use crate::io::Io;
use crate::{CommandResult, modes};

/// The container's open file limit.
const OPEN_FILES: &str = "1024";
/// The directory that exposes the container's resource limits.
const CGROUP: &str = "/sys/fs/cgroup";
/// Maximum line width of `help` output.
const COLUMNS: usize = 70;

/// Limits by option letter. Unenforced limits are reported as unlimited.
const LIMITS: [(char, &str); 9] = [
    ('c', "core file size (blocks)"),
    ('d', "data seg size (kb)"),
    ('f', "file size (blocks)"),
    ('m', "max memory size (kb)"),
    ('n', "open files"),
    ('p', "max user processes"),
    ('t', "cpu time (seconds)"),
    ('u', "max user processes"),
    ('v', "virtual memory (kb)"),
];

fn limit(letter: char) -> String {
    let read_cgroup = |name: &str| fs::read_to_string(format!("{CGROUP}/{name}")).unwrap_or_default();
    let value = match letter {
        'c' => "0".to_owned(),
        'n' => OPEN_FILES.to_owned(),
        'd' | 'm' | 'v' => match read_cgroup("memory.max").trim().parse::<u64>() {
            Ok(bytes) => (bytes >> 10).to_string(),
            Err(_) => String::new(),
        },
        'p' | 'u' => read_cgroup("pids.max").trim().to_owned(),
        _ => String::new(),
    };
    if value.is_empty() || value == "max" { "unlimited".to_owned() } else { value }
}

impl Shell {
    /// `ulimit [-HSacdfmnptuv] [LIMIT]`. Container limits are fixed, so setting a limit succeeds only if the
    /// value is unchanged.
    pub(super) fn ulimit(&self, args: &[String], io: &mut Io) -> CommandResult {
        let (flags, values) = crate::files::options(args, "HSacdfmnptuv")?;
        let flags = flags.trim_matches(['H', 'S']);
        if flags.contains('a') {
            for (letter, name) in LIMITS {
                io.println(&format!("{name:<32}(-{letter}) {}", limit(letter)))?;
            }
            return Ok(0);
        }
        let letter = flags.chars().next_back().unwrap_or('f');
        match values.first() {
            None => io.println(&limit(letter)).map(|()| 0),
            Some(value) if *value == limit(letter) => Ok(0),
            Some(value) => Err(format!("-{letter} {value}: container limits cannot be changed")),
        }
    }

    /// `umask [-S] [MODE]`
    pub(super) fn umask(&self, args: &[String], io: &mut Io) -> CommandResult {
        let (flags, values) = crate::files::options(args, "S")?;
        let mask = modes::umask();
        if let Some(mode) = values.first() {
            let new = match u32::from_str_radix(mode, 8) {
                Ok(new) if new <= 0o777 => new,
                _ => {
                    !modes::apply_symbolic_mode(!mask & 0o777, mode, false, 0)
                        .map_err(|_| format!("illegal mode: {mode}"))?
                        & 0o777
                }
            };
            modes::set_umask(new);
            return Ok(0);
        }
        if !flags.contains('S') {
            return io.println(&format!("{mask:04o}")).map(|()| 0);
        }
        let class = |(who, shift): (char, u32)| {
            let allowed = !mask >> shift;
            let bits = [(4, 'r'), (2, 'w'), (1, 'x')].into_iter().filter(|(bit, _)| allowed & bit != 0);
            format!("{who}={}", bits.map(|(_, letter)| letter).collect::<String>())
        };
        io.println(&[('u', 6), ('g', 3), ('o', 0)].map(class).join(",")).map(|()| 0)
    }
}

/// Lists the builtins.
pub(super) fn help(io: &mut Io) -> CommandResult {
    io.println("Built-in commands:\n------------------")?;
    io.println(&columns(BUILTINS.iter().copied()))?;
    io.println("\nRun 'busybox' to list the other commands.").map(|()| 0)
}

/// Wraps words into indented lines.
pub fn columns<'a>(words: impl Iterator<Item = &'a str>) -> String {
    let mut text = "\t".to_owned();
    let mut width = 0;
    for word in words {
        if width > 0 && width + 1 + word.len() > COLUMNS {
            text.push_str("\n\t");
            width = 0;
        }
        if width > 0 {
            text.push(' ');
        }
        text.push_str(word);
        width += 1 + word.len();
    }
    text
}
