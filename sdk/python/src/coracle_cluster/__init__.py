"""Coracle clusters for tests. Use `Cluster` directly or through the pytest fixtures in `plugin`."""

from ._binary import find_binary
from ._cluster import Cluster
from ._errors import ApiError, CoracleError

__all__ = ["ApiError", "Cluster", "CoracleError", "find_binary"]
