/** Diagnoses unbound PersistentVolumeClaims and volume mount failures. */
import { type Context, type Finding, type PodSpecOrigin, podSpecFinding, referenceTo, toSentence } from "./finding";
import type { Claim, Pod } from "./objects";

/** Diagnoses a claim. `scheduling` is the scheduler message for a pod that is waiting for the claim. */
export function diagnoseClaim(claim: Claim, context: Context, scheduling = ""): Finding | undefined {
  const phase = claim.status?.phase ?? "Pending";
  if (phase === "Bound" || claim.metadata.deletionTimestamp) return undefined;
  const { storageClassName, volumeName, accessModes = [], resources } = claim.spec;
  const warning = context.events(claim)[0]?.message;
  const toFinding = (details: string, advice: string, field: string): Finding => ({
    severity: "error",
    title: "Unbound PersistentVolumeClaim",
    cause: `Claim ${claim.metadata.name} ${details}.`,
    advice: `${advice} Recreate the claim to change this field.`,
    object: referenceTo("v1", "PersistentVolumeClaim", claim),
    field: `spec.${field}`,
    evidence: warning ?? (scheduling || undefined),
  });
  if (phase === "Lost")
    return { ...toFinding(`has lost its volume ${volumeName}`, "", "volumeName"), advice: "Restore the volume." };
  if (warning && /storageclass.* not found/.test(warning)) {
    const details = `requests storage class ${storageClassName}, which does not exist`;
    return toFinding(
      details,
      "Create the StorageClass, or omit the field to use the default class.",
      "storageClassName",
    );
  }
  if (/enough free storage/.test(scheduling)) {
    return toFinding(
      `requests ${resources?.requests?.storage}, more than any node has available`,
      "Request less storage.",
      "resources.requests.storage",
    );
  }
  if (!warning && !/persistent volumes to bind|unbound immediate/.test(scheduling)) return undefined;
  if (volumeName)
    return toFinding(
      `requests volume ${volumeName}, which does not exist or does not match the claim`,
      "Use a different volume.",
      "volumeName",
    );
  const shared = accessModes.find((it) => it.endsWith("Many"));
  if (shared)
    return toFinding(
      `requests ${shared}, which no volume supports`,
      "Use ReadWriteOnce for node-local storage.",
      "accessModes",
    );
  return toFinding(
    "has no matching volume, and none is being provisioned",
    "Use a StorageClass with dynamic provisioning, or create a PersistentVolume.",
    "storageClassName",
  );
}

/** Finds a claim that prevents a pod from being scheduled. */
export function diagnosePodClaims(
  pod: Pod,
  scheduling: string,
  origin: PodSpecOrigin,
  context: Context,
): Finding | undefined {
  for (const volume of pod.spec.volumes ?? []) {
    const name = volume.persistentVolumeClaim?.claimName;
    if (!name) continue;
    if (scheduling.includes(`persistentvolumeclaim "${name}" not found`)) {
      return podSpecFinding(origin, `${volumePath(origin, volume.name)}.persistentVolumeClaim.claimName`, {
        title: "Missing PersistentVolumeClaim",
        cause: `Volume ${volume.name} references claim ${name}, which does not exist.`,
        advice: "Create the claim in this namespace or use a different one.",
        evidence: scheduling,
      });
    }
    const claim = context.claims?.get(`${pod.metadata.namespace}/${name}`);
    const finding = claim && diagnoseClaim(claim, context, scheduling);
    if (finding) return finding;
  }
  return undefined;
}

/** Finds a volume that prevents a scheduled pod from starting. */
export function diagnoseMounts(pod: Pod, origin: PodSpecOrigin, context: Context): Finding | undefined {
  const evidence = context.events(pod).find((it) => it.reason === "FailedMount")?.message;
  if (!evidence) return undefined;
  const [, name = "", details = evidence] = /for volume "(.+?)" : (.*)/s.exec(evidence) ?? [];
  const volume = pod.spec.volumes?.find((it) => it.name === name);
  const path = volumePath(origin, name);
  const [, type, source, rest = ""] = /^(secret|configmap) "(.+?)" (.*)/i.exec(details) ?? [];
  const kind = type?.toLowerCase() === "secret" ? "Secret" : "ConfigMap";
  const key = /non-existent \w+ key: (.+)/.exec(rest)?.[1];
  if (key) {
    return podSpecFinding(
      origin,
      path + (volume?.secret ? ".secret.items" : volume?.configMap ? ".configMap.items" : ""),
      {
        title: `Missing ${kind} key`,
        cause: `Volume ${name} references key ${key}, which does not exist in ${kind} ${source}.`,
        advice: `Add the key to the ${kind} or use a different key.`,
        evidence,
      },
    );
  }
  if (rest === "not found") {
    return podSpecFinding(
      origin,
      path + (volume?.secret ? ".secret.secretName" : volume?.configMap ? ".configMap.name" : ""),
      {
        title: `Missing ${kind}`,
        cause: `Volume ${name} references ${kind} ${source}, which does not exist.`,
        advice: `Create the ${kind} in this namespace or use a different one.`,
        evidence,
      },
    );
  }
  return podSpecFinding(origin, path + (volume?.hostPath ? ".hostPath" : ""), {
    title: "Volume mount failed",
    cause: toSentence(name ? `Failed to mount volume ${name}: ${details}` : details),
    advice: "Use a different volume type, or configure the node to support this volume.",
    evidence,
  });
}

function volumePath(origin: PodSpecOrigin, name: string): string {
  const index = origin.spec.volumes?.findIndex((it) => it.name === name) ?? -1;
  return index < 0 ? "volumes" : `volumes[${index}]`;
}
