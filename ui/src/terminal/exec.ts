/** Connects a terminal to pod exec using `v5.channel.k8s.io`. Each message is a channel byte followed by data. */
import type { Terminal } from "@xterm/xterm";
import { closeSocket, openSocket } from "../api/socket";

/** The command to run and its container. */
export interface ExecTarget {
  /** The pod's API path. */
  pod: string;
  container: string;
  command: string[];
}

/** The outcome of a session. */
export interface ExecResult {
  failed: boolean;
  message: string;
}

const CHANNEL = { stdin: 0, stdout: 1, stderr: 2, status: 3, resize: 4 };
/** Maximum buffered terminal output. WebSockets have no backpressure, so excess output is dropped. */
const MAX_BACKLOG_BYTES = 8 << 20;
/** A generic message, because browsers do not expose WebSocket handshake errors. */
const HANDSHAKE_ERROR =
  "Failed to start the session. You may lack permission, or the container may have exited or only serve HTTP. Select Debug to open a shell in an ephemeral container.";

/** Starts the command. Returns a function that disconnects. */
export function exec(
  target: ExecTarget,
  terminal: Terminal,
  events: { onOpen(): void; onEnd(result: ExecResult): void },
): () => void {
  const { pod, container, command } = target;
  const socket = openSocket(
    `${pod}/exec`,
    { container, command, stdin: true, stdout: true, tty: true },
    "v5.channel.k8s.io",
  );
  const send = (channel: number, text: string) => {
    if (socket.readyState === WebSocket.OPEN)
      socket.send(new TextEncoder().encode(String.fromCharCode(channel) + text));
  };
  const resize = () => send(CHANNEL.resize, JSON.stringify({ Width: terminal.cols, Height: terminal.rows }));
  const listeners = [terminal.onData((text) => send(CHANNEL.stdin, text)), terminal.onResize(resize)];
  let result: ExecResult = { failed: true, message: HANDSHAKE_ERROR };
  let backlog = 0;
  socket.onopen = () => {
    result = { failed: true, message: "The connection was lost." };
    resize();
    events.onOpen();
  };
  socket.onmessage = ({ data }) => {
    const message = new Uint8Array(data);
    const bytes = message.subarray(1);
    if (message[0] === CHANNEL.status && bytes.length > 0) result = parseStatus(new TextDecoder().decode(bytes));
    if ((message[0] !== CHANNEL.stdout && message[0] !== CHANNEL.stderr) || backlog > MAX_BACKLOG_BYTES) return;
    backlog += bytes.length;
    terminal.write(bytes, () => {
      backlog -= bytes.length;
    });
  };
  socket.onclose = () => events.onEnd(result);
  return () => {
    for (const listener of listeners) listener.dispose();
    closeSocket(socket);
  };
}

/** Splits a command line into arguments, respecting quotes. */
export function splitCommand(line: string): string[] {
  return [...line.matchAll(/"([^"]*)"|'([^']*)'|(\S+)/g)].map(
    ([, double, single, bare]) => double ?? single ?? bare ?? "",
  );
}

function parseStatus(text: string): ExecResult {
  try {
    const { status, message, details } = JSON.parse(text);
    if (status === "Success") return { failed: false, message: "Command completed." };
    const code = details?.causes?.find((cause: { reason: string }) => cause.reason === "ExitCode")?.message;
    return { failed: true, message: code ? `Command exited with code ${code}.` : String(message) };
  } catch {
    return { failed: true, message: text };
  }
}
