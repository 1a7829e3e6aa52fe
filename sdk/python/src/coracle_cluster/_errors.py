"""What this package raises."""


class CoracleError(Exception):
    """The cluster cannot do what was asked. The message says why."""


class ApiError(CoracleError):
    """The API server refused a request. `code` and `reason` are those of its Status."""

    def __init__(self, message: str, code: int = 0, reason: str = ""):
        super().__init__(message)
        self.code = code
        self.reason = reason
