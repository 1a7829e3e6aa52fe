/** Diagnoses containers that fail to start, crash, or do not become ready. */
import { type Context, containerPath, type Finding, inSpec, type Origin, sentence } from "./finding";
import { type Container, type ContainerStatus, type Event, type Pod, type Termination, timeOf } from "./objects";

/** How long to keep reporting a termination after a restart, so that crash loop findings do not flap. */
const RECENT_END_MS = 60_000;
/** Grace period after a probe's initial delay before failures are reported. */
const START_PATIENCE_MS = 20_000;
/** The number of probe failures that triggers a finding even during the grace period. */
const PROBE_FAILURES_MIN = 3;
/** The exit codes of a container that was stopped or killed. */
const STOPPED = [137, 143];
const TRAPPED = 139;

type Text = Pick<Finding, "title" | "cause" | "advice"> & { field: string };
type ProbeName = "readiness" | "liveness" | "startup";

/** Returns the finding for a container, if it has a problem. */
export function diagnoseContainer(
  pod: Pod,
  status: ContainerStatus,
  origin: Origin,
  context: Context,
): Finding | undefined {
  const container = [...pod.spec.containers, ...(pod.spec.initContainers ?? [])].find((it) => it.name === status.name);
  if (!container) return undefined;
  const events = context.events(pod).filter((it) => it.involvedObject.fieldPath?.endsWith(`{${status.name}}`));
  const found = ({ field, ...text }: Text, evidence?: string) =>
    inSpec(origin, `${containerPath(origin.spec, status.name)}.${field}`, { ...text, evidence });

  const { reason = "", message = "" } = status.state?.waiting ?? {};
  const pull = events.find((it) => it.message?.startsWith("Failed to pull"))?.message;
  const detail = reason === "ImagePullBackOff" && !message.includes("ErrImagePull") ? (pull ?? message) : message;
  const obstacle = cannotStart(container, reason, detail);
  if (obstacle) {
    const finding = found(obstacle, detail);
    return obstacle.field === "imagePullSecrets" ? { ...finding, field: `${origin.path}.imagePullSecrets` } : finding;
  }

  const end = unwantedEnd(pod, status, context.now);
  if (end) {
    const log = { pod: pod.metadata.name, container: status.name, previous: !status.state?.terminated };
    const probe = end.reason !== "OOMKilled" && STOPPED.includes(end.exitCode) ? fatalProbe(events, end) : undefined;
    const finding = probe
      ? found(probeFails(container, probe.name, probe.message), probe.message)
      : found(ended(container, end, pod.spec.restartPolicy !== "Never"), end.message);
    const hasRecovered = status.ready && (status.restartCount ?? 0) < 2;
    return { ...finding, log, severity: hasRecovered ? "warning" : "error" };
  }

  const probe = failingProbe(container, status, events, context.now);
  const log = { pod: pod.metadata.name, container: status.name, previous: false };
  return probe && { ...found(probeFails(container, probe.name, probe.message), probe.message), log };
}

function cannotStart(container: Container, reason: string, message: string): Text | undefined {
  const image = container.image;
  switch (reason) {
    case "ErrImagePull":
    case "ImagePullBackOff":
    case "RegistryUnavailable":
    case "SignatureValidationFailed":
      return cannotPull(image, message);
    case "InvalidImageName":
      return {
        title: "Invalid image name",
        cause: `“${image}” is not a valid image reference.`,
        advice: "Use the format registry/repository:tag in lowercase.",
        field: "image",
      };
    case "ErrImageNeverPull":
      return {
        title: "Image not present on node",
        cause: `Image ${image} is not present on the node, and imagePullPolicy is Never.`,
        advice: "Set imagePullPolicy to IfNotPresent or load the image onto the node.",
        field: "imagePullPolicy",
      };
    case "CreateContainerConfigError":
    case "CreateContainerError":
    case "RunContainerError":
      return missingSource(container, message) ?? cannotCreate(container, message);
    default:
      return undefined;
  }
}

function cannotPull(image: string | undefined, message: string): Text {
  // Remove the image name so that it cannot match the error patterns below.
  const words = image ? message.replaceAll(`"${image}"`, "") : message;
  if (/not found|manifest unknown|name unknown/i.test(words)) {
    const advice = "Check the image name and tag, or push the image.";
    return { title: "Image not found", cause: `Image ${image} was not found in the registry.`, advice, field: "image" };
  }
  if (/unauthorized|denied|forbidden|credentials|\b40[13]\b/i.test(words)) {
    return {
      title: "Registry access denied",
      cause: `The registry denied access to ${image}. The image is private or does not exist.`,
      advice: "Check the image name and add an image pull Secret for this registry.",
      field: "imagePullSecrets",
    };
  }
  const host = /failed to reach (\S+?):? /.exec(words)?.[1];
  return {
    title: host ? "Registry unreachable" : "Image pull failed",
    cause: host ? `The node cannot reach ${host} to pull ${image}.` : `The node cannot pull or use ${image}.`,
    advice: host
      ? "Check the registry hostname and the node's network connectivity."
      : "Use a WebAssembly image that the node is allowed to run.",
    field: "image",
  };
}

function missingSource(container: Container, message: string): Text | undefined {
  const whole = /^(secret|configmap) "(.+)" not found/i.exec(message);
  const part = /find key (\S+) in (Secret|ConfigMap) [^/]+\/(\S+)/.exec(message);
  if (!whole && !part) return undefined;
  const [name, key] = whole ? [whole[2], undefined] : [part?.[3], part?.[1]];
  const isSecret = (whole?.[1] ?? part?.[2])?.toLowerCase() === "secret";
  const kind = isSecret ? "Secret" : "ConfigMap";
  const [byKey, byName] = isSecret
    ? (["secretKeyRef", "secretRef"] as const)
    : (["configMapKeyRef", "configMapRef"] as const);
  const variable = (container.env ?? []).findIndex(({ valueFrom }) => {
    const source = valueFrom?.[byKey];
    return source?.name === name && (key === undefined || source?.key === key);
  });
  const all = (container.envFrom ?? []).findIndex((it) => it[byName]?.name === name);
  const user = variable >= 0 ? `Environment variable ${container.env?.[variable]?.name}` : "The envFrom field";
  const field =
    variable >= 0
      ? `env[${variable}].valueFrom.${byKey}.${key ? "key" : "name"}`
      : `envFrom[${Math.max(all, 0)}].${byName}.name`;
  return key
    ? {
        title: `Missing ${kind} key`,
        cause: `${user} references key ${key}, which does not exist in ${kind} ${name}.`,
        advice: `Add the key to the ${kind} or use a different key.`,
        field,
      }
    : {
        title: `Missing ${kind}`,
        cause: `${user} references ${kind} ${name}, which does not exist.`,
        advice: `Create the ${kind} in this namespace or use a different one.`,
        field,
      };
}

function cannotCreate(container: Container, message: string): Text {
  const missing = /unsupported import (\S+): (.*)/s.exec(message);
  if (missing) {
    return {
      title: "Missing import",
      cause: `The module imports ${missing[1]}, which the runtime does not provide.`,
      advice: sentence(missing[2] ?? ""),
      field: "image",
    };
  }
  if (/privileged|capabilit|runAs|non-root/i.test(message)) {
    const advice = "Remove or change the setting in the security context.";
    return { title: "Security context rejected", cause: sentence(message), advice, field: "securityContext" };
  }
  return {
    title: "Container failed to start",
    cause: sentence(message),
    advice: container.command
      ? "Check that the command exists in the image."
      : "Use an image that contains a runnable WebAssembly module.",
    field: container.command ? "command" : "image",
  };
}

/** Returns the container's current or recent termination, if it was unexpected. */
function unwantedEnd(pod: Pod, status: ContainerStatus, now: number): Termination | undefined {
  const end = status.state?.terminated ?? status.lastState?.terminated;
  if (!end) return undefined;
  const isMain = pod.spec.containers.some((it) => it.name === status.name);
  const mustKeepRunning = isMain && (pod.spec.restartPolicy ?? "Always") === "Always";
  if (end.exitCode === 0 && !mustKeepRunning) return undefined;
  return status.state?.running && now - Date.parse(end.finishedAt ?? "") > RECENT_END_MS ? undefined : end;
}

function ended(container: Container, end: Termination, restarts: boolean): Text {
  const name = `Container ${container.name}`;
  if (end.reason === "OOMKilled") {
    const limit = container.resources?.limits?.memory;
    return {
      title: "Out of memory",
      cause: `${name} was killed for using more than ${limit ? `its limit of ${limit}` : "the available memory"}.`,
      advice: "Increase the memory limit or reduce the application's memory usage.",
      field: "resources.limits.memory",
    };
  }
  if (end.reason === "StartError") return cannotCreate(container, end.message ?? "the container failed to start");
  const title = restarts ? "Crash loop" : "Container failed";
  const field = container.args ? "args" : container.command ? "command" : "image";
  if (end.exitCode === 0) {
    const advice = "Use a long-running command, or run this workload as a Job.";
    return { title, cause: `${name} repeatedly exits with code 0 and is restarted.`, advice, field };
  }
  const trap = end.exitCode === TRAPPED ? /wasm trap: (.*)/.exec(end.message ?? "")?.[1] : undefined;
  return {
    title,
    cause: trap
      ? `${name} crashed with a WebAssembly trap: ${trap.replaceAll("`", "")}.`
      : `${name} exited with code ${end.exitCode}.`,
    advice: "Check the logs, then fix the application or its command and arguments.",
    field,
  };
}

/** Finds the probe failure that caused the kubelet to kill a container. */
function fatalProbe(events: readonly Event[], end: Termination) {
  const endedAt = Date.parse(end.finishedAt ?? "");
  for (const name of ["liveness", "startup"] as const) {
    const failure = failureOf(events, name);
    if (failure && !(endedAt - timeOf(failure) > RECENT_END_MS)) return { name, message: failure.message ?? "" };
  }
  return undefined;
}

/** The probe that keeps a running container from being ready. */
function failingProbe(container: Container, status: ContainerStatus, events: readonly Event[], now: number) {
  if (!status.state?.running || status.ready) return undefined;
  const name: ProbeName = container.startupProbe && !status.started ? "startup" : "readiness";
  const probe = container[`${name}Probe`];
  // Startup probes are expected to fail at first. The kubelet kills the container if they keep failing.
  if (!probe || name === "startup") return undefined;
  const failure = failureOf(events, name);
  const probedMs = now - Date.parse(status.state.running.startedAt ?? "") - (probe.initialDelaySeconds ?? 0) * 1000;
  const isFault = (failure?.count ?? 0) >= PROBE_FAILURES_MIN || probedMs > START_PATIENCE_MS;
  return isFault ? { name, message: failure?.message ?? "" } : undefined;
}

function failureOf(events: readonly Event[], probe: ProbeName): Event | undefined {
  return events.find((it) => it.reason === "Unhealthy" && it.message?.toLowerCase().startsWith(probe));
}

function probeFails(container: Container, name: ProbeName, message: string): Text {
  const probe = container[`${name}Probe`] ?? {};
  const handler = (["httpGet", "tcpSocket", "grpc"] as const).find((it) => probe[it]);
  const port = handler && probe[handler]?.port;
  const number = container.ports?.find((it) => it.name === port)?.containerPort ?? port;
  const effect = name === "readiness" ? "the pod receives no traffic" : "the container is restarted";
  const text = (why: string, advice: string, field: string): Text => ({
    title: `Failing ${name} probe`,
    cause: `${why}, so ${effect}.`,
    advice,
    field: `${name}Probe${field}`,
  });
  const code = /statuscode: (\d+)/.exec(message)?.[1];
  if (code) {
    const why = `GET ${probe.httpGet?.path ?? "/"} returned status ${code}`;
    return text(why, "Probe a path that returns status 200, or fix the application.", ".httpGet.path");
  }
  if (handler && /refused/.test(message)) {
    const declared = container.ports?.map((it) => it.containerPort).filter((it) => it !== number) ?? [];
    const hint = declared.length > 0 ? `; the container declares ${declared.join(", ")}` : "";
    return text(
      `The connection to port ${number} was refused`,
      `Probe the port that the application listens on${hint}.`,
      `.${handler}.port`,
    );
  }
  if (/timeout|timed out|deadline/i.test(message)) {
    return text(
      "The probe timed out",
      "Increase timeoutSeconds or make the application respond faster.",
      ".timeoutSeconds",
    );
  }
  return text("The probe failed", "Check the probe configuration.", probe.exec ? ".exec.command" : "");
}
