/** Manifests shared by multiple tests. */

/** A toolbox pod that runs `script`. */
export function shellPod(name: string, script: string, labels = {}): string {
  const container = { name: "main", image: "coracle.local/samples/toolbox", command: ["sh", "-c", script] };
  const spec = { containers: [container], terminationGracePeriodSeconds: 0 };
  return JSON.stringify({ apiVersion: "v1", kind: "Pod", metadata: { name, labels }, spec });
}

/** A workload named `web` that runs the `hello` sample with the `GREETING` environment variable. */
export function web(greeting: string, kind = "Deployment"): string {
  return `
apiVersion: apps/v1
kind: ${kind}
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: app
        image: coracle.local/samples/hello
        ports: [{containerPort: 8080}]
        env: [{name: GREETING, value: ${greeting}}]`;
}
