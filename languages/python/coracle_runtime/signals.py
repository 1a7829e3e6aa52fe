"""Delivers the container's stop request to a command's handler for SIGTERM.

WASI cannot interrupt a program, so the handler runs when the program waits: in an event loop, a sleep, or a read from a
socket. libc hides the pollables of sockets, so those waits are divided into short ones. A program without a handler is
not affected, and the host terminates it.
"""

import os
import select
import selectors
import signal
import sys
import time

from .wasi import cli_exit, lifecycle

# The longest delay of a handler while the program waits.
CHECK_SECONDS = 0.1

# The pollable of the stop request, from when a handler is set until the request is delivered.
stop = None
checked_at = 0
uninterrupted_sleep = time.sleep


def install():
    set_handler = signal.signal

    def subscribe_and_set_handler(number, handler):
        global stop
        previous = set_handler(number, handler)
        if number == signal.SIGTERM and handler != signal.SIG_DFL and not stop:
            stop = lifecycle.subscribe()
        return previous

    signal.signal = subscribe_and_set_handler
    # libc's emulation traps for a signal without a handler.
    signal.raise_signal = raise_signal
    signal.pause = pause
    time.sleep = sleep
    select.select = interruptible_select(select.select)
    for selector in (selectors.PollSelector, selectors.SelectSelector):
        selector.select = interruptible_selector(selector.select)


def raise_signal(number):
    handler = signal.getsignal(number)
    if callable(handler):
        handler(number, sys._getframe(1))
    elif handler != signal.SIG_IGN:
        cli_exit.exit_with_code(128 + number)


def kill(pid, number):
    if pid != os.getpid():
        raise ProcessLookupError(f"no process has the ID {pid}")
    if number:
        raise_signal(number)


def deliver():
    """Runs the handler if a stop was requested. Returns whether it did."""
    global checked_at, stop
    now = time.monotonic()
    if not stop or now < checked_at + CHECK_SECONDS / 2:
        return False
    checked_at = now
    if not stop.ready():
        return False
    stop = None
    raise_signal(signal.SIGTERM)
    return True


def wait(attempt, timeout, is_done=bool):
    """Returns the last result of `attempt(seconds)`, which waits for up to `timeout` in total, or forever for None."""
    deadline = None if timeout is None else time.monotonic() + timeout
    while stop:
        result = attempt(CHECK_SECONDS if timeout is None else min(timeout, CHECK_SECONDS))
        deliver()
        if deadline is not None:
            timeout = max(0, deadline - time.monotonic())
        if is_done(result) or timeout == 0:
            return result
    return attempt(timeout)


def sleep(seconds):
    wait(uninterrupted_sleep, seconds)


def pause():
    if not stop:
        # Only the host can end this wait.
        uninterrupted_sleep(1 << 30)
    while stop and not deliver():
        uninterrupted_sleep(CHECK_SECONDS)


def interruptible_select(original):
    def select(readers, writers, errors, timeout=None):
        if stop:
            return wait(lambda seconds: original(readers, writers, errors, seconds), timeout, any)
        return original(readers, writers, errors, timeout)

    return select


def interruptible_selector(original):
    def select(self, timeout=None):
        # A selector may return early after a signal, so that its caller sees what the handler did.
        while stop and (timeout is None or timeout > CHECK_SECONDS):
            events = original(self, CHECK_SECONDS)
            if deliver() or events:
                return events
            timeout = timeout and timeout - CHECK_SECONDS
        events = original(self, timeout)
        deliver()
        return events

    return select
