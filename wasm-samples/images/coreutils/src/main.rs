//! `coreutils`: tools that others keep well, in a module of their own since they are large: it is compiled when somebody
//! first calls one of them. `toolbox` does so by `coreutils NAME ARGUMENT…`.
//!
//! Most are those of uutils (<https://uutils.org>), `sed` of the same project among them. `awk` is a program of its own;
//! `diff`, `gzip` and `unzip` are thin around libraries.

mod awk;
mod diff;
mod gzip;
mod host;
mod unread;
mod unzip;

use std::ffi::OsString;

fn main() {
    // WASI has no working directory, and these tools believe that there is one.
    if let Some(dir) = std::env::var_os("PWD") {
        let _ = std::env::set_current_dir(dir);
    }
    // Their messages begin with the tool's name.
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
    // `std::process::exit` would tell success and failure only.
    wasip2::cli::exit::exit_with_code(code as u8);
}
