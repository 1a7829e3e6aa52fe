"""psycopg's `PGcancel` and `PGcancelConn`, which cancel a running statement over a second connection."""

from psycopg.errors import OperationalError
from psycopg.pq._enums import ConnStatus, PollingStatus

from . import Error
from .errors import FINISHED_MESSAGE, readable, translate_errors
from .protocol import to_bytes


class PGcancel:
    def __init__(self, canceler):
        self.canceler = canceler

    def free(self):
        self.canceler = None

    @translate_errors
    def cancel(self):
        if not self.canceler:
            raise OperationalError("failed to cancel: the object has been freed")
        self.canceler.run(self.canceler.cancel())


class PGcancelConn:
    def __init__(self, canceler):
        self.canceler = canceler
        self.reset()

    def __del__(self):
        self.finish()

    def reset(self):
        self.check_not_finished()
        self.canceler.transport.close()
        self.steps = self.canceler.cancel()
        self.status = ConnStatus.ALLOCATED
        self.error_message = b""

    def start(self):
        if self.poll() == PollingStatus.FAILED:
            raise OperationalError(f"failed to cancel: {self.get_error_message()}")

    def blocking(self):
        self.check_not_finished()
        try:
            self.canceler.run(self.steps)
        except Error as error:
            self.fail(error)
            raise OperationalError(f"failed to cancel: {error}") from None
        self.status = ConnStatus.OK

    def poll(self):
        self.check_not_finished()
        if self.status == ConnStatus.BAD:
            return PollingStatus.FAILED
        try:
            wanted = next(self.steps, PollingStatus.OK)
        except Error as error:
            self.fail(error)
            return PollingStatus.FAILED
        self.status = ConnStatus.OK if wanted == PollingStatus.OK else ConnStatus.STARTED
        return wanted

    @property
    def socket(self):
        self.check_not_finished()
        if not self.canceler.transport.socket:
            raise OperationalError("the cancel connection is not open")
        return self.canceler.transport.socket.fileno()

    def get_error_message(self, encoding="utf-8"):
        return readable(self.error_message, encoding)

    def finish(self):
        if self.canceler:
            self.canceler.transport.close()
        self.canceler = None
        self.status = ConnStatus.BAD
        self.error_message = FINISHED_MESSAGE

    def fail(self, error):
        self.status = ConnStatus.BAD
        self.error_message = to_bytes(f"{error}\n")

    def check_not_finished(self):
        if not self.canceler:
            raise OperationalError("the cancel connection is closed")
