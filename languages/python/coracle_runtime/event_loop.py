"""The asyncio event loop: the standard selector loop, which also waits for HTTP messages and needs no threads."""

import asyncio
import collections
import contextvars
import selectors
from asyncio.selector_events import BaseSelectorEventLoop

from . import channels, threads, tls

# libc hides the pollables of sockets, so the loop takes turns of this length while it waits for both kinds.
TURN_SECONDS = 0.002
# A job that waits for the loop stays on the stack while others start. Beyond this many, queued jobs run one by one.
OVERLAPPING_JOBS_MAX = 8


def patch_asyncio(module):
    # componentize-py marks its loop for WASI 0.3 as running at all times.
    module._set_running_loop(None)
    module.set_event_loop(None)
    module.EventLoop = module.SelectorEventLoop = EventLoop
    module.unix_events._DefaultEventLoopPolicy._loop_factory = EventLoop


async def wait(channel, timeout):
    """Suspends the current task until a channel is ready or closed."""
    loop = asyncio.get_running_loop()
    future, waiting = loop.create_future(), loop._selector.waiting
    waiting[future] = channel
    timer = None if timeout is None else loop.call_later(timeout, resolve, future, False)
    try:
        if not await future:
            raise TimeoutError("timed out")
    finally:
        del waiting[future]
        if timer:
            timer.cancel()


def resolve(future, result):
    if not future.done():
        future.set_result(result)


class Selector(selectors.PollSelector):
    def __init__(self):
        super().__init__()
        # Futures, and the channels that they wait for.
        self.waiting = {}

    def select(self, timeout=None):
        events = []
        if self._fd_to_key:
            if not self.waiting:
                return super().select(timeout)
            events = super().select(0)
            timeout = 0 if events or timeout == 0 else TURN_SECONDS
        if not self.waiting and timeout is None:
            raise RuntimeError("deadlock: every task is waiting, and no timer or I/O can wake one")
        if self.waiting or timeout:
            futures = list(self.waiting)
            for index in channels.select(self.waiting.values(), timeout):
                resolve(futures[index], True)
        return events


class EventLoop(BaseSelectorEventLoop):
    def __init__(self):
        self.jobs = collections.deque()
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
        if self._ready or self.jobs or self._selector.waiting or self._selector.get_map():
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

    def _make_ssl_transport(self, *args, **kwargs):
        tls.reject_socket()

    def _make_self_pipe(self):
        """Only threads and signals need a pipe to wake the loop."""

    _close_self_pipe = _write_to_self = _make_self_pipe
