#!/usr/bin/env python3
"""Builds the documentation site from README.md and docs/. Fails on broken links.

Links to source files point to the repository in Cargo.toml. If it is not set, the files are copied into the site.
To preview the site: python3 -m http.server --bind 127.0.0.1 --directory OUT
"""

import argparse
import codecs
import os
import posixpath
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import project
import toolenv
from toolenv import ROOT

DOCS = ROOT / "docs"
#: Pages from outside docs/, and their names in the site.
EXTRA_PAGES = {
    "README.md": "index.md",
    "CHANGELOG.md": "changelog.md",
    "CONTRIBUTING.md": "contributing.md",
    "SECURITY.md": "security.md",
    "sdk/python/README.md": "python.md",
}
#: Marks a directory that this script may replace.
MARKER_FILE = ".coracle-site"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--out", type=Path, default=toolenv.TARGET_DIR / "site", help="default: %(default)s")
    out = parser.parse_args().out
    if any(out.glob("*")) and not (out / MARKER_FILE).exists():
        sys.exit(f"error: {out} is not empty and does not contain a previous site build")
    toolenv.enter()
    with tempfile.TemporaryDirectory(prefix="coracle-site-") as directory:
        work = Path(directory)
        stage_pages(work / "docs")
        (work / "mkdocs.yml").write_text(settings())
        if subprocess.run([sys.executable, "-m", "zensical", "build", "--strict"], cwd=work).returncode:
            sys.exit("error: failed to build the site")
        shutil.rmtree(out, ignore_errors=True)
        shutil.copytree(work / "site", out, dirs_exist_ok=True)
    (out / MARKER_FILE).touch()
    print(out / "index.html")


def settings() -> str:
    text = (ROOT / "packaging/site.yml").read_text()
    # A directory with a README.md lists its own pages.
    pages = [page for page in sorted(DOCS.rglob("*.md")) if not page.with_name("README.md").exists()]
    names = [page.relative_to(DOCS).as_posix() for page in pages]
    others = [name for name in names if f" {name}\n" not in text]
    if project.REPOSITORY:
        text += f"  - Releases: {project.REPOSITORY}/releases\n"
    return text + (f"  - More: [{', '.join(others)}]\n" if others else "")


def stage_pages(directory: Path) -> None:
    """Copies the pages, rewriting repository-relative links for the site."""
    shutil.copytree(DOCS, directory, ignore=shutil.ignore_patterns("*.md"), copy_function=shutil.copyfile)
    pages = {page: page.relative_to(DOCS).as_posix() for page in DOCS.rglob("*.md")}
    # Zensical would treat docs/README.md as a second home page.
    pages = {page: "contents.md" if name == "README.md" else name for page, name in pages.items()}
    pages |= {ROOT / source: name for source, name in EXTRA_PAGES.items()}
    for source, name in pages.items():
        (directory / name).write_text(relink(source, pages, directory), encoding="utf-8")


def relink(source: Path, pages: dict[Path, str], directory: Path) -> str:
    def replace(match: re.Match) -> str:
        if not match["path"]:
            return match[0]
        target, anchor = (source.parent / match["path"]).resolve(), match["anchor"] or ""
        if not (target.exists() and target.is_relative_to(ROOT)):
            sys.exit(f"error: {source.relative_to(ROOT)} links to {match['path']}, which does not exist")
        if target in pages:
            name = pages[target] + anchor
        elif target.is_file() and target.is_relative_to(DOCS):
            name = target.relative_to(DOCS).as_posix()
        elif project.REPOSITORY:
            return project.file_url(target.relative_to(ROOT).as_posix()) + anchor
        else:
            name = copy_source(target, directory)
        return posixpath.relpath(name, posixpath.dirname(pages[source]) or ".")

    return project.CODE_OR_LINK.sub(replace, source.read_text(encoding="utf-8"))


def copy_source(source: Path, directory: Path) -> str:
    """Copies a file or directory listing as plain text and returns its path in the site."""
    # Servers hide names that begin with a dot.
    name = f"source/{source.relative_to(ROOT).as_posix()}.txt".replace("/.", "/_")
    content = "\n".join(sorted(os.listdir(source))).encode() if source.is_dir() else source.read_bytes()
    (directory / name).parent.mkdir(parents=True, exist_ok=True)
    (directory / name).write_bytes(codecs.BOM_UTF8 + content)
    return name


if __name__ == "__main__":
    main()
