# The same node port in every cluster.
apiVersion: v1
kind: Service
metadata: {name: app}
spec:
  type: NodePort
  selector: {app: app}
  ports: [{port: 8080, nodePort: 30080}]
