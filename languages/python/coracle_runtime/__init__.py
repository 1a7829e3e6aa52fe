"""Runs Python applications and commands in a WebAssembly component. Not a public API."""
