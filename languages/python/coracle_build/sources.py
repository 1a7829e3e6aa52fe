"""Finds the modules and the web application of a project, without running its code."""

import ast
import re
import symtable

from coracle_runtime.entry_point import NAMES

# The modules that can contain the application, in order of preference.
MODULES = ("app", "wsgi", "main", "asgi", "app.main")
ASGI_FRAMEWORKS = re.compile(
    rb"^\s*(from|import)\s+(blacksheep|django\.core\.asgi|falcon\.asgi|fastapi|fasthtml|litestar|quart|starlette)\b",
    re.MULTILINE,
)
WSGI_FRAMEWORKS = re.compile(rb"^\s*(from|import)\s+(bottle|django\.core\.wsgi|flask|pyramid)\b", re.MULTILINE)


class Sources:
    """The `.py` files below `root`. Modules are imported from there and from `src`."""

    def __init__(self, root):
        self.root = root

    def path_of(self, module, directory=""):
        stem = module.replace(".", "/")
        roots = (directory, "", "src")
        paths = (self.root / root / (stem + suffix) for root in roots for suffix in ("/__init__.py", ".py"))
        return next((path for path in paths if path.is_file()), None)

    def read(self, module):
        path = self.path_of(module)
        return path.read_bytes() if path else b""

    def top_level_modules(self):
        return sorted({path.stem for path in (*self.root.glob("*"), *self.root.glob("src/*"))} - {"src"})

    def django_project(self):
        """The package with the settings that `manage.py` names."""
        settings = re.search(rb"""DJANGO_SETTINGS_MODULE["'][\s,\]=]+["'](\w+)""", self.read("manage"))
        return settings and settings[1].decode()

    def detect_command(self):
        """Returns the start command of the only web application. Raises `LookupError` otherwise."""
        module = self.find_application()
        name = self.application_name(module)
        if not self.is_asgi(module, name):
            return f"gunicorn {module}:{name}"
        return f"uvicorn {module}:{name}" + (" --factory" if name in NAMES[2:] else "")

    def find_application(self):
        project = self.django_project()
        django = (f"{project}.wsgi", f"{project}.asgi") if project else ()
        for module in filter(self.application_name, (*django, *MODULES)):
            return module
        found = []
        for package in (name for name in self.top_level_modules() if not name.startswith(("test", "conftest"))):
            modules = [package, *(f"{package}.{module}" for module in MODULES)]
            found += list(filter(self.application_name, modules))[:1]
        if len(found) != 1:
            raise LookupError(f"found several: {', '.join(found)}" if found else "no module defines `app`")
        return found[0]

    def application_name(self, module):
        symbols = symtable.symtable(self.read(module), module, "exec").get_symbols()
        defined = {symbol.get_name() for symbol in symbols if symbol.is_assigned() or symbol.is_imported()}
        # `application` is also a common name for a package that is imported.
        return next((name for name in NAMES if name in defined and not self.is_module(module, name)), None)

    def is_module(self, module, name):
        statements = (node for node in ast.parse(self.read(module)).body if isinstance(node, ast.Import))
        return any(
            (alias.asname or alias.name.partition(".")[0]) == name for node in statements for alias in node.names
        )

    def is_asgi(self, module, name):
        source = self.read(module)
        if module.endswith(("asgi", "wsgi")):
            return module.endswith("asgi")
        for node in ast.parse(source).body:
            if isinstance(node, ast.AsyncFunctionDef | ast.FunctionDef) and node.name == name and name in NAMES[:2]:
                return isinstance(node, ast.AsyncFunctionDef)
        if ASGI_FRAMEWORKS.search(source) or WSGI_FRAMEWORKS.search(source):
            return bool(ASGI_FRAMEWORKS.search(source))
        return any(ASGI_FRAMEWORKS.search(path.read_bytes()) for path in self.root.rglob("*.py"))
