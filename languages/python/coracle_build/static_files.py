"""Runs Django's `collectstatic` for the project in /app. No other step runs the project's code."""

import os
import runpy
import sys

from coracle_runtime import startup

PROJECT = "/app"


def collect(script, variables):
    """Returns the relative `root` of the collected files, or an `error`, or neither if there are no such files."""
    script = f"{PROJECT}/{script}"
    directory = os.path.dirname(script)
    os.environ.update(variables, PWD=directory)
    startup.prepare.cache_clear()
    startup.prepare()
    sys.path[:1] = [directory, PROJECT, f"{PROJECT}/src"]
    result = {}
    try:
        from django.core import management

        # `manage.py` selects the settings, and then calls this function.
        management.execute_from_command_line = lambda *_: result.update(root=run_command())
        runpy.run_path(script, run_name="__main__")
    except (Exception, SystemExit) as error:
        is_django = getattr(error, "name", None) != "django"
        return {"error": f"{type(error).__name__}: {error}".splitlines()[0]} if is_django else {}
    return result


def run_command():
    import django
    from django.conf import settings
    from django.core.management import call_command

    if not settings.STATIC_ROOT:
        return None
    django.setup()
    if not django.apps.apps.is_installed("django.contrib.staticfiles"):
        return None
    root = os.path.relpath(settings.STATIC_ROOT, PROJECT)
    if root.startswith("."):
        raise ValueError(f"STATIC_ROOT is not a directory in the project: {settings.STATIC_ROOT}")
    call_command("collectstatic", interactive=False, stdout=sys.stderr)
    return root
