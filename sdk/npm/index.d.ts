/** Returns `$CORACLE_BIN` if set, otherwise the path to the bundled binary. Throws if neither is available. */
export function binaryPath(): string;
