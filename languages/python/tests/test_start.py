"""Tests how the build reads start commands, finds the application, and finds imports that need native code."""

import shlex

import pytest
from coracle_build import imports, start
from coracle_build.sources import Sources
from coracle_runtime import servers


@pytest.fixture
def project(tmp_path):
    def create(files):
        for name, content in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(content)
        return Sources(tmp_path)

    return create


def step(command):
    return {"args": shlex.split(command), "directory": None}


@pytest.mark.parametrize(
    ("command", "application", "is_asgi", "ignored"),
    [
        ("gunicorn shop.wsgi --log-file -", "shop.wsgi", False, ["log-file"]),
        ("gunicorn -w4 --preload -b :80 'shop:create()'", "shop:create()", False, ["preload", "workers"]),
        ("uv run --frozen python -m gunicorn -k uvicorn.workers.UvicornWorker -w 2 a:b", "a:b", True, []),
        (".venv/bin/waitress-serve --port=80 --call shop:create", "shop:create()", False, []),
        ("daphne -b 0.0.0.0 --access-log - shop.asgi:app", "shop.asgi:app", True, ["access-log"]),
        ("uvicorn --reload main:app", "main:app", True, ["reload"]),
    ],
)
def test_reads_the_command_of_a_server(command, application, is_asgi, ignored):
    server = servers.parse(servers.unwrap(shlex.split(command)), {}.get)
    assert (server.application, server.is_asgi, server.ignored_settings()) == (application, is_asgi, ignored)


def test_reads_the_configuration_of_gunicorn_without_running_it():
    config = "env = f()\nwsgi_app = 'a:b'\nworkers = os.cpu_count()\nraw_env = ['A=1']\ndef post_fork(): pass"
    server = servers.parse(["gunicorn", "-e", "B=2"], {"gunicorn.conf.py": config}.get)
    assert (server.application, server.ignored_settings()) == ("a:b", ["post_fork", "workers"])
    assert server.settings["env"] == ["A=1", "B=2"]
    with pytest.raises(ValueError, match="expected a literal"):
        servers.parse(["gunicorn", "-c", "c.py"], {"c.py": "worker_class = choose()"}.get)
    with pytest.raises(ValueError, match="does not exist"):
        servers.parse(["gunicorn", "-c", "c.py"], {}.get)


@pytest.mark.parametrize(
    ("files", "command"),
    [
        ({"app.py": "from flask import Flask\napp = Flask('a')"}, "gunicorn app:app"),
        ({"main.py": "import fastapi\napp = fastapi.FastAPI()"}, "uvicorn main:app"),
        ({"main.py": "from web import app", "web.py": "from starlette import x\napp = 1"}, "uvicorn main:app"),
        ({"app.py": "async def app(scope, receive, send): pass"}, "uvicorn app:app"),
        ({"src/shop/__init__.py": "import quart\ndef create_app(): pass"}, "uvicorn shop:create_app --factory"),
        (
            {"manage.py": "x('DJANGO_SETTINGS_MODULE', 'a.b')", "a/wsgi.py": "application = 1"},
            "gunicorn a.wsgi:application",
        ),
    ],
)
def test_detects_the_application(project, files, command):
    plan = start.plan_web(project(files), None)
    assert (plan["command"], plan["is_served"]) == (command, command.startswith("gunicorn"))


def test_development_server_is_replaced_with_its_settings(project):
    sources = project({"manage.py": "x('DJANGO_SETTINGS_MODULE', 'a.dev')", "a/wsgi.py": "application = 1"})
    plan = start.plan_web(sources, step("python manage.py runserver --noreload --settings a.live 0:80"))
    assert plan["command"] == "gunicorn a.wsgi:application --env=DJANGO_SETTINGS_MODULE=a.live"


def test_reports_programs_that_do_not_exist(project):
    sources = project({"manage.py": ""})
    for command in ("python3.12 x.py", "./manage.py migrate", "poetry run alembic upgrade head"):
        assert start.check_program(sources, "release", step(command), ["alembic"]) is None
    for command in ("bash start.sh", "./other.py", "celery worker"):
        assert command.split()[0] in start.check_program(sources, "release", step(command), [])["reason"]


def test_extension_with_a_fallback_is_not_needed(project):
    fallback = "try:\n    from .fast import *\nexcept ImportError:\n    pass"
    sources = project(
        {"a/__init__.py": fallback, "a/fast.py": "from . import _c", "b/__init__.py": "from ._c import x"}
    )
    assert not imports.needs_extension(sources.root, ["a/__init__.py", "a/fast.py", "a/_c.abi3.so"])
    assert imports.needs_extension(sources.root, ["b/__init__.py", "b/_c.abi3.so"])


def test_only_an_import_at_startup_is_fatal(project):
    files = {
        "app.py": "import views\ndef f():\n    import lazy",
        "views.py": "import wrapper.x",
        "tool.py": "import other",
    }
    sources = project(files | {"lib/wrapper/__init__.py": "from native import x"})
    broken = {"native": "one", "lazy": "two", "other": "three"}
    imports.spread(sources.root / "lib", ["wrapper/__init__.py"], broken)
    uses = imports.uses_of(sources, start.entry_files(sources, step("gunicorn app:app")), broken)
    assert {name: use["is_fatal"] for name, use in uses.items()} == {"one": True, "two": False, "three": False}
    assert uses["one"]["file"] == "views.py"
