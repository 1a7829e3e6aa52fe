// Where the program `coracle` is. npm installs the one optional dependency that fits the machine.
"use strict";

/** The program that `$CORACLE_BIN` names, else the one that was installed with this package. */
function binaryPath() {
  if (process.env.CORACLE_BIN) return process.env.CORACLE_BIN;
  const name = `coracle-cluster-${process.platform}-${process.arch}`;
  try {
    return require.resolve(`${name}/bin/coracle`);
  } catch (cause) {
    const advice = "install with optional dependencies, or set CORACLE_BIN";
    throw new Error(`the package ${name} is not installed, or there is none for this platform: ${advice}`, { cause });
  }
}

module.exports = { binaryPath };
