"""Decides how the start commands run. A step is a dictionary with the `args` and the `directory` of one program."""

import os
import shlex

from coracle_runtime import entry_point, servers

RUNSERVER_FLAGS = {"--insecure", "--ipv6", "--noreload", "--nostatic", "--nothreading", "--skip-checks"}
OVERRIDE = "set another command under [processes] in coracle.toml"


def plan_web(sources, step):
    """Returns what the last step of the `web` process needs, where `step` is None if the project names none.

    The keys are `command`, which replaces the step's, `is_served` for the pool of instances, `needs_uvicorn`, `notes`,
    and `obstacles`.
    """
    plan = {"command": None, "is_served": False, "needs_uvicorn": False, "notes": [], "obstacles": []}
    if step is None or "runserver" in step["args"][:4]:
        try:
            plan["command"] = sources.detect_command()
        except LookupError as error:
            alternative = 'add a Procfile, or set `web = "gunicorn module:app"` under [processes] in coracle.toml'
            plan["obstacles"].append(obstacle("web process", f"failed to find the application: {error}", alternative))
            return plan
        if step:
            plan["command"] += runserver_options(step["args"])
            plan["notes"].append(f"Django's development server needs threads, so `{plan['command']}` replaces it")
        step = {"args": shlex.split(plan["command"]), "directory": None}

    try:
        server = parse_server(sources, step)
        if server:
            entry_point.parse(server.application)
    except ValueError as error:
        plan["obstacles"].append(obstacle("web process", str(error), OVERRIDE))
        return plan
    if server:
        plan["is_served"] = not server.is_asgi
        plan["needs_uvicorn"] = server.is_asgi
    if server and server.name != "uvicorn" and not plan["command"]:
        replacement = "Uvicorn" if server.is_asgi else "A pool of instances"
        ignored = ", ".join(server.ignored_settings())
        plan["notes"].append(
            f"{replacement} replaces {server.name}" + (ignored and f", without these settings: {ignored}")
        )
    return plan


def runserver_options(arguments):
    """Converts the options that select Django's settings to those of Gunicorn."""
    settings, _ = servers.split_options("runserver", [word for word in arguments if word not in RUNSERVER_FLAGS])
    options = [f"--env=DJANGO_SETTINGS_MODULE={module}" for module in settings.get("settings", ())]
    options += [f"--pythonpath={path}" for path in settings.get("pythonpath", ())]
    return "".join(f" {shlex.quote(option)}" for option in options)


def parse_server(sources, step):
    def read_file(path):
        path = directory_of(sources, step) / path.lstrip("/")
        return path.read_text() if path.is_file() else None

    return servers.parse(servers.unwrap(step["args"]), read_file)


def check_program(sources, process, step, scripts):
    """Returns the obstacle if a step's program does not exist."""
    program = servers.unwrap(step["args"])[0]
    if servers.is_python(program) or program in {*scripts, *servers.WSGI_SERVERS, *servers.ASGI_SERVERS}:
        return None
    if program.endswith(".py") and (directory_of(sources, step) / program.lstrip("/")).is_file():
        return None
    reason = f"{program} is not Python, a .py file of the project, or the script of a dependency"
    return obstacle(f"{process} process", reason, OVERRIDE)


def entry_files(sources, step):
    """Returns the project's files that a step starts with."""
    directory = os.path.relpath(directory_of(sources, step), sources.root)
    paths = []
    for word in step["args"]:
        module = word.partition(":")[0].removesuffix(".py").strip("./").replace("/", ".")
        if module and all(name.isidentifier() for name in module.split(".")):
            paths.append(sources.path_of(module, directory))
    return list(filter(None, paths))


def directory_of(sources, step):
    return sources.root / (step["directory"] or "").lstrip("/")


def obstacle(subject, reason, alternative):
    return {"subject": subject, "reason": reason, "alternative": alternative}
