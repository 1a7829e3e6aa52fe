"""The project's version and address, from `Cargo.toml`, and the links that are derived from them.

Files in the repository refer to each other by path. `published` turns those paths into URLs for users who have no
checkout. `coracle_hint::DocPage` does the same for the binary's messages.
"""

import posixpath
import re
import tomllib

from toolenv import ROOT

_PACKAGE = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]
VERSION = _PACKAGE["version"]
#: Empty until the project has an address.
REPOSITORY = _PACKAGE["repository"]

#: Matches code (left unchanged) or the target of a repository-relative link.
CODE_OR_LINK = re.compile(r"```.*?```|`[^`]*`|(?<=\]\()(?P<path>[^):#\s]+)(?P<anchor>#[^)\s]*)?(?=\))", re.DOTALL)
#: The path of a documentation page that is not part of a URL.
DOCS_PATH = re.compile(r"(?<![\w/.])(?:\.\.?/)*(docs/[\w/-]+\.md)")
PLACEHOLDER = re.compile(r"docs\.example\.com|\bOWNER/|(?:@|://)[\w.-]+\.invalid\b")


def download_url() -> str:
    """The base URL of this version's artifacts, or an empty string."""
    return REPOSITORY and f"{REPOSITORY}/releases/download/v{VERSION}"


def file_url(path: str) -> str:
    """The URL of a file at this version's tag."""
    view = "raw" if path.endswith((".png", ".svg")) else "blob"
    return f"{REPOSITORY}/{view}/v{VERSION}/{path}"


def published(path: str) -> bytes:
    """Reads a text file of the repository for a package, replacing paths with URLs if the address is known."""

    def link(match: re.Match) -> str:
        if not match["path"]:
            return match[0]
        target = posixpath.normpath(posixpath.join(posixpath.dirname(path), match["path"]))
        return file_url(target) + (match["anchor"] or "")

    text = (ROOT / path).read_text("utf-8")
    if REPOSITORY:
        text = CODE_OR_LINK.sub(link, text) if path.endswith(".md") else text
        text = DOCS_PATH.sub(lambda match: file_url(match[1]), text)
    return text.encode()
