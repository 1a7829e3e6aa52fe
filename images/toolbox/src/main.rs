//! `toolbox`: a BusyBox-style multi-call module with a shell and common tools. `argv[0]` or the first
//! argument selects the tool. It supports `kubectl exec`, `kubectl cp` and manifests written for `busybox`.
//!
//! | Module | Tools |
//! |---|---|
//! | [`shell`] | `sh`, `test` |
//! | [`view`] | `cat`, `head`, `tail`, `wc`, `more`, `less`, `tac`, `rev` |
//! | [`files`] | `cp`, `mv`, `rm`, `rmdir`, `mkdir`, `ln`, `touch`, `install` |
//! | [`modes`], [`accounts`] | `chmod`, `chown`, `chgrp`; `id`, `whoami` |
//! | [`list`], [`find`] | `ls`, `stat`; `find` |
//! | [`text`] | `grep`, `sort`, `cmp`, `hexdump`, `md5sum`, `sha1sum`, `sha256sum`, `sha512sum` |
//! | [`printf`], [`expr`], [`time`] | `echo`, `printf`; `expr`; `date` |
//! | [`launch`], [`xargs`] | `env`, `nohup`, `timeout`, `watch`; `xargs` |
//! | [`ps`], [`signal`] | `ps`, `top`, `uptime`; `kill`, `killall`, `pkill`, `pgrep`, `pidof` |
//! | [`resources`] | `du`, `df`, `free`, `nproc` |
//! | [`tar`], [`dd`] | `tar`; `dd` |
//! | [`net`] | `wget`, `nc`, `nslookup`, `dig`, `getent`, `ip`, `netstat` |
//! | [`system`] | `mount`, `sysctl` |
//! | [`tools`] | `pwd`, `sleep`, `hostname`, `seq` and other small tools |
//!
//! Larger tools are in the `coreutils` module, which is compiled on first use (see [`process`]).
//! Tools should reject unknown options instead of ignoring them.

mod accounts;
mod dd;
mod expr;
mod files;
mod find;
mod host;
mod io;
mod launch;
mod list;
mod modes;
mod net;
mod paths;
mod printf;
mod process;
mod ps;
mod resources;
mod shell;
mod signal;
mod system;
mod tar;
mod text;
mod time;
mod tools;
mod view;
mod xargs;

use io::Io;

/// A tool's exit code, or an error message.
pub type CommandResult = Result<u8, String>;

/// A tool's entry point. The arguments exclude the tool's name.
pub type Tool = fn(&[String], &mut Io) -> CommandResult;

/// Every tool of this module, by name.
pub const TOOLS: &[(&str, Tool)] = &[
    (":", |_, _| Ok(0)),
    ("[", |args, _| shell::test::main(args)),
    ("ash", shell::main),
    ("basename", tools::basename),
    ("bash", shell::bash),
    ("busybox", tools::busybox),
    ("cat", view::cat),
    ("chgrp", modes::chgrp),
    ("chmod", modes::chmod),
    ("chown", modes::chown),
    ("clear", tools::clear),
    ("cmp", text::cmp),
    ("cp", files::cp),
    ("date", time::date),
    ("dd", dd::dd),
    ("df", resources::df),
    ("dig", net::names::dig),
    ("dirname", tools::dirname),
    ("du", resources::du),
    ("echo", printf::echo),
    ("egrep", |args, io| text::grep(&[&["-E".to_owned()], args].concat(), io)),
    ("env", launch::env),
    ("expr", expr::expr),
    ("false", |_, _| Ok(1)),
    ("fgrep", |args, io| text::grep(&[&["-F".to_owned()], args].concat(), io)),
    ("find", find::find),
    ("free", resources::free),
    ("getent", net::names::getent),
    ("grep", text::grep),
    ("head", view::head),
    ("hexdump", text::hexdump),
    ("hostname", tools::hostname),
    ("id", accounts::id),
    ("install", files::install),
    ("ip", net::ip::ip),
    ("kill", |args, io| signal::kill(args, io, |_| None)),
    ("killall", signal::killall),
    ("less", view::more),
    ("ln", files::ln),
    ("ls", list::ls),
    ("md5sum", text::md5sum),
    ("mkdir", files::mkdir),
    ("more", view::more),
    ("mount", system::mount),
    ("mv", files::mv),
    ("nc", net::nc::nc),
    ("netstat", net::netstat::netstat),
    ("nohup", launch::nohup),
    ("nproc", resources::nproc),
    ("nslookup", net::names::nslookup),
    ("pgrep", signal::pgrep),
    ("pidof", signal::pidof),
    ("pkill", signal::pkill),
    ("printenv", tools::printenv),
    ("printf", printf::printf),
    ("ps", ps::ps),
    ("pwd", tools::pwd),
    ("rev", view::rev),
    ("rm", files::rm),
    ("rmdir", files::rmdir),
    ("seq", tools::seq),
    ("sh", shell::main),
    ("sha1sum", text::sha1sum),
    ("sha256sum", text::sha256sum),
    ("sha512sum", text::sha512sum),
    ("sleep", tools::sleep),
    ("sort", text::sort),
    ("stat", list::stat),
    ("sysctl", system::sysctl),
    ("tac", view::tac),
    ("tail", view::tail),
    ("tar", tar::main),
    ("tee", tools::tee),
    ("test", |args, _| shell::test::main(args)),
    ("timeout", launch::timeout),
    ("top", ps::top),
    ("touch", files::touch),
    ("true", |_, _| Ok(0)),
    ("uname", tools::uname),
    ("uptime", ps::uptime),
    ("watch", launch::watch),
    ("wc", view::wc),
    ("wget", net::wget::wget),
    ("whoami", accounts::whoami),
    ("xargs", xargs::xargs),
    ("yes", tools::yes),
];

/// Looks up a tool by name.
pub fn find(name: &str) -> Option<Tool> {
    TOOLS.iter().find(|(known, _)| *known == name).map(|(_, tool)| *tool)
}

fn main() {
    let mut words: Vec<String> = std::env::args().collect();
    let base = |word: &String| word.rsplit('/').next().unwrap_or(word).trim_end_matches(".wasm").to_owned();
    let is_known = |word: &String| find(&base(word)).is_some() || process::is_coreutil(&base(word));
    // If the command is a script, prepend its interpreter.
    if let Some(interpreter) = words
        .first()
        .and_then(|word| process::interpreter(&paths::absolute(word)).filter(|_| word.contains('/')))
    {
        words.splice(0..0, interpreter);
    }
    // When invoked by the module's name, the next argument selects the tool. Any other name is an unknown
    // command, and its arguments must not be executed.
    if words.first().is_some_and(|word| !is_known(word) && process::is_own_name(word)) {
        process::set_module_name(&words.remove(0));
    }
    // `busybox ls` runs `ls`.
    while words.first().is_some_and(|word| base(word) == "busybox")
        && words.get(1).is_some_and(|word| !word.starts_with('-'))
    {
        process::set_module_name(&words.remove(0));
    }
    // Without a tool, run a shell, like the busybox image.
    let name = words.first().map_or_else(|| "sh".to_owned(), base);
    let mut io = Io::standard();
    let args = words.get(1..).unwrap_or_default();
    let code = match find(&name) {
        Some(tool) => match tool(args, &mut io) {
            Ok(code) => code,
            Err(reason) => {
                io.eprintln(&format!("{name}: {reason}"));
                // These tools use exit code 1 for a negative result, so errors use 2.
                if ["[", "test", "grep", "egrep", "fgrep", "cmp"].contains(&name.as_str()) { 2 } else { 1 }
            }
        },
        None if process::is_coreutil(&name) => {
            let command: Vec<String> = std::iter::once(name).chain(args.iter().cloned()).collect();
            process::run(&command, std::env::vars().collect(), &paths::absolute("."), &mut io)
        }
        None => {
            io.eprintln(&format!("{name}: not found"));
            127
        }
    };
    io.flush();
    // On WASI 0.2, `std::process::exit` reports only success or failure.
    wasip2::cli::exit::exit_with_code(code);
}
