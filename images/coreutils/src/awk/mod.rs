//! POSIX `awk` with the BusyBox extensions: `gensub`, `strftime`, bitwise functions and a regex in `RS`.

mod builtins;
mod interpreter;
mod lexer;
mod parser;
mod pattern;
mod records;
mod streams;
mod syntax;
mod value;

use interpreter::Interpreter;

/// `awk [-F SEPARATOR] [-v NAME=VALUE]… [-f FILE | PROGRAM] [FILE | NAME=VALUE]…`
pub fn main(args: impl Iterator<Item = String>) -> i32 {
    run(args).unwrap_or_else(|reason| {
        eprintln!("awk: {reason}");
        2
    })
}

/// Formats an I/O error in the style of `strerror`.
fn describe_error(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::NotFound => "No such file or directory".to_owned(),
        // Strip the `(os error N)` suffix.
        _ => error.to_string().split(" (os error").next().unwrap_or_default().to_owned(),
    }
}

fn run(mut args: impl Iterator<Item = String>) -> Result<i32, String> {
    let mut separator = None;
    let mut variables = Vec::new();
    let mut program = None;
    let mut rest = Vec::new();
    while let Some(arg) = args.next() {
        let Some((option, joined)) = arg.strip_prefix('-').and_then(|option| option.split_at_checked(1))
        else {
            rest.push(arg);
            break;
        };
        if option == "-" && joined.is_empty() {
            break;
        }
        let value = if joined.is_empty() { args.next() } else { Some(joined.to_owned()) };
        let value = value.ok_or(format!("-{option} requires a value"))?;
        match option {
            "F" => separator = Some(value),
            "v" => variables.push(value),
            "f" => {
                let text = match value.as_str() {
                    "-" => std::io::read_to_string(std::io::stdin()),
                    path => std::fs::read_to_string(path),
                };
                let program = program.get_or_insert_with(String::new);
                *program += &text.map_err(|error| format!("{value}: {}", describe_error(&error)))?;
                program.push('\n');
            }
            other => return Err(format!("-{other}: invalid option")),
        }
    }
    rest.extend(args);
    let text = match program {
        Some(text) => text,
        None if rest.is_empty() => {
            return Err("usage: awk [-F SEPARATOR] [-v NAME=VALUE] PROGRAM [FILE…]".to_owned());
        }
        None => rest.remove(0),
    };
    let program = parser::parse(&text, &records::SPECIAL)?;
    let mut interpreter = Interpreter::new(&program, &rest);
    if let Some(separator) = separator {
        interpreter.assign("FS", if separator == "t" { "\t" } else { &separator });
    }
    for pair in &variables {
        let (name, value) =
            pair.split_once('=').ok_or(format!("invalid assignment '{pair}': expected NAME=VALUE"))?;
        interpreter.assign(name, value);
    }
    interpreter.run()
}
