"""Waits for SIGTERM, as a queue consumer does."""

import os
import signal
import threading

stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
print("working with", os.environ["MODE"], os.environ.get("TOKEN"))
stop.wait()
print("stopped gracefully")
