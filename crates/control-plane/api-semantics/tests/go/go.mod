module coracle.dev/differential

go 1.27.0

require k8s.io/client-go v0.37.4
