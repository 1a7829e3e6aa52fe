// Locates the `coracle` binary, which is in a separate package for each platform.
"use strict";

/** Returns `$CORACLE_BIN` if set, otherwise the path to the bundled binary. */
function binaryPath() {
  if (process.env.CORACLE_BIN) return process.env.CORACLE_BIN;
  const name = `coracle-cluster-${process.platform}-${process.arch}`;
  try {
    return require.resolve(`${name}/bin/coracle`);
  } catch (cause) {
    const hint = "install that package from the same release, or set CORACLE_BIN";
    throw new Error(`package ${name} is not installed, or this platform is unsupported\nhint: ${hint}`, { cause });
  }
}

module.exports = { binaryPath };
