# `shop.yaml` with one price changed, one removed, and no Service.
apiVersion: v1
kind: ConfigMap
metadata: {name: prices, labels: {app: shop}}
data: {apple: "5"}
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
          env: [{name: MOOD, value: good}]
