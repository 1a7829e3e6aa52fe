"""Exception types."""


class CoracleError(Exception):
    """A cluster operation failed."""


class ApiError(CoracleError):
    """The API server rejected a request. `code` and `reason` come from the returned Status."""

    def __init__(self, message: str, code: int = 0, reason: str = ""):
        super().__init__(message)
        self.code = code
        self.reason = reason
