"""A Coracle cluster for tests: `Cluster` starts one, and pytest finds the fixtures of `plugin`."""

from ._binary import find_binary
from ._cluster import Cluster
from ._errors import ApiError, CoracleError

__all__ = ["ApiError", "Cluster", "CoracleError", "find_binary"]
