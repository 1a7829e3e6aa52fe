//! The format string of `--write-out`.

use crate::Failure;
use crate::transfer::Transfer;

const ESCAPES: [(&str, char); 4] = [("\\n", '\n'), ("\\r", '\r'), ("\\t", '\t'), ("%%", '%')];

pub fn expand(mut format: &str, transfer: &Transfer) -> Result<String, Failure> {
    let mut text = String::new();
    while let Some(first) = format.chars().next() {
        let braced = |start| format.strip_prefix(start)?.split_once('}');
        format = if let Some((name, rest)) = braced("%{") {
            text += &variable(name, transfer)?;
            rest
        } else if let Some((name, rest)) = braced("%header{") {
            text += transfer.head.header(name).unwrap_or_default();
            rest
        } else if let Some((escape, character)) = ESCAPES.iter().find(|escape| format.starts_with(escape.0)) {
            text.push(*character);
            &format[escape.len()..]
        } else {
            text.push(first);
            &format[first.len_utf8()..]
        };
    }
    Ok(text)
}

fn variable(name: &str, transfer: &Transfer) -> Result<String, Failure> {
    Ok(match name {
        "http_code" | "response_code" => format!("{:03}", transfer.head.status),
        "content_type" => transfer.head.header("Content-Type").unwrap_or_default().to_owned(),
        "errormsg" => transfer.error.clone(),
        "exitcode" => transfer.code.to_string(),
        "num_redirects" => transfer.redirects.to_string(),
        "redirect_url" => transfer.location.clone().unwrap_or_default(),
        "remote_ip" => transfer.peer.map(|ip| ip.to_string()).unwrap_or_default(),
        "size_download" => transfer.body_bytes.to_string(),
        "time_total" => format!("{}.{:06}", transfer.duration.as_secs(), transfer.duration.subsec_micros()),
        "url_effective" => transfer.url.clone(),
        _ => return Err((2, format!("--write-out variable '{name}' is not supported by Coracle's curl"))),
    })
}
