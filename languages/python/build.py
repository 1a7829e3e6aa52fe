"""The steps of `coracle build` that run in the embedded interpreter, because bytecode depends on its version.

Each step reads /in and writes /out, which becomes an image layer. None runs application code or dependencies.
"""

import ast
import csv
import importlib.util
import marshal
import re
import shutil
import symtable
import sys
import traceback
import warnings
import zipfile
from pathlib import Path

from coracle_runtime import entry_point, importer

INPUT, OUTPUT = Path("/in"), Path("/out")
# The modules that can contain the application, in order of preference.
MODULES = ("app", "wsgi", "main", "asgi", "app.main")
# The flags of a .pyc file that is checked against the hash of its source (PEP 552). A mount can replace the source.
CHECKED_HASH = (3).to_bytes(4, "little")


def stdlib():
    """Packs the standard library, and the tzdata wheel in /in."""
    source = Path("/stdlib")
    with zipfile.ZipFile(output(importer.STDLIB), "w") as archive:
        for path in files(source):
            archive.writestr(zipfile.ZipInfo(str(path.relative_to(source))), path.read_bytes(), zipfile.ZIP_DEFLATED)
    compile_library(source, importer.STDLIB)
    output(importer.TZDATA).write_bytes(next(INPUT.glob("tzdata-*.whl")).read_bytes())


def dependencies():
    """Compiles the installed packages, and lists those that need a native extension in /in/native."""
    root, native = output(importer.PACKAGES), []
    for record in sorted(root.glob("*.dist-info/RECORD")):
        paths = [row[0] for row in csv.reader(record.read_text().splitlines()) if row and not row[0].startswith("..")]
        if needs_extension(root, paths):
            native.append(record.parent.name.partition("-")[0])
        for path in paths:
            # gettext reads only compiled catalogs.
            if re.search(r"\.(so[.\d]*|dylib)$|/LC_MESSAGES/.*\.po$", path):
                (root / path).unlink(missing_ok=True)
    shutil.rmtree(root / "bin", ignore_errors=True)
    compile_library(root, importer.PACKAGES)
    (INPUT / "native").write_text(", ".join(native))


def application(entry=None):
    """Compiles the sources that changed since the previous build, and records the entry point."""
    stale = set(files(OUTPUT))
    for path in files(INPUT):
        name, source = f"/{path.relative_to(INPUT)}", path.read_bytes()
        target = output(importlib.util.cache_from_source(name))
        header = importlib.util.MAGIC_NUMBER + CHECKED_HASH + importlib.util.source_hash(source)
        if target not in stale or not target.read_bytes().startswith(header):
            try:
                code = compile(source, name, "exec")
            except SyntaxError as error:
                error.filename = name[1:]
                sys.exit("".join(traceback.format_exception_only(error)).rstrip())
            partial = output("/partial")
            partial.write_bytes(header + marshal.dumps(code))
            partial.replace(target)
        stale.discard(target)
    for path in stale:
        path.unlink(missing_ok=True)
    for name in top_level_modules():
        if name in sys.modules and name in sys.stdlib_module_names:
            print(f"warning: `import {name}` imports the standard library's module, not the project's", file=sys.stderr)
    entry = entry or detect()
    try:
        entry_point.parse(entry)
    except ValueError as error:
        sys.exit(str(error))
    output(entry_point.FILE).write_text(entry)


def detect():
    if manage := source_of("manage"):
        settings = re.search(rb"""DJANGO_SETTINGS_MODULE["'][\s,\]=]+["'](\w+)""", manage)
        for module in (f"{settings[1].decode()}.{name}" for name in ("wsgi", "asgi") if settings):
            if source_of(module):
                return module
    for module in filter(defines_application, MODULES):
        return module
    found = []
    for package in (name for name in top_level_modules() if not name.startswith(("test", "conftest"))):
        modules = [package, *(f"{package}.{module}" for module in MODULES)]
        found += list(filter(defines_application, modules))[:1]
    if len(found) != 1:
        problem = f"found several: {', '.join(found)}" if found else "no module defines `app` or `create_app`"
        sys.exit(
            f'failed to find the application: {problem}\nhint: set entry-point = "module:attribute" in coracle.toml'
        )
    return found[0]


def defines_application(module):
    symbols = symtable.symtable(source_of(module), module, "exec").get_symbols()
    return any(it.get_name() in entry_point.NAMES and (it.is_assigned() or it.is_imported()) for it in symbols)


def source_of(module):
    stem = module.replace(".", "/")
    paths = (INPUT / root / (stem + suffix) for root in ("", "src") for suffix in ("/__init__.py", ".py"))
    return next((path.read_bytes() for path in paths if path.is_file()), b"")


def top_level_modules():
    return sorted({path.stem for path in (*INPUT.glob("*"), *INPUT.glob("src/*"))} - {"src"})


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


def needs_extension(root, paths):
    """Whether a public module of a distribution imports a native extension without a fallback."""
    sources = {module_name(path): path for path in paths if path.endswith(".py")}
    broken = {module_name(path) for path in paths if path.endswith(".so") and not re.search(r"__mypyc|\.libs/", path)}
    broken -= sources.keys()
    if not broken:
        return False
    required, optional = {module: set() for module in sources}, set()
    for module, path in sources.items():
        try:
            with warnings.catch_warnings(action="ignore"):
                statements = ast.parse((root / path).read_bytes()).body
        except SyntaxError:
            continue
        for name, is_required in imports(statements, path.split("/")[:-1], True):
            (required[module] if is_required else optional).add(name)
    while more := {module for module, names in required.items() if names & broken} - broken:
        broken |= more
    public = (module for module in broken if not re.search(r"(^|\.)(_|test)", module))
    return any("." not in module or module not in optional for module in public)


def imports(statements, package, is_required):
    """Yields the name of each imported module, and whether the statements fail without it."""
    for node in statements:
        if isinstance(node, ast.Import):
            yield from ((alias.name, is_required) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parent = package[: len(package) + 1 - node.level] if node.level else []
            module = ".".join(filter(None, [*parent, node.module]))
            yield module, is_required
            yield from ((f"{module}.{alias.name}", is_required) for alias in node.names)
        else:
            raises = isinstance(node, ast.Try) and all(isinstance(it.body[-1], ast.Raise) for it in node.handlers)
            for block in ("body", "orelse", "handlers"):
                yield from imports(getattr(node, block, ()), package, is_required and raises)


def module_name(path):
    return path.partition(".")[0].removesuffix("/__init__").replace("/", ".")


def files(root):
    return sorted(directory / name for directory, _, names in root.walk() for name in names)


def output(location):
    path = OUTPUT / location.lstrip("/")
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


sys.path[:] = ["/stdlib"]
sys.modules["encodings"].__path__[:] = ["/stdlib/encodings"]
{"stdlib": stdlib, "dependencies": dependencies, "application": application}[sys.argv[1]](*sys.argv[2:])
