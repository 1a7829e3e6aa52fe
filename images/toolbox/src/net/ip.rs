//! `ip`: shows the pod's addresses with Linux device names. It is read-only, regardless of the pod's security
//! context.

use super::{dotted, lookup};
use crate::CommandResult;
use crate::io::Io;

/// `ip [-4] addr|link|route [show [[dev] DEVICE]]`. Keywords can be abbreviated.
pub fn ip(args: &[String], io: &mut Io) -> CommandResult {
    let words: Vec<&str> =
        args.iter().map(String::as_str).filter(|word| !["-4", "dev"].contains(word)).collect();
    if let Some(option) = words.iter().find(|word| word.starts_with('-')) {
        return Err(format!("invalid option {option}"));
    }
    let complete =
        |word: &str, among: &[&'static str]| among.iter().copied().find(|whole| whole.starts_with(word));
    let object = words.first().and_then(|word| complete(word, &["address", "link", "route"]));
    let object = object.ok_or("usage: ip addr|link|route [show [DEVICE]]")?;
    let verbs = ["show", "list", "add", "delete", "set", "change", "replace", "flush"];
    match words.get(1).map(|word| complete(word, &verbs).ok_or(word)) {
        None | Some(Ok("show" | "list")) => {}
        Some(Ok(_)) => {
            return Err("Operation not permitted: the pod network is read-only".to_owned());
        }
        Some(Err(word)) => return Err(format!("{word}: unknown command")),
    }
    let own = dotted(lookup(&std::env::var("HOSTNAME").unwrap_or_default())?[0]);
    if object == "route" {
        return io.println(&format!("default dev eth0 scope link src {own}")).map(|()| 0);
    }
    let devices = [
        (1, "lo", "LOOPBACK,UP", "127.0.0.1/8 scope host".to_owned()),
        (2, "eth0", "UP", format!("{own}/32 scope global")),
    ];
    let shown: Vec<_> =
        devices.iter().filter(|(_, name, ..)| words.get(2).is_none_or(|wanted| wanted == name)).collect();
    if shown.is_empty() {
        return Err(format!("can't find device '{}'", words[2]));
    }
    for (number, name, flags, address) in shown {
        io.println(&format!("{number}: {name}: <{flags}>"))?;
        if object == "address" {
            io.println(&format!("    inet {address} {name}"))?;
        }
    }
    Ok(0)
}
