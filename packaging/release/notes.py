"""Writes the release notes: how to install the release, and its section of the changelog."""

import re

import project

TEMPLATE = """\
## Installation

```sh
curl -fsSL {url}/install.sh | sh
```

See [Installation]({guide}) for the other packages. The release is signed with the minisign key `{key}`.

To start a cluster in GitHub Actions, add these steps:

```yaml
{steps}```

## Changes

{changes}
"""

ACTION_STEPS = """\
- uses: {repository}/sdk/ci/start@v{version}
  with:
    version: {version}
    images: app.wasm=app:v1
    manifests: deploy.yaml
- run: ./e2e.sh
- uses: {repository}/sdk/ci/dump@v{version}
  if: failure()
"""


def render(key: str) -> str:
    guide = project.file_url("docs/getting-started/installation.md")
    steps = ACTION_STEPS.format(repository=project.REPOSITORY.split("/", 3)[-1], version=project.VERSION)
    return TEMPLATE.format(url=project.download_url(), guide=guide, key=key, steps=steps, changes=changes())


def changes() -> str:
    """The text below `## [VERSION]` in the changelog, or an empty string."""
    section = rf"^## \[{re.escape(project.VERSION)}\][^\n]*\n(.*?)(?=^## |\Z)"
    match = re.search(section, project.published("CHANGELOG.md").decode(), re.DOTALL | re.MULTILINE)
    return match[1].strip() if match else ""
