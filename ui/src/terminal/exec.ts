/** A command in a container, joined to a terminal by the protocol `v5.channel.k8s.io`: a channel's byte, then data. */
import type { Terminal } from "@xterm/xterm";
import { closeSocket, openSocket } from "../api/socket";

/** What to run, and where. */
export interface Target {
  /** The pod's path in the API. */
  pod: string;
  container: string;
  command: string[];
}

/** How a session has ended. */
export interface Ending {
  failed: boolean;
  message: string;
}

const CHANNEL = { stdin: 0, stdout: 1, stderr: 2, status: 3, resize: 4 };
/** Output that may wait for the terminal. WebSockets have no back pressure, so more is dropped. */
const BACKLOG_BYTES_MAX = 8 << 20;
/** Browsers do not tell a page why a WebSocket was refused. */
const REFUSED =
  "The server refused the session. You may lack the right to it, or the container has ended or only answers HTTP; then Debug opens a shell beside it.";

/** Starts the command. Returns the function that hangs up. */
export function exec(
  target: Target,
  terminal: Terminal,
  events: { onOpen(): void; onEnd(ending: Ending): void },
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
  let ending: Ending = { failed: true, message: REFUSED };
  let backlog = 0;
  socket.onopen = () => {
    ending = { failed: true, message: "The connection was lost." };
    resize();
    events.onOpen();
  };
  socket.onmessage = ({ data }) => {
    const message = new Uint8Array(data);
    const bytes = message.subarray(1);
    if (message[0] === CHANNEL.status && bytes.length > 0) ending = parseStatus(new TextDecoder().decode(bytes));
    if ((message[0] !== CHANNEL.stdout && message[0] !== CHANNEL.stderr) || backlog > BACKLOG_BYTES_MAX) return;
    backlog += bytes.length;
    terminal.write(bytes, () => {
      backlog -= bytes.length;
    });
  };
  socket.onclose = () => events.onEnd(ending);
  return () => {
    for (const listener of listeners) listener.dispose();
    closeSocket(socket);
  };
}

/** The words of a command line; quotes keep a word together. */
export function splitCommand(line: string): string[] {
  return [...line.matchAll(/"([^"]*)"|'([^']*)'|(\S+)/g)].map(
    ([, double, single, bare]) => double ?? single ?? bare ?? "",
  );
}

function parseStatus(text: string): Ending {
  try {
    const { status, message, details } = JSON.parse(text);
    if (status === "Success") return { failed: false, message: "The command has ended." };
    const code = details?.causes?.find((cause: { reason: string }) => cause.reason === "ExitCode")?.message;
    return { failed: true, message: code ? `The command has ended with exit code ${code}.` : String(message) };
  } catch {
    return { failed: true, message: text };
  }
}
