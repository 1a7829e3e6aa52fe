//! The layouts of kube-apiserver's internal structs in each release. The header of `types.txt` describes the table.

use std::collections::HashMap;
use std::sync::LazyLock;

use coracle_api::Version;
use serde_json::Value;

/// For each struct, its layouts with their first releases, oldest first.
static LAYOUTS: LazyLock<HashMap<&str, Vec<(Version, &str)>>> = LazyLock::new(|| {
    let mut layouts: HashMap<_, Vec<_>> = HashMap::new();
    for line in include_str!("types.txt").lines().filter(|line| !line.starts_with('#')) {
        let mut parts = line.splitn(3, ' ');
        let name = parts.next().unwrap_or_default();
        let minor = parts.next().and_then(|minor| minor.parse().ok()).unwrap_or_default();
        layouts.entry(name).or_default().push((Version::v1(minor), parts.next().unwrap_or_default()));
    }
    layouts
});

/// A type in one release.
#[derive(Clone, Copy)]
pub(super) struct GoType {
    code: &'static str,
    release: Version,
}

/// A field of a struct.
#[derive(Clone, Copy)]
pub(super) struct GoField {
    /// Its name when it is serialized.
    pub(super) name: &'static str,
    /// Its name in objects and paths, apart from case.
    pub(super) key: &'static str,
    pub(super) ty: GoType,
    pub(super) is_embedded: bool,
    pub(super) is_omitted_if_empty: bool,
}

impl GoType {
    pub(super) fn of_kind(group: &str, kind: &str, release: Version) -> Option<Self> {
        let package = group.split('.').next().filter(|package| !package.is_empty()).unwrap_or("core");
        let (code, _) = LAYOUTS.get_key_value(format!("{package}.{kind}").as_str())?;
        Some(Self { code, release })
    }

    /// Whether it is the struct `name`, or a pointer to it.
    pub(super) fn is(self, name: &str) -> bool {
        self.target() == name
    }

    pub(super) fn is_pointer(self) -> bool {
        self.code.starts_with('*')
    }

    /// Whether it is a struct, or a pointer to one.
    pub(super) fn is_struct(self) -> bool {
        LAYOUTS.contains_key(self.target())
    }

    /// The type of the items of a list, or the values of a map.
    pub(super) fn element(self) -> Option<Self> {
        Some(Self { code: self.target().strip_prefix(['[', '{'])?, ..self })
    }

    /// What an unset field is serialized as, unless it is a struct.
    pub(super) fn zero(self) -> Value {
        match self.code {
            "s" => "".into(),
            "q" => "0".into(),
            "0" => 0.into(),
            "f" => false.into(),
            _ => Value::Null,
        }
    }

    /// The fields of a struct; none for other types.
    pub(super) fn fields(self) -> impl Iterator<Item = GoField> {
        let layouts = LAYOUTS.get(self.target()).map(Vec::as_slice).unwrap_or_default();
        let layout = layouts.iter().rfind(|(first, _)| *first <= self.release).or(layouts.first());
        let words = layout.map_or("", |(_, layout)| layout).split_whitespace();
        words.map(move |word| self.parse_field(word))
    }

    fn target(self) -> &'static str {
        self.code.trim_start_matches('*')
    }

    fn parse_field(self, word: &'static str) -> GoField {
        if let Some(code) = word.strip_prefix('=') {
            let name = code.rsplit('.').next().unwrap_or_default();
            let key = if name == "ObjectMeta" { "metadata" } else { name };
            return GoField {
                name,
                key,
                ty: Self { code, ..self },
                is_embedded: true,
                is_omitted_if_empty: false,
            };
        }
        let (names, code) = word.split_once(':').unwrap_or((word, ""));
        let (marked, key) = names.split_once('/').unwrap_or((names, names));
        GoField {
            name: marked.trim_end_matches('?'),
            key: key.trim_end_matches('?'),
            ty: Self { code, ..self },
            is_embedded: false,
            is_omitted_if_empty: marked.ends_with('?'),
        }
    }
}
