//! A guest that tests WASI 0.1 and 0.2 from the inside, through Rust's standard library. It prints each check
//! that passes, and exits at the first failure.
//!
//! `cargo xtask wasm` builds `within-p1.wasm` and `within-p2.wasm` from this file.

use std::collections::BTreeSet;
use std::env;
use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

type Checked = Result<(), String>;

fn main() {
    let checks: [(&str, fn() -> Checked); 10] = [
        ("environment", environment),
        ("clocks", clocks),
        ("random", random),
        ("standard input", standard_input),
        ("files", files),
        ("positions", positions),
        ("directories", directories),
        ("names", names),
        ("refusals", refusals),
        ("metadata", metadata),
    ];
    for (name, check) in checks {
        match check() {
            Ok(()) => println!("{name}"),
            Err(why) => {
                println!("{name}: {why}");
                std::process::exit(1);
            }
        }
    }
}

fn ensure(holds: bool, why: impl std::fmt::Debug) -> Checked {
    if holds { Ok(()) } else { Err(format!("{why:?}")) }
}

fn told<T>(result: io::Result<T>) -> Result<T, String> {
    result.map_err(|error| error.to_string())
}

/// `wasi:cli/environment`.
fn environment() -> Checked {
    let args: Vec<String> = env::args().skip(1).collect();
    ensure(args == ["one", "two words", "drei ü"], &args)?;
    ensure(env::var("GREETING").as_deref() == Ok("a=b"), env::var("GREETING"))?;
    ensure(env::var("NOTHING").is_err(), "a variable that nobody set")
}

/// `wasi:clocks`: time advances during a sleep, and the wall clock is real.
fn clocks() -> Checked {
    let begun = Instant::now();
    let wall = SystemTime::now();
    thread::sleep(Duration::from_millis(20));
    ensure(begun.elapsed() >= Duration::from_millis(20), begun.elapsed())?;
    ensure(wall.elapsed().is_ok_and(|passed| passed >= Duration::from_millis(19)), wall)?;
    let years = wall.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / (365 * 24 * 3600);
    ensure((55..200).contains(&years), years)
}

/// `wasi:random`: hash seeds differ between instances. From inside one, only a basic sanity check is
/// possible.
fn random() -> Checked {
    let seeds: BTreeSet<u64> = (0..8).map(|_| RandomState::new().hash_one(0)).collect();
    ensure(seeds.len() == 8, seeds)
}

/// `wasi:cli/stdin`: reading reaches EOF.
fn standard_input() -> Checked {
    let mut all = String::new();
    told(io::stdin().read_to_string(&mut all))?;
    ensure(all.is_empty(), all)
}

fn files() -> Checked {
    told(fs::write("/tmp/a", "first"))?;
    told(OpenOptions::new().append(true).open("/tmp/a").and_then(|mut file| file.write_all(b" second")))?;
    let text = told(fs::read_to_string("/tmp/a"))?;
    ensure(text == "first second", text)?;
    told(File::create("/tmp/a"))?;
    ensure(told(fs::read("/tmp/a"))?.is_empty(), "creating does not empty")?;
    let again = OpenOptions::new().write(true).create_new(true).open("/tmp/a").err();
    ensure(again.as_ref().is_some_and(|e| e.kind() == ErrorKind::AlreadyExists), again)
}

fn positions() -> Checked {
    let mut file =
        told(OpenOptions::new().read(true).write(true).create(true).truncate(true).open("/tmp/p"))?;
    told(file.write_all(b"0123456789"))?;
    told(file.seek(SeekFrom::Start(2)))?;
    told(file.write_all(b"xx"))?;
    ensure(told(file.seek(SeekFrom::Current(1)))? == 5, "from here")?;
    ensure(told(file.seek(SeekFrom::End(-1)))? == 9, "from the end")?;
    told(file.set_len(4))?;
    told(file.set_len(6))?;
    told(file.sync_all())?;
    told(file.rewind())?;
    let mut all = Vec::new();
    told(file.read_to_end(&mut all))?;
    ensure(all == b"01xx\0\0", all)
}

fn directories() -> Checked {
    told(fs::create_dir_all("/tmp/d/e/f"))?;
    for name in ["b", "a", "ü"] {
        told(fs::write(Path::new("/tmp/d").join(name), name))?;
    }
    let listed: Result<BTreeSet<_>, _> =
        told(fs::read_dir("/tmp/d"))?.map(|entry| entry.map(|entry| entry.file_name())).collect();
    let listed = told(listed)?;
    ensure(listed.iter().map(|name| name.to_string_lossy()).eq(["a", "b", "e", "ü"]), &listed)?;
    told(fs::remove_dir_all("/tmp/d"))?;
    ensure(!Path::new("/tmp/d").exists(), "it is still there")
}

fn names() -> Checked {
    told(fs::write("/tmp/old", "1"))?;
    told(fs::write("/tmp/taken", "2"))?;
    told(fs::rename("/tmp/old", "/tmp/taken"))?;
    ensure(told(fs::read_to_string("/tmp/taken"))? == "1", "a file that is replaced")?;
    told(fs::hard_link("/tmp/taken", "/tmp/second"))?;
    told(fs::write("/tmp/second", "3"))?;
    ensure(told(fs::read_to_string("/tmp/taken"))? == "3", "two names of one file")?;
    told(fs::remove_file("/tmp/taken"))?;
    ensure(told(fs::read_to_string("/tmp/second"))? == "3", "the other name stays")
}

fn refusals() -> Checked {
    told(fs::create_dir_all("/tmp/full/of"))?;
    told(fs::write("/tmp/file", ""))?;
    // Compared by WASI 0.1 errno, which wasi-libc keeps for 0.2: some have no `ErrorKind`.
    let cases: [(&str, io::Result<()>, i32); 5] = [
        ("missing", fs::read("/tmp/missing").map(drop), 44),
        ("a file as a directory", fs::read("/tmp/file/x").map(drop), 54),
        ("a directory that is not empty", fs::remove_dir("/tmp/full"), 55),
        ("a directory as a file", File::create("/tmp/full").map(drop), 31),
        ("a directory that is there", fs::create_dir("/tmp/full"), 20),
    ];
    for (what, result, number) in cases {
        let found = result.err().and_then(|error| error.raw_os_error());
        ensure(found == Some(number), (what, found))?;
    }
    Ok(())
}

fn metadata() -> Checked {
    told(fs::write("/tmp/m", "12345"))?;
    let file = told(fs::metadata("/tmp/m"))?;
    ensure(file.is_file() && file.len() == 5, &file)?;
    ensure(told(file.modified())?.elapsed().is_ok_and(|age| age < Duration::from_secs(60)), &file)?;
    ensure(told(fs::metadata("/tmp"))?.is_dir(), "a directory")
}
