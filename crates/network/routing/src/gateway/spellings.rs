//! Other ways in which a backend may read a path. Routes match the path as it is forwarded, so without these,
//! `//admin` would reach a backend through an open route for `/` instead of a protected one for `/admin`.

use percent_encoding::percent_decode_str;

/// What a backend may read as the end of a segment.
pub(super) const SEPARATORS: [char; 2] = ['/', '\\'];

/// The path fully decoded and with repeated slashes merged, as nginx matches it, and also without `;` parameters,
/// as servlet containers do. Paths with `..` segments in any spelling were resolved or rejected earlier.
///
/// Unlike a [canonical](super::private_paths::canonical) path, these keep their case and a trailing slash, because
/// routes depend on both.
pub fn alternatives(path: &str) -> impl Iterator<Item = String> {
    let is_plain = !path.contains(['%', ';', '\\']) && !path.contains("//");
    let variants: &[bool] = if is_plain { &[] } else { &[false, true] };
    variants.iter().map(|drops_parameters| {
        let decoded = decode(path);
        let mut merged = String::new();
        for segment in decoded.split(SEPARATORS) {
            if !merged.ends_with('/') {
                merged.push('/');
            }
            let name = if *drops_parameters { before(segment, &[';']) } else { segment };
            merged.push_str(if name == "." { "" } else { name });
        }
        merged
    })
}

/// The other paths for which a static file server may return the same content as for `path`.
///
/// Such servers respond to `/a` with `a.html` and to `/a/` with `a/index.html`. They also serve precompressed copies,
/// such as `a.html.gz`, as ordinary files.
pub fn page_aliases(path: &str) -> Vec<String> {
    let file = path.strip_suffix(".gz").or_else(|| path.strip_suffix(".br")).unwrap_or(path);
    let stem = if file.ends_with('/') {
        format!("{file}index")
    } else {
        file.strip_suffix(".html").unwrap_or(file).to_owned()
    };

    let mut aliases = vec![format!("{stem}.html")];
    if let Some(directory) = stem.strip_suffix("/index") {
        aliases.push(format!("{directory}/"));
    }
    aliases.push(stem);
    aliases.retain(|alias| alias != path);
    aliases
}

pub(super) fn before<'a>(text: &'a str, delimiters: &[char]) -> &'a str {
    text.split_once(delimiters).map_or(text, |(start, _)| start)
}

pub(super) fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
