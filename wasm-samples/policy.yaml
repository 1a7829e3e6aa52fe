# Installs the WasmAdmissionPolicy CRD and an example policy that restricts pod images to the
# prefixes in `allowedImages`. If the policy is rejected because the CRD is not established yet,
# apply this file again.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: wasmadmissionpolicies.admission.coracle.dev
spec:
  group: admission.coracle.dev
  scope: Cluster
  names:
    plural: wasmadmissionpolicies
    singular: wasmadmissionpolicy
    kind: WasmAdmissionPolicy
    shortNames: [wap]
  versions:
  - name: v1alpha1
    served: true
    storage: true
    additionalPrinterColumns:
    - {name: Image, type: string, jsonPath: .spec.image}
    - {name: Failure policy, type: string, jsonPath: .spec.failurePolicy}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    schema:
      openAPIV3Schema:
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            required: [image, matchConstraints]
            properties:
              image:
                description: Image of the policy component, which must be present on the server. The component
                  reads an admission.k8s.io/v1 AdmissionReview from stdin and writes the response to stdout.
                type: string
                minLength: 1
              settings:
                description: Passed to the component in the "settings" field of the AdmissionReview.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              matchConstraints:
                description: Selects the requests to validate, as in a ValidatingAdmissionPolicy.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              matchConditions:
                description: CEL expressions that must all be true for the policy to apply.
                type: array
                maxItems: 64
                items:
                  type: object
                  required: [name, expression]
                  properties:
                    name: {type: string}
                    expression: {type: string}
              failurePolicy:
                description: How to handle a request if the component traps, exceeds a limit or returns an invalid response.
                type: string
                enum: [Fail, Ignore]
                default: Fail
              timeoutMilliseconds:
                type: integer
                minimum: 1
                maximum: 10000
                default: 1000
              memoryMebibytes:
                type: integer
                minimum: 1
                maximum: 1024
                default: 64
---
apiVersion: admission.coracle.dev/v1alpha1
kind: WasmAdmissionPolicy
metadata:
  name: known-images
spec:
  image: coracle.local/samples/policy:latest
  settings:
    allowedImages: [coracle.local/]
  matchConstraints:
    resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [CREATE, UPDATE]
      resources: [pods]
