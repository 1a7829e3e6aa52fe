/** Why a claim is not bound, or a volume not mounted. */
import { type Context, type Finding, inSpec, type Origin, referenceTo, sentence } from "./finding";
import type { Claim, Pod } from "./objects";

/** What is wrong with a claim. `scheduling` is the scheduler's message about a pod that waits for it. */
export function diagnoseClaim(claim: Claim, context: Context, scheduling = ""): Finding | undefined {
  const phase = claim.status?.phase ?? "Pending";
  if (phase === "Bound" || claim.metadata.deletionTimestamp) return undefined;
  const { storageClassName, volumeName, accessModes = [], resources } = claim.spec;
  const warning = context.events(claim)[0]?.message;
  const found = (why: string, advice: string, field: string): Finding => ({
    severity: "error",
    title: "Claim cannot be bound",
    cause: `The claim ${claim.metadata.name} ${why}.`,
    advice: `${advice} To change this field, create the claim anew.`,
    object: referenceTo("v1", "PersistentVolumeClaim", claim),
    field: `spec.${field}`,
    evidence: warning ?? (scheduling || undefined),
  });
  if (phase === "Lost")
    return { ...found(`has lost its volume ${volumeName}`, "", "volumeName"), advice: "Restore the volume." };
  if (warning && /storageclass.* not found/.test(warning)) {
    const why = `asks for the storage class ${storageClassName}, which does not exist`;
    return found(why, "Create the class, or leave the field out for the default one.", "storageClassName");
  }
  if (/enough free storage/.test(scheduling)) {
    return found(
      `asks for ${resources?.requests?.storage}, more than any node has free`,
      "Ask for less.",
      "resources.requests.storage",
    );
  }
  if (!warning && !/persistent volumes to bind|unbound immediate/.test(scheduling)) return undefined;
  if (volumeName)
    return found(`asks for the volume ${volumeName}, which is absent or does not fit`, "Name another.", "volumeName");
  const shared = accessModes.find((it) => it.endsWith("Many"));
  if (shared)
    return found(`asks for ${shared}, which no volume offers`, "A node's disk is ReadWriteOnce.", "accessModes");
  return found(
    "finds no volume, and none is made for it",
    "Name a class that makes volumes, or create one.",
    "storageClassName",
  );
}

/** The claim that keeps a pod from being scheduled. */
export function diagnoseClaimsOf(pod: Pod, scheduling: string, origin: Origin, context: Context): Finding | undefined {
  for (const volume of pod.spec.volumes ?? []) {
    const name = volume.persistentVolumeClaim?.claimName;
    if (!name) continue;
    if (scheduling.includes(`persistentvolumeclaim "${name}" not found`)) {
      return inSpec(origin, `${volumePath(origin, volume.name)}.persistentVolumeClaim.claimName`, {
        title: "Missing claim",
        cause: `The volume ${volume.name} uses the claim ${name}, which does not exist.`,
        advice: "Create the claim in this namespace, or name another.",
        evidence: scheduling,
      });
    }
    const claim = context.claims?.get(`${pod.metadata.namespace}/${name}`);
    const finding = claim && diagnoseClaim(claim, context, scheduling);
    if (finding) return finding;
  }
  return undefined;
}

/** The volume that keeps a scheduled pod from starting. */
export function diagnoseMounts(pod: Pod, origin: Origin, context: Context): Finding | undefined {
  const evidence = context.events(pod).find((it) => it.reason === "FailedMount")?.message;
  if (!evidence) return undefined;
  const [, name = "", why = evidence] = /for volume "(.+?)" : (.*)/s.exec(evidence) ?? [];
  const volume = pod.spec.volumes?.find((it) => it.name === name);
  const path = volumePath(origin, name);
  const [, type, source, rest = ""] = /^(secret|configmap) "(.+?)" (.*)/i.exec(why) ?? [];
  const kind = type?.toLowerCase() === "secret" ? "Secret" : "ConfigMap";
  const key = /non-existent \w+ key: (.+)/.exec(rest)?.[1];
  if (key) {
    return inSpec(origin, path + (volume?.secret ? ".secret.items" : volume?.configMap ? ".configMap.items" : ""), {
      title: `Missing key in a ${kind}`,
      cause: `The volume ${name} needs the key ${key}, which the ${kind} ${source} does not have.`,
      advice: `Add the key to the ${kind}, or name another.`,
      evidence,
    });
  }
  if (rest === "not found") {
    return inSpec(origin, path + (volume?.secret ? ".secret.secretName" : volume?.configMap ? ".configMap.name" : ""), {
      title: `Missing ${kind}`,
      cause: `The volume ${name} comes from the ${kind} ${source}, which does not exist.`,
      advice: `Create the ${kind} in this namespace, or name another.`,
      evidence,
    });
  }
  return inSpec(origin, path + (volume?.hostPath ? ".hostPath" : ""), {
    title: "Volume cannot be mounted",
    cause: sentence(name ? `The volume ${name}: ${why}` : why),
    advice: "Use another kind of volume, or give the node what this one needs.",
    evidence,
  });
}

function volumePath(origin: Origin, name: string): string {
  const index = origin.spec.volumes?.findIndex((it) => it.name === name) ?? -1;
  return index < 0 ? "volumes" : `volumes[${index}]`;
}
