//! Links from messages to the documentation. `packaging/project.py` writes the same links into packaged files.

use std::fmt;

/// A documentation page, named by its path in `docs` without the extension.
///
/// It is displayed as the URL of the page at this version's tag. If `Cargo.toml` has no `repository`, the binary was
/// built from a checkout, so the page is displayed as a path there.
#[derive(Debug, Clone, Copy)]
pub struct DocPage(pub &'static str);

impl DocPage {
    fn location(self, repository: &str, version: &str) -> String {
        let Self(page) = self;
        if repository.is_empty() {
            format!("docs/{page}.md in the Coracle source code")
        } else {
            format!("{repository}/blob/v{version}/docs/{page}.md")
        }
    }
}

impl fmt::Display for DocPage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location(env!("CARGO_PKG_REPOSITORY"), env!("CARGO_PKG_VERSION")))
    }
}

#[cfg(test)]
mod tests {
    use super::DocPage;

    #[test]
    fn links_to_the_tag_if_the_repository_is_known() {
        let page = DocPage("README");
        assert_eq!(page.location("https://host/a/b", "1.2.3"), "https://host/a/b/blob/v1.2.3/docs/README.md");
        assert_eq!(page.location("", "1.2.3"), "docs/README.md in the Coracle source code");
    }
}
