// Locates the `coracle` binary, which npm installs as a platform-specific optional dependency.
"use strict";

/** Returns `$CORACLE_BIN` if set, otherwise the path to the bundled binary. */
function binaryPath() {
  if (process.env.CORACLE_BIN) return process.env.CORACLE_BIN;
  const name = `coracle-cluster-${process.platform}-${process.arch}`;
  try {
    return require.resolve(`${name}/bin/coracle`);
  } catch (cause) {
    const hint = "install with optional dependencies, or set CORACLE_BIN";
    throw new Error(`package ${name} is not installed, or this platform is unsupported\nhint: ${hint}`, { cause });
  }
}

module.exports = { binaryPath };
