#!/usr/bin/env node
// The command `coracle`: runs the program with our streams, passes signals on, and ends as it ends.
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
  // `CORACLE_BIN=$(which coracle)` names this very script, which must not start itself for ever.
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
