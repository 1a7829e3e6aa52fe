//! `coreutils`: the larger toolbox commands. They live in a separate module so that it is compiled only on
//! first use. The toolbox invokes it as `coreutils NAME ARGUMENT…`.
//!
//! Most commands, including `sed`, come from [uutils](https://uutils.org). `awk` is implemented here, and
//! `diff`, `gzip` and `unzip` are thin wrappers around libraries.

mod awk;
mod diff;
mod gzip;
mod host;
mod unzip;

use std::ffi::OsString;

use posix_io as _;

fn main() {
    // WASI has no working directory, so initialize the emulated one from `PWD`.
    if let Some(dir) = std::env::var_os("PWD") {
        let _ = std::env::set_current_dir(dir);
    }
    // Prefix error messages with the tool's name instead of `coreutils`.
    uucore::set_utility_is_second_arg();
    let args: Vec<OsString> = std::env::args_os().skip(1).collect();
    let name = args.first().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let words = args.into_iter();
    let texts = words.clone().skip(1).map(|word| word.to_string_lossy().into_owned());
    let code = match name.as_str() {
        "awk" => awk::main(texts),
        "diff" => diff::main(texts),
        "gzip" | "gunzip" | "zcat" => gzip::main(&name, texts),
        "unzip" => unzip::main(texts),
        "sed" => sed::sed::uumain(words),
        "base64" => uu_base64::uumain(words),
        "cut" => uu_cut::uumain(words),
        "expand" => uu_expand::uumain(words),
        "fold" => uu_fold::uumain(words),
        "mktemp" => uu_mktemp::uumain(words),
        "nl" => uu_nl::uumain(words),
        "od" => uu_od::uumain(words),
        "paste" => uu_paste::uumain(words),
        "readlink" => uu_readlink::uumain(words),
        "realpath" => uu_realpath::uumain(words),
        "split" => uu_split::uumain(words),
        "tr" => uu_tr::uumain(words),
        "truncate" => uu_truncate::uumain(words),
        "unexpand" => uu_unexpand::uumain(words),
        "uniq" => uu_uniq::uumain(words),
        _ => {
            eprintln!("{name}: not found");
            127
        }
    };
    // On WASI 0.2, `std::process::exit` reports only success or failure.
    wasip2::cli::exit::exit_with_code(code as u8);
}
