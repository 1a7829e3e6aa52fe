"""Responds with the installed version of the distribution that `NAME` names."""

import os
from importlib.metadata import version


def build():
    def app(environ, start_response):
        start_response("200 OK", [])
        return [version(os.environ["NAME"]).encode()]

    return app
