"""The asyncio event loop: the standard selector loop, without the need for threads."""

import asyncio
import collections
import contextvars
import selectors
import signal
import time
from asyncio.selector_events import BaseSelectorEventLoop

from . import signals, threads

# A job that waits for the loop stays on the stack while others start. Beyond this many, queued jobs run one by one.
OVERLAPPING_JOBS_MAX = 8
# How long a busy loop leaves new connections to the other processes that share its listener.
ACCEPT_DELAY_SECONDS = 0.05


def patch_asyncio(module):
    # componentize-py marks its loop for WASI 0.3 as running at all times.
    module._set_running_loop(None)
    module.set_event_loop(None)
    module.EventLoop = module.SelectorEventLoop = EventLoop
    module.unix_events._DefaultEventLoopPolicy._loop_factory = EventLoop


def resolve(future, result):
    if not future.done():
        future.set_result(result)


class Selector(selectors.PollSelector):
    def select(self, timeout=None):
        if self._fd_to_key:
            return super().select(timeout)
        # libc cannot poll without descriptors.
        if signals.stop:
            timeout = signals.CHECK_SECONDS if timeout is None else min(timeout, signals.CHECK_SECONDS)
        if timeout is None:
            raise RuntimeError("deadlock: every task is waiting, and no timer or I/O can wake one")
        if timeout > 0:
            signals.uninterrupted_sleep(timeout)
        signals.deliver()
        return []


class EventLoop(BaseSelectorEventLoop):
    shares_listeners = False

    def __init__(self):
        self.jobs = collections.deque()
        self.busy_since = None
        super().__init__(Selector())

    def run_until(self, is_done, timeout=None):
        """Runs until `is_done()`, the timeout, or until nothing can happen anymore. Jobs may call this."""
        outer = asyncio._get_running_loop()
        is_nested = self.is_running()
        if is_nested:
            asyncio._set_running_loop(self)
        else:
            self._run_forever_setup()
        timer = None if timeout is None else self.call_later(timeout, lambda: timer.cancel())
        try:
            while not (is_done() or (timer and timer.cancelled()) or self.is_idle(timer)):
                self._run_once()
        finally:
            if timer:
                timer.cancel()
            if is_nested:
                asyncio._set_running_loop(outer)
            else:
                self._run_forever_cleanup()

    def is_idle(self, ignored):
        if self._ready or self.jobs or self._selector.get_map():
            return False
        return all(timer is ignored or timer.cancelled() for timer in self._scheduled)

    def run_in_executor(self, executor, func, *args):
        self._check_closed()
        future = self.create_future()
        self.jobs.append((future, executor or self._default_executor, func, args))
        return future

    def _run_once(self):
        # Jobs run between iterations, where the loop can be entered again.
        if not self.jobs:
            return super()._run_once()
        future, executor, func, args = self.jobs.popleft()
        if future.done():
            return
        held = []
        if len(threads.paused_loops) >= OVERLAPPING_JOBS_MAX:
            held, self.jobs = self.jobs, collections.deque()
        try:
            resolve(future, contextvars.Context().run(threads.run_as_worker, self, executor, func, *args))
        except BaseException as error:
            if not future.done():
                future.set_exception(error)
        self.jobs.extendleft(reversed(held))

    async def shutdown_default_executor(self, timeout=None):
        """There are no threads to join."""

    def add_signal_handler(self, number, callback, *args):
        signal.signal(number, lambda *_: self.call_soon(callback, *args))

    def remove_signal_handler(self, number):
        return callable(signal.signal(number, signal.SIG_DFL))

    def _accept_connection(self, factory, sock, context=None, server=None, backlog=100, *timeouts):
        if self.shares_listeners:
            # The work that is queued might block this process, while another one is idle.
            now = time.monotonic()
            self.busy_since = self.busy_since or now
            if (self._ready or self.jobs) and now < self.busy_since + ACCEPT_DELAY_SECONDS:
                return
            self.busy_since = None
            # The base class accepts one more connection than this.
            backlog = 0
        super()._accept_connection(factory, sock, context, server, backlog, *timeouts)

    def _process_events(self, events):
        if not events:
            self.busy_since = None
        super()._process_events(events)

    def _make_self_pipe(self):
        """Only threads and signals need a pipe to wake the loop."""

    _close_self_pipe = _write_to_self = _make_self_pipe
