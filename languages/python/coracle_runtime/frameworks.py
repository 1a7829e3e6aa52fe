"""Provides what Flask and Django otherwise expect from a web server or from the layout of a deployment."""

import os
import sys

from .hooks import after_import


def install():
    # WASI has no permission bits, but Django sets the mask when it creates directories.
    os.umask = lambda mask: 0o022
    after_import("flask.app", move_instance_folder)
    after_import("werkzeug.serving", serve_without_threads)


def serve_without_threads(module):
    """Flask's `app.run` starts a thread for each connection. The server closes them, so it can also take turns."""
    module.ThreadedWSGIServer = module.BaseWSGIServer


def move_instance_folder(module):
    if path := os.environ.get("FLASK_INSTANCE_PATH"):
        module.Flask.auto_find_instance_path = lambda app: os.path.abspath(path)


def with_static_files(app):
    """Serves a Django project's static files, unless WhiteNoise or another wrapper may already do so."""
    if not type(app).__module__.startswith("django.core.handlers."):
        return app
    settings = sys.modules["django.conf"].settings
    if "django.contrib.staticfiles" not in settings.INSTALLED_APPS or settings.STATIC_URL in (None, "", "/"):
        return app
    if any(name.startswith(("whitenoise.", "servestatic.")) for name in settings.MIDDLEWARE):
        return app
    from django.contrib.staticfiles import handlers
    from django.core.exceptions import SuspiciousFileOperation
    from django.http import Http404, HttpResponseBadRequest
    from django.views import static

    is_wsgi = isinstance(app, handlers.WSGIHandler)

    class Handler(handlers.StaticFilesHandler if is_wsgi else handlers.ASGIStaticFilesHandler):
        def serve(self, request):
            try:
                return super().serve(request)
            except SuspiciousFileOperation:
                return HttpResponseBadRequest()
            except Http404:
                if not settings.STATIC_ROOT:
                    raise
            # Files with hashed names exist only in the output of `collectstatic`.
            return static.serve(request, self.file_path(request.path), settings.STATIC_ROOT)

    return Handler(app)
