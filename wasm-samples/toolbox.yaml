# A pod with a shell, for debugging:
#     kubectl apply -f wasm-samples/toolbox.yaml
#     kubectl exec -it toolbox -- sh
#     kubectl cp some-file toolbox:/data/
apiVersion: v1
kind: Pod
metadata:
  name: toolbox
spec:
  containers:
    - name: toolbox
      image: coracle.local/samples/toolbox:latest
      command: ["sleep", "infinity"]
      volumeMounts:
        - name: data
          mountPath: /data
  volumes:
    - name: data
      emptyDir: {}
