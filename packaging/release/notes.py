"""Writes the release notes: how to install the release, and its section of the changelog."""

import re

import project

TEMPLATE = """\
## Installation

```sh
curl -fsSL {url}/install.sh | sh
```

See [Installation]({guide}) for the other packages. The release is signed with the minisign key `{key}`.

## Changes

{changes}
"""


def render(key: str) -> str:
    guide = project.file_url("docs/getting-started/installation.md")
    return TEMPLATE.format(url=project.download_url(), guide=guide, key=key, changes=changes())


def changes() -> str:
    """The text below `## [VERSION]` in the changelog, or an empty string."""
    section = rf"^## \[{re.escape(project.VERSION)}\][^\n]*\n(.*?)(?=^## |\Z)"
    match = re.search(section, project.published("CHANGELOG.md").decode(), re.DOTALL | re.MULTILINE)
    return match[1].strip() if match else ""
