//! `cli`: a WASI preview 1 command for inspecting a container's arguments, environment and files. Each
//! argument is a step, and steps run in order. The default steps are `args` and `env`.
//!
//! | Argument | Action |
//! |---|---|
//! | `args` | Prints all arguments, one per line |
//! | `env` | Prints the environment, sorted |
//! | `pwd` | Prints the working directory |
//! | `cat:PATH` | Prints a file |
//! | `ls:PATH` | Lists a directory, sorted |
//! | `write:PATH=TEXT` | Writes a file |
//! | `append:PATH=TEXT` | Appends to a file |
//! | `rm:PATH` | Removes a file |
//! | `rename:OLD=NEW` | Renames a file or directory |
//! | `link:OLD=NEW` | Creates a hard link |
//! | `symlink:TARGET=PATH` | Creates a symbolic link |
//! | `raw:PATH` | Prints a file, passing the path to the host unmodified |
//! | `echo:TEXT` | Prints a line |
//! | `err:TEXT` | Prints a line to stderr |
//! | `lines:N` | Prints N numbered lines |
//! | `sleep:MS` | Sleeps |
//! | `stdin` | Copies stdin to stdout |
//! | `exit:CODE` | Exits immediately with CODE |
//!
//! If a step fails, the command prints the error to stderr and exits with code 1.

mod raw;

use std::io::{self, Read, Write};
use std::process::exit;
use std::{env, fs, thread, time::Duration};

fn main() {
    let steps: Vec<String> = env::args().skip(1).collect();
    let defaults = ["args".to_owned(), "env".to_owned()];
    let steps = if steps.is_empty() { &defaults[..] } else { &steps };
    for step in steps {
        if let Err(error) = run(step) {
            eprintln!("{step}: {error}");
            exit(1);
        }
    }
}

fn run(step: &str) -> io::Result<()> {
    let (verb, rest) = step.split_once(':').unwrap_or((step, ""));
    let (path, text) = rest.split_once('=').unwrap_or((rest, ""));
    match verb {
        "args" => env::args().for_each(|arg| println!("{arg}")),
        "env" => {
            let mut all: Vec<_> = env::vars().collect();
            all.sort();
            all.iter().for_each(|(name, value)| println!("{name}={value}"));
        }
        "pwd" => println!("{}", env::current_dir()?.display()),
        "cat" => io::stdout().write_all(&fs::read(rest)?)?,
        "ls" => list(rest)?,
        "write" => fs::write(path, text)?,
        "append" => {
            fs::OpenOptions::new().append(true).create(true).open(path)?.write_all(text.as_bytes())?
        }
        "rm" => fs::remove_file(rest)?,
        "rename" => fs::rename(path, text)?,
        "link" => fs::hard_link(path, text)?,
        "symlink" => raw::symlink(path, text.trim_start_matches('/'))?,
        "raw" => {
            let mut all = Vec::new();
            raw::open(rest)?.read_to_end(&mut all)?;
            io::stdout().write_all(&all)?;
        }
        "echo" => println!("{rest}"),
        "err" => eprintln!("{rest}"),
        "lines" => (0..number(rest)?).for_each(|n| println!("line {n}")),
        "sleep" => thread::sleep(Duration::from_millis(number(rest)?)),
        "stdin" => {
            let mut all = Vec::new();
            io::stdin().read_to_end(&mut all)?;
            io::stdout().write_all(&all)?;
        }
        "exit" => exit(number(rest)? as i32),
        _ => return Err(io::Error::other("unknown step")),
    }
    io::stdout().flush()
}

fn list(path: &str) -> io::Result<()> {
    let mut names = fs::read_dir(path)?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<Vec<_>>>()?;
    names.sort();
    names.iter().for_each(|name| println!("{name}"));
    Ok(())
}

fn number(text: &str) -> io::Result<u64> {
    text.parse().map_err(io::Error::other)
}
