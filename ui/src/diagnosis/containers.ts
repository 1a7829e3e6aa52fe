/** Why a container does not start, does not keep running, or does not become ready. */
import { type Context, containerPath, type Finding, inSpec, type Origin, sentence } from "./finding";
import { type Container, type ContainerStatus, type Event, type Pod, type Termination, timeOf } from "./objects";

/** A container that runs again is still reported for so long after it ended, or a crash loop would come and go. */
const RECENT_END_MS = 60_000;
/** A program may take so long to listen, beyond the probe's initial delay, before failed probes count as a fault. */
const START_PATIENCE_MS = 20_000;
/** So many failed probes count at once. */
const PROBE_FAILURES_MIN = 3;
/** The exit codes of a container that was stopped or killed. */
const STOPPED = [137, 143];
const TRAPPED = 139;

type Text = Pick<Finding, "title" | "cause" | "advice"> & { field: string };
type ProbeName = "readiness" | "liveness" | "startup";

/** What is wrong with one container of a pod, if anything. */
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
        cause: `“${image}” is not the name of an image.`,
        advice: "Write it as registry/repository:tag, in lower case.",
        field: "image",
      };
    case "ErrImageNeverPull":
      return {
        title: "Image not on the node",
        cause: `The node does not have ${image}, and the pull policy forbids fetching it.`,
        advice: "Allow pulling with IfNotPresent, or load the image on the node.",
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
  // The image's own name must not be taken for the registry's words.
  const words = image ? message.replaceAll(`"${image}"`, "") : message;
  if (/not found|manifest unknown|name unknown/i.test(words)) {
    const advice = "Correct its name or tag, or push it.";
    return { title: "Image not found", cause: `The registry has no image ${image}.`, advice, field: "image" };
  }
  if (/unauthorized|denied|forbidden|credentials|\b40[13]\b/i.test(words)) {
    return {
      title: "Registry refuses",
      cause: `The registry does not hand out ${image}: it is private, or does not exist.`,
      advice: "Check the name, and name a Secret with credentials for this registry.",
      field: "imagePullSecrets",
    };
  }
  const host = /failed to reach (\S+?):? /.exec(words)?.[1];
  return {
    title: host ? "Registry unreachable" : "Image cannot be pulled",
    cause: host ? `The node cannot reach ${host} to pull ${image}.` : `The node cannot pull or use ${image}.`,
    advice: host
      ? "Check the registry's name and the node's network."
      : "Name an image of WebAssembly that the node may run.",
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
  const user = variable >= 0 ? `The variable ${container.env?.[variable]?.name}` : "The environment";
  const field =
    variable >= 0
      ? `env[${variable}].valueFrom.${byKey}.${key ? "key" : "name"}`
      : `envFrom[${Math.max(all, 0)}].${byName}.name`;
  return key
    ? {
        title: `Missing key in a ${kind}`,
        cause: `${user} comes from the key ${key}, which the ${kind} ${name} does not have.`,
        advice: `Add the key to the ${kind}, or name another.`,
        field,
      }
    : {
        title: `Missing ${kind}`,
        cause: `${user} comes from the ${kind} ${name}, which does not exist.`,
        advice: `Create the ${kind} in this namespace, or name another.`,
        field,
      };
}

function cannotCreate(container: Container, message: string): Text {
  const missing = /unsupported import (\S+): (.*)/s.exec(message);
  if (missing) {
    return {
      title: "Missing import",
      cause: `The module imports ${missing[1]}, which the runtime does not offer.`,
      advice: sentence(missing[2] ?? ""),
      field: "image",
    };
  }
  if (/privileged|capabilit|runAs|non-root/i.test(message)) {
    const advice = "Take the demand out of the security context.";
    return { title: "Privilege refused", cause: sentence(message), advice, field: "securityContext" };
  }
  return {
    title: "Container cannot start",
    cause: sentence(message),
    advice: container.command ? "Check that the image has this command." : "Name an image with a module that can run.",
    field: container.command ? "command" : "image",
  };
}

/** The end of a run that the pod did not ask for: the present one, or one not long ago. */
function unwantedEnd(pod: Pod, status: ContainerStatus, now: number): Termination | undefined {
  const end = status.state?.terminated ?? status.lastState?.terminated;
  if (!end) return undefined;
  const isMain = pod.spec.containers.some((it) => it.name === status.name);
  const mustKeepRunning = isMain && (pod.spec.restartPolicy ?? "Always") === "Always";
  if (end.exitCode === 0 && !mustKeepRunning) return undefined;
  return status.state?.running && now - Date.parse(end.finishedAt ?? "") > RECENT_END_MS ? undefined : end;
}

function ended(container: Container, end: Termination, restarts: boolean): Text {
  const name = `The container ${container.name}`;
  if (end.reason === "OOMKilled") {
    const limit = container.resources?.limits?.memory;
    return {
      title: "Out of memory",
      cause: `${name} was killed for using more than ${limit ? `its limit of ${limit}` : "the memory that it can have"}.`,
      advice: "Raise the limit, or make the program use less.",
      field: "resources.limits.memory",
    };
  }
  if (end.reason === "StartError") return cannotCreate(container, end.message ?? "it could not be started");
  const title = restarts ? "Crash loop" : "Program failed";
  const field = container.args ? "args" : container.command ? "command" : "image";
  if (end.exitCode === 0) {
    const advice = "Run a program that keeps serving, or run this one as a Job.";
    return { title, cause: `${name} finishes with exit code 0, and is started again and again.`, advice, field };
  }
  const trap = end.exitCode === TRAPPED ? /wasm trap: (.*)/.exec(end.message ?? "")?.[1] : undefined;
  return {
    title,
    cause: trap
      ? `${name} ended in a trap: ${trap.replaceAll("`", "")}.`
      : `${name} ended with exit code ${end.exitCode}.`,
    advice: "Read its last log, then correct the program or what it is started with.",
    field,
  };
}

/** The probe for which the kubelet stopped a container. */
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
  // A startup probe is expected to fail for a while, and ends the container when that is over.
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
  const effect = name === "readiness" ? "the pod gets no traffic" : "the container is restarted";
  const text = (why: string, advice: string, field: string): Text => ({
    title: `Failing ${name} probe`,
    cause: `${why}, so ${effect}.`,
    advice,
    field: `${name}Probe${field}`,
  });
  const code = /statuscode: (\d+)/.exec(message)?.[1];
  if (code) {
    const why = `GET ${probe.httpGet?.path ?? "/"} is answered with ${code}`;
    return text(why, "Probe a path that answers with 200, or mend the program.", ".httpGet.path");
  }
  if (handler && /refused/.test(message)) {
    const declared = container.ports?.map((it) => it.containerPort).filter((it) => it !== number) ?? [];
    const hint = declared.length > 0 ? `; the container declares ${declared.join(", ")}` : "";
    return text(
      `Nothing listens at port ${number}`,
      `Probe the port at which the program listens${hint}.`,
      `.${handler}.port`,
    );
  }
  if (/timeout|timed out|deadline/i.test(message)) {
    return text(
      "The probe gets no answer in time",
      "Give it longer, or make the program answer sooner.",
      ".timeoutSeconds",
    );
  }
  return text("The probe fails", "Check what it asks of the program.", probe.exec ? ".exec.command" : "");
}
