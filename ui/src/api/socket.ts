/**
 * Streaming over WebSockets. Browsers allow only six HTTP/1.1 connections per host, which long-running requests would
 * exhaust.
 */
import { token } from "../session/token";
import { ApiError, base64url, type Query, request, withQuery } from "./client";

/** Options for a streaming request. */
export interface StreamOptions {
  query?: Query;
  /** Closes the stream without an error. */
  signal: AbortSignal;
  onOpen?: () => void;
  /** Called for each line, without the trailing newline. Throwing closes the stream. */
  onLine: (line: string) => void;
}

/** Maximum buffered line length, in characters. Longer lines are delivered in chunks. */
const MAX_LINE_CHARS = 1 << 16;

/** Streams a watch, log or metrics history until it closes. Throws an `ApiError` if the server rejects the request. */
export async function streamLines(path: string, options: StreamOptions): Promise<void> {
  if (await receive(openSocket(path, options.query, "binary.k8s.io"), options)) return;
  // Browsers do not expose handshake errors, so repeat the request over plain HTTP to get the error.
  const response = await request(path, { query: options.query, signal: options.signal });
  await response.body?.cancel();
  throw new ApiError(0, "Failed to open a WebSocket connection to the API server.");
}

/** Opens a WebSocket. Browsers cannot set WebSocket headers, so the token is sent as a subprotocol. */
export function openSocket(path: string, query: Query | undefined, protocol: string): WebSocket {
  const bearer = base64url(new TextEncoder().encode(token.get()));
  const url = `${location.origin.replace(/^http/, "ws")}${withQuery(path, query)}`;
  const socket = new WebSocket(url, [protocol, `base64url.bearer.authorization.k8s.io.${bearer}`]);
  socket.binaryType = "arraybuffer";
  return socket;
}

/** Closes a socket and detaches its handlers. */
export function closeSocket(socket: WebSocket): void {
  socket.onmessage = socket.onclose = null;
  // Browsers log a warning for a socket that is closed during its handshake.
  if (socket.readyState === WebSocket.CONNECTING) socket.onopen = () => socket.close();
  else socket.close();
}

/** Resolves to false if the handshake failed. */
function receive(socket: WebSocket, { signal, onOpen, onLine }: StreamOptions): Promise<boolean> {
  const decoder = new TextDecoder();
  let opened = false;
  let rest = "";
  const deliver = (data: string | ArrayBuffer) => {
    if (typeof data === "string") return onLine(data.trimEnd());
    const lines = (rest + decoder.decode(data, { stream: true })).split("\n");
    rest = (lines.at(-1)?.length ?? 0) < MAX_LINE_CHARS ? (lines.pop() ?? "") : "";
    for (const line of lines) onLine(line);
  };
  let abort = () => {};
  return new Promise<boolean>((resolve, reject) => {
    abort = () => resolve(true);
    if (signal.aborted) return abort();
    signal.addEventListener("abort", abort);
    socket.onopen = () => {
      opened = true;
      onOpen?.();
    };
    socket.onmessage = ({ data }) => {
      try {
        deliver(data);
      } catch (error) {
        reject(error);
      }
    };
    socket.onclose = () => {
      if (rest) onLine(rest);
      resolve(opened);
    };
  }).finally(() => {
    signal.removeEventListener("abort", abort);
    closeSocket(socket);
  });
}
