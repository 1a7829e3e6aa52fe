# Objects that session.txt applies, changes and prunes.
apiVersion: v1
kind: ConfigMap
metadata: {name: prices, labels: {app: shop}}
data: {apple: "3", pear: "4"}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop, labels: {app: shop}}
spec:
  replicas: 1
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: web
          image: coracle.local/samples/hello:latest
          ports: [{containerPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: shop, labels: {app: shop}}
spec:
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
