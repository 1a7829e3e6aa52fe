"""A PostgreSQL client that takes the place of libpq for psycopg 3. See decision 70.

`driver`, `connection` and `cancel` have the classes that psycopg calls. The other modules do not depend on psycopg:
`startup` connects and `session` runs queries, both over a `transport`. None is loaded until psycopg is imported.
"""

import importlib
import sys
from importlib.machinery import ModuleSpec

from ..hooks import after_import

# The module that would load libpq. psycopg uses it if neither psycopg-c nor psycopg-binary is installed.
REPLACED_MODULE = "psycopg.pq.pq_ctypes"


class Error(Exception):
    """A failure of the client or the connection. Errors in SQL statements are results instead."""


def install():
    sys.meta_path.insert(0, DriverImporter)
    after_import("psycopg_pool.pool", lambda module: importlib.import_module(".pool", __name__).patch_pool(module))


class DriverImporter:
    @classmethod
    def find_spec(cls, name, path=None, target=None):
        return ModuleSpec(name, cls) if name == REPLACED_MODULE else None

    @staticmethod
    def create_module(spec):
        return None

    @staticmethod
    def exec_module(module):
        sys.modules[REPLACED_MODULE] = importlib.import_module(".driver", __name__)
