# Uses a fixed node port to check that parallel clusters do not conflict.
apiVersion: v1
kind: Service
metadata: {name: app}
spec:
  type: NodePort
  selector: {app: app}
  ports: [{port: 8080, nodePort: 30080}]
