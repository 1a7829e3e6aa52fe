module coracle.dev/coracletest

go 1.19

// The oldest tested version. Projects that require a newer version use that instead.
require k8s.io/client-go v0.20.2
