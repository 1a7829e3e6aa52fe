module coracle.dev/coracletest

go 1.19

// The oldest that is tested. A project's own, newer version is the one that gets used.
require k8s.io/client-go v0.20.2
