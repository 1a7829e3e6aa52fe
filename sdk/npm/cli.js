#!/usr/bin/env node
// Runs the `coracle` binary, forwarding standard streams, signals and the exit status.
"use strict";

const { spawn } = require("node:child_process");
const { realpathSync } = require("node:fs");
const { constants } = require("node:os");
const { binaryPath } = require("./index.js");

function fail(error) {
  console.error(`error: ${error.message}`);
  process.exit(1);
}

function main() {
  // Avoid infinite recursion when `CORACLE_BIN=$(which coracle)` points to this script.
  if (realpathSync(binaryPath()) === __filename) delete process.env.CORACLE_BIN;
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => child.kill(signal));
  const child = spawn(binaryPath(), process.argv.slice(2), { stdio: "inherit" });
  child.on("error", fail);
  child.on("exit", (code, signal) => process.exit(code ?? 128 + constants.signals[signal]));
}

try {
  main();
} catch (error) {
  fail(error);
}
