apiVersion: batch/v1
kind: Job
metadata:
  name: generate-secret
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
spec:
  template:
    spec:
      restartPolicy: OnFailure
      containers: [{name: generate, image: registry.invalid/widgets/generate}]
---
apiVersion: v1
kind: Pod
metadata:
  name: smoke-test
  annotations: {helm.sh/hook: test, helm.sh/hook-delete-policy: hook-succeeded}
spec:
  restartPolicy: Never
  containers: [{name: check, image: registry.invalid/widgets/test}]
