/** The program that `$CORACLE_BIN` names, else the one that was installed with this package. Throws if there is none. */
export function binaryPath(): string;
