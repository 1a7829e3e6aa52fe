"""Finds the modules that cannot be imported without a native extension, by reading import statements."""

import ast
import enum
import re
import warnings


class Need(enum.IntEnum):
    # The file has a fallback.
    OPTIONAL = 0
    # The import is in a function or under a condition.
    SOMETIMES = 1
    # The file fails to load without it.
    ALWAYS = 2


def native_modules(paths):
    """Returns the extension modules among the files of a distribution that have no Python version."""
    sources = {module_name(path) for path in paths if path.endswith(".py")}
    libraries = (path for path in paths if path.endswith(".so") and not re.search(r"__mypyc|\.libs/", path))
    return {module_name(path) for path in libraries} - sources


def spread(root, paths, broken):
    """Adds the modules among `paths` that need one in `broken`, which maps modules to the distribution at fault.

    Returns the names that those files import only conditionally or with a fallback.
    """
    unread = {path: (root / path).read_bytes() for path in paths if path.endswith(".py")}
    required = {}
    optional = set()
    searched = set()
    while packages := {module.partition(".")[0] for module in broken} - searched:
        searched |= packages
        # Parsing is slow, so it is limited to the files that can refer to those packages.
        mention = re.compile(rb"(?:from|import)\s[^\n#]*\b(?:%s)\b" % "|".join(map(re.escape, packages)).encode())
        names = [package.encode() for package in packages]
        for path, source in list(unread.items()):
            is_inside = path.partition("/")[0] in packages
            if is_inside or (any(name in source for name in names) and mention.search(source)):
                del unread[path]
                imported = imports_of(source, path)
                required[module_name(path)] = [name for name, need in imported if need is Need.ALWAYS]
                optional.update(name for name, need in imported if need is not Need.ALWAYS)
        while more := {module: cause for module, cause in causes(required, broken) if module not in broken}:
            broken |= more
    return optional


def causes(required, broken):
    for module, names in required.items():
        if cause := next(filter(None, (cause_of(name, broken) for name in names)), None):
            yield module, cause


def cause_of(name, broken):
    """Importing a module also imports the packages that contain it."""
    while name and name not in broken:
        name = name.rpartition(".")[0]
    return broken.get(name)


def needs_extension(root, paths):
    """Whether a public module of a distribution imports one of its extensions without a fallback."""
    broken = dict.fromkeys(native_modules(paths), "self")
    if not broken:
        return False
    optional = spread(root, paths, broken)
    public = (module for module in broken if not re.search(r"(^|\.)(_|test)", module))
    return any("." not in module or module not in optional for module in public)


def imports_of(source, path):
    """Returns each name that a file imports, with its `Need`."""
    try:
        with warnings.catch_warnings(action="ignore"):
            statements = ast.parse(source).body
    except SyntaxError:
        return []
    return list(imports(statements, path.split("/")[:-1], Need.ALWAYS))


def imports(statements, package, need):
    for node in statements:
        if isinstance(node, ast.Import):
            yield from ((alias.name, need) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parent = package[: len(package) + 1 - node.level] if node.level else []
            module = ".".join(filter(None, [*parent, node.module]))
            yield module, need
            yield from ((f"{module}.{alias.name}", need) for alias in node.names)
        else:
            inner = min(need, Need.SOMETIMES)
            if isinstance(node, ast.Try):
                raises = all(isinstance(handler.body[-1], ast.Raise) for handler in node.handlers)
                inner = need if raises else Need.OPTIONAL
            for block in ("body", "orelse", "handlers"):
                yield from imports(getattr(node, block, ()), package, inner)


def module_name(path):
    return path.partition(".")[0].removesuffix("/__init__").replace("/", ".")


def uses_of(sources, entry_files, broken):
    """Maps each distribution that the project's modules need to one of them, and to whether the start then fails."""
    imported = {}
    for path in sorted(sources.root.rglob("*.py")):
        name = str(path.relative_to(sources.root))
        imported[path] = imports_of(path.read_bytes(), name.removeprefix("src/"))

    loaded = set()
    pending = list(entry_files)
    while pending:
        path = pending.pop()
        if path not in loaded:
            loaded.add(path)
            directory = path.parent.relative_to(sources.root)
            for name in (name for name, need in imported[path] if need is Need.ALWAYS):
                parts = name.split(".")
                packages = (".".join(parts[: count + 1]) for count in range(len(parts)))
                pending += filter(None, (sources.path_of(package, directory) for package in packages))

    uses = {}
    for path, names in imported.items():
        for name, need in names:
            cause = need is not Need.OPTIONAL and cause_of(name, broken)
            is_fatal = need is Need.ALWAYS and path in loaded
            if cause and not sources.path_of(name) and (cause not in uses or is_fatal > uses[cause]["is_fatal"]):
                uses[cause] = {"file": str(path.relative_to(sources.root)), "module": name, "is_fatal": is_fatal}
    return uses
