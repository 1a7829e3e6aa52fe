apiVersion: apps/v1
kind: DaemonSet
metadata: {name: exporter}
spec:
  selector: {matchLabels: {app: exporter}}
  template:
    metadata: {labels: {app: exporter}}
    spec:
      hostNetwork: true
      hostPID: true
      containers:
      - name: exporter
        image: registry.invalid/widgets/exporter:{{ .Values.tag }}
        ports: [{containerPort: 91, hostPort: 91}]
        securityContext: {privileged: true, capabilities: {add: [SYS_ADMIN]}}
        volumeMounts: [{name: root, mountPath: /host}]
      volumes: [{name: root, hostPath: {path: /}}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: database}
spec:
  selector: {matchLabels: {app: database}}
  template:
    metadata: {labels: {app: database}}
    spec:
      initContainers:
      - {name: migrate, image: "registry.invalid/widgets/migrate:{{ .Values.tag }}"}
      - {name: sidecar, image: registry.invalid/widgets/proxy, restartPolicy: Always}
      containers:
      - name: database
        image: registry.invalid/widgets/database:{{ .Values.tag }}
        readinessProbe: {exec: {command: [pg_isready]}}
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
