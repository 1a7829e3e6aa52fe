"""Runs psycopg-pool's synchronous pools without threads. Django's `pool` option uses one.

The tasks of worker threads run inline. Timers, which retry connections and shrink pools, run when an application
requests a connection or waits for one.
"""

import logging
import sched
import threading
import time

logger = logging.getLogger("psycopg.pool")
timers = sched.scheduler()


def patch_pool(module):
    pool = module.ConnectionPool
    client = module.WaitingClient
    get_connection = pool.getconn
    wait_until_full = pool.wait
    wait_for_connection = client.wait

    def getconn(self, timeout=None):
        timers.run(blocking=False)
        return get_connection(self, timeout)

    def pool_wait(self, timeout=30.0):
        remaining = run_timers(lambda: self.closed or len(self._pool) >= self.min_size, time.sleep, timeout)
        return wait_until_full(self, remaining)

    def client_wait(self, timeout):
        # Waiting for the condition lets the event loop continue, where another request can return a connection.
        with self._cond:
            remaining = run_timers(lambda: self.conn or self.error, self._cond.wait, timeout)
        return wait_for_connection(self, remaining)

    pool._start_workers = start_workers
    pool.run_task = run_task
    pool.schedule_task = schedule_task
    pool.getconn = getconn
    pool.wait = pool_wait
    client.wait = client_wait


def start_workers(pool):
    # psycopg-pool 3.1 expects this attribute when it closes. The thread never starts.
    pool._sched_runner = threading.Thread()


def run_task(pool, task):
    try:
        task.run()
    except Exception as error:
        logger.warning("failed to run %s: %r", task, error)


def schedule_task(pool, task, delay):
    timers.enter(delay, 0, task.tick)


def run_timers(is_done, sleep, timeout):
    """Runs timers until `is_done()` or the timeout. Returns the seconds that remain."""
    deadline = time.monotonic() + timeout
    while True:
        delay = timers.run(blocking=False)
        remaining = max(0, deadline - time.monotonic())
        if is_done() or not remaining:
            return remaining
        sleep(remaining if delay is None else min(delay, remaining))
