"""The steps of `coracle build` that run in the embedded interpreter, because bytecode depends on its version.

Each step reads /in and writes /out, which becomes an image layer. It gets the JSON in /step/request, and its result
becomes /step/response.
"""

import csv
import importlib.metadata
import importlib.util
import json
import marshal
import re
import shutil
import sys
import traceback
import warnings
import zipfile
from pathlib import Path

sys.path[:] = ["/", "/stdlib"]
sys.modules["encodings"].__path__[:] = ["/stdlib/encodings"]

from coracle_build import imports, start, static_files  # noqa: E402
from coracle_build.sources import Sources  # noqa: E402
from coracle_runtime import command, importer  # noqa: E402

INPUT, OUTPUT, STEP = Path("/in"), Path("/out"), Path("/step")
# The flags of a .pyc file that is checked against the hash of its source (PEP 552). A mount can replace the source.
CHECKED_HASH = (3).to_bytes(4, "little")
# The modules that Django loads by name.
DJANGO_MODULES = re.compile(r"(^|/)(admin|apps|models|settings|urls)(/__init__)?\.py$")


def stdlib():
    """Packs the standard library, and the tzdata wheel in /in."""
    source = Path("/stdlib")
    with zipfile.ZipFile(output(importer.STDLIB), "w") as archive:
        for path in files(source):
            archive.writestr(zipfile.ZipInfo(str(path.relative_to(source))), path.read_bytes(), zipfile.ZIP_DEFLATED)
    compile_library(source, importer.STDLIB)
    output(importer.TZDATA).write_bytes(next(INPUT.glob("tzdata-*.whl")).read_bytes())


def survey():
    """Lists the installed distributions, with their files and their extension modules."""
    root = output(importer.PACKAGES)
    distributions = []
    for directory, paths in installed(root):
        name, _, version = directory.name.removesuffix(".dist-info").partition("-")
        distribution = {"name": name, "version": version, "files": paths}
        distribution["extensions"] = sorted(imports.native_modules(paths))
        distribution["needs_extension"] = imports.needs_extension(root, paths)
        distributions.append(distribution)
    return distributions


def dependencies(unavailable):
    """Compiles the installed packages. `unavailable` maps the modules that are missing to their distributions.

    Returns the same for all modules that need those, and the names of the console scripts.
    """
    root = output(importer.PACKAGES)
    paths = [str(path.relative_to(root)) for path in files(root)]
    broken = dict(unavailable)
    imports.spread(root, paths if broken else [], broken)
    for path in paths:
        # gettext reads only compiled catalogs.
        if re.search(r"\.(so[.\d]*|dylib)$|/LC_MESSAGES/.*\.po$", path):
            (root / path).unlink()
    shutil.rmtree(root / "bin", ignore_errors=True)
    compile_library(root, importer.PACKAGES)

    entry_points = (
        entry for package in importlib.metadata.distributions(path=[root]) for entry in package.entry_points
    )
    scripts = {entry.name: f"{entry.module}:{entry.attr}" for entry in entry_points if entry.group == "console_scripts"}
    output(command.SCRIPTS).write_text(json.dumps(scripts, sort_keys=True))
    return {"broken": broken, "scripts": list(scripts)}


def installed(root):
    for record in sorted(root.glob("*.dist-info/RECORD")):
        rows = csv.reader(record.read_text().splitlines())
        yield (
            record.parent,
            [row[0] for row in rows if row and not row[0].startswith("..") and (root / row[0]).is_file()],
        )


def application(directory, needs_web, web):
    """Compiles the sources that changed since the previous build, and plans the last step of the `web` process.

    `directory` is where the project is in the image.
    """
    stale = set(files(OUTPUT))
    for path in files(INPUT):
        name, source = str(directory / path.relative_to(INPUT)), path.read_bytes()
        target = output(importlib.util.cache_from_source(name))
        header = importlib.util.MAGIC_NUMBER + CHECKED_HASH + importlib.util.source_hash(source)
        if target not in stale or not target.read_bytes().startswith(header):
            try:
                code = compile(source, name, "exec")
            except SyntaxError as error:
                error.filename = str(path.relative_to(INPUT))
                sys.exit("".join(traceback.format_exception_only(error)).rstrip())
            partial = output("/partial")
            partial.write_bytes(header + marshal.dumps(code))
            partial.replace(target)
        stale.discard(target)
    for path in stale:
        path.unlink(missing_ok=True)
    sources = Sources(INPUT)
    for name in sources.top_level_modules():
        if name in sys.modules and name in sys.stdlib_module_names:
            print(f"warning: `import {name}` imports the standard library's module, not the project's", file=sys.stderr)
    return start.plan_web(sources, web) if needs_web else None


def check(processes, broken, scripts):
    """Returns the obstacles in the start commands, and where the project uses distributions that are unavailable."""
    sources = Sources(INPUT)
    steps = [(process, step) for process, steps in processes.items() for step in steps]
    obstacles = [start.check_program(sources, process, step, scripts) for process, step in steps]
    entry_files = [path for _, step in steps for path in start.entry_files(sources, step)]
    if sources.django_project():
        entry_files += [path for path in files(INPUT) if DJANGO_MODULES.search(str(path.relative_to(INPUT)))]
    uses = imports.uses_of(sources, entry_files, broken) if broken else {}
    return {"obstacles": list(filter(None, obstacles)), "uses": uses}


def compile_library(source, location):
    """Writes the bytecode archive that `importer.Archive` reads."""
    index, preloaded = {}, {getattr(module, "__file__", None) for module in sys.modules.values()}
    with output(location + importer.ARCHIVE_SUFFIX).open("wb") as archive, warnings.catch_warnings(action="ignore"):
        offset = archive.write(bytes(importer.HEADER_BYTES))
        for path in (path for path in files(source) if path.suffix == ".py"):
            name = f"{location}/{path.relative_to(source)}"
            if name in preloaded:
                index[name] = None
                continue
            try:
                size = archive.write(marshal.dumps(compile(path.read_bytes(), name, "exec")))
            except SyntaxError:
                # Packages contain templates and files for other versions. Importing one reports the error.
                continue
            index[name] = offset, size
            offset += size
        archive.write(marshal.dumps(index))
        archive.seek(0)
        archive.write(offset.to_bytes(importer.HEADER_BYTES))


def files(root):
    return sorted(directory / name for directory, _, names in root.walk() for name in names)


def output(location):
    path = OUTPUT / location.lstrip("/")
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


STEPS = {step.__name__: step for step in (stdlib, survey, dependencies, application, check, static_files.collect)}
response = STEPS[sys.argv[1]](**json.loads((STEP / "request").read_text()))
(STEP / "response").write_text(json.dumps(response))
