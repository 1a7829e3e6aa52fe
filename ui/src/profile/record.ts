/** Records a CPU profile through pod exec. Each message is a channel byte followed by data. */
import { closeSocket, openSocket } from "../api/socket";

/** The container to profile, and for how long. */
export interface ProfileTarget {
  /** The pod's API path. */
  pod: string;
  container: string;
  seconds: number;
}

/** The outcome of a recording. */
export interface ProfileResult {
  /** Folded stacks. Missing if the recording failed. */
  folded?: string;
  /** The node's summary, or the reason for the failure. */
  message: string;
}

const CHANNEL = { stdout: 1, stderr: 2, status: 3 };
/** Larger profiles are rejected, because the page holds the whole call tree. */
const MAX_BYTES = 32 << 20;
/** A generic message, because browsers do not expose WebSocket handshake errors. */
const HANDSHAKE_ERROR =
  "The request was rejected. The container may be simulated, or run on a fake node or another container runtime. Run coracle debug profile to see the reason.";

/** Starts a recording. Returns a function that cancels it. */
export function record(target: ProfileTarget, onEnd: (result: ProfileResult) => void): () => void {
  const { pod, container, seconds } = target;
  const command = ["coracle:profile", `--seconds=${seconds}`, "--format=folded"];
  const socket = openSocket(`${pod}/exec`, { container, command, stdout: true, stderr: true }, "v5.channel.k8s.io");
  const decoder = new TextDecoder();
  let folded = "";
  let summary = "";
  let received = 0;
  let failure = HANDSHAKE_ERROR;
  const end = (result: ProfileResult) => {
    closeSocket(socket);
    onEnd(result);
  };
  socket.onopen = () => {
    failure = "The connection was lost.";
  };
  socket.onmessage = ({ data }) => {
    const message = new Uint8Array(data);
    const bytes = message.subarray(1);
    received += bytes.length;
    if (received > MAX_BYTES) end({ message: "The profile is too large for the console. Use coracle debug profile." });
    else if (message[0] === CHANNEL.stdout) folded += decoder.decode(bytes, { stream: true });
    else if (message[0] === CHANNEL.stderr) summary += new TextDecoder().decode(bytes);
    else if (message[0] === CHANNEL.status && bytes.length > 0)
      end(toResult(new TextDecoder().decode(bytes), folded, summary.trim()));
  };
  socket.onclose = () => end({ message: failure });
  return () => closeSocket(socket);
}

function toResult(statusText: string, folded: string, summary: string): ProfileResult {
  try {
    const { status, message } = JSON.parse(statusText);
    return status === "Success" ? { folded, message: summary } : { message: summary || String(message) };
  } catch {
    return { message: statusText };
  }
}
