"""Runs the work of thread pools on the only thread.

As on a worker thread, the function sees no running event loop. If it waits for the loop that started it, as
`async_to_sync` and `anyio.from_thread` do, that loop continues inside the wait.
"""

import asyncio
import contextvars
import errno
import functools
import sys
import time
import types

from . import signals

# Further nested workers fail, since a stack overflow would trap.
NESTED_WORKERS_MAX = 40
# For each function that is running as a worker, the loop that can continue while it waits, if any.
paused_loops = []


def run_as_worker(paused_loop, executor, function, *args):
    if len(paused_loops) >= NESTED_WORKERS_MAX:
        raise RecursionError("too many synchronous functions are waiting for the event loop")
    loop = asyncio._get_running_loop()
    task = loop and asyncio.current_task(loop)
    if task:
        asyncio._leave_task(loop, task)
    asyncio._set_running_loop(None)
    paused_loops.append(paused_loop)
    try:
        if hasattr(executor, "_create_worker_context") and not hasattr(executor, "_is_initialized"):
            executor._create_worker_context().initialize()
            executor._is_initialized = True
        return function(*args)
    finally:
        paused_loops.pop()
        asyncio._set_running_loop(loop)
        if task:
            asyncio._enter_task(loop, task)


def resumable_loop():
    return paused_loops[-1] if paused_loops and asyncio._get_running_loop() is None else None


def patch_executor(module):
    def submit(self, function, /, *args, **kwargs):
        if self._shutdown:
            raise RuntimeError("cannot schedule new futures after shutdown")
        future, call = module._base.Future(), functools.partial(function, *args, **kwargs)
        try:
            future.set_result(contextvars.Context().run(run_as_worker, resumable_loop(), self, call))
        except BaseException as error:
            future.set_exception(error)
        return future

    module.ThreadPoolExecutor.submit = submit


def patch_threading(threading):
    """Futures, events, semaphores and queues all wait for a condition. The original traps if it has no timeout."""

    def wait(self, timeout=None):
        if not self._is_owned():
            raise RuntimeError("cannot wait on un-acquired lock")
        started, waiter = time.monotonic(), threading.Lock()
        waiter.acquire()
        # Waiters are nested on the stack, where only the latest one can continue.
        self._waiters.appendleft(waiter)
        state = self._release_save()
        try:
            if loop := resumable_loop():
                loop.run_until(lambda: not waiter.locked(), timeout)
            # Only a signal handler can still notify the condition.
            awaits_signal = not (paused_loops or asyncio._get_running_loop())
            while waiter.locked() and (
                awaits_signal and signals.stop if timeout is None else time.monotonic() < started + timeout
            ):
                remaining = signals.CHECK_SECONDS if timeout is None else started + timeout - time.monotonic()
                time.sleep(max(0, min(remaining, signals.CHECK_SECONDS) if signals.stop else remaining))
        finally:
            self._acquire_restore(state)
            if waiter.locked():
                self._waiters.remove(waiter)
        if not waiter.locked():
            return True
        if timeout is None:
            raise RuntimeError("deadlock: waiting for another thread, but WebAssembly has only one")
        return False

    threading.Condition.wait = wait


def patch_multiprocessing(_):
    """Lets applications import servers such as Hypercorn, which Quart does without using it."""

    class SemLock:
        SEM_VALUE_MAX = 1

        def __init__(self, *args):
            raise OSError(errno.ENOSYS, "multiprocessing is not supported in WebAssembly")

    native = sys.modules["_multiprocessing"] = types.ModuleType("_multiprocessing")
    native.SemLock, native.sem_unlink = SemLock, None


def patch_anyio(backend):
    async def run_sync_in_worker_thread(cls, func, args, abandon_on_cancel=False, limiter=None):
        def work():
            # Workers can be nested, and share what is local to the thread.
            outer = vars(backend.threadlocals).copy()
            try:
                with backend.claim_worker_thread(cls, loop):
                    backend.threadlocals.current_cancel_scope = scope._parent_scope or scope
                    return context.run(func, *args)
            finally:
                vars(backend.threadlocals).clear()
                vars(backend.threadlocals).update(outer)

        loop, context = asyncio.get_running_loop(), contextvars.copy_context()
        async with limiter or cls.current_default_thread_limiter():
            with backend.CancelScope(shield=not abandon_on_cancel) as scope:
                return await loop.run_in_executor(None, work)

    if not hasattr(backend, "AsyncIOBackend"):
        raise ImportError("unsupported anyio version: expected 4 or later")
    backend.AsyncIOBackend.run_sync_in_worker_thread = classmethod(run_sync_in_worker_thread)
