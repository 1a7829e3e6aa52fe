"""The parts of `build.py`. They run in the embedded interpreter, and `sources`, `start` and `imports` do on any."""
