# The operator needs a Secret that the hook Job would create, and serves a webhook that matches its own pods.
apiVersion: apps/v1
kind: Deployment
metadata: {name: operator}
spec:
  selector: {matchLabels: {app: operator}}
  template:
    metadata: {labels: {app: operator}}
    spec:
      containers:
      - name: manager
        image: registry.invalid/widgets/operator:{{ .Values.tag }}
        ports: [{name: https, containerPort: 9443}]
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: generated, key: password}}}]
        volumeMounts: [{name: certificate, mountPath: /tls}]
        startupProbe: {tcpSocket: {port: https}}
        readinessProbe: {httpGet: {port: https, scheme: HTTPS}}
        livenessProbe: {grpc: {port: 9000}}
        lifecycle: {postStart: {httpGet: {port: https}}, preStop: {exec: {command: [/wait-shutdown]}}}
      volumes: [{name: certificate, secret: {secretName: generated}}]
---
apiVersion: v1
kind: Service
metadata: {name: operator}
spec:
  selector: {app: operator}
  ports: [{port: 443, targetPort: https}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: widgets}
webhooks:
- name: widgets.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  failurePolicy: Fail
  clientConfig: {service: {namespace: {{ .Release.Namespace }}, name: operator}}
  rules: [{apiGroups: ["", example.com], apiVersions: ["*"], resources: [pods, widgets], operations: ["*"]}]
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.metrics.example.com}
spec:
  group: metrics.example.com
  version: v1
  groupPriorityMinimum: 100
  versionPriority: 100
  service: {namespace: {{ .Release.Namespace }}, name: operator}
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: default}
