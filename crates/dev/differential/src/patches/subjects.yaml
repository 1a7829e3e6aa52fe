# The objects that are patched. A request has a random part of `fields`, merged into `required` if it is a whole object.
#
# Of a string with `|`, one alternative is used. A list's items are shuffled. The fields that identify an item are
# always kept.

- name: configmaps
  collection: /api/v1/namespaces/patches/configmaps
  required: {apiVersion: v1, kind: ConfigMap}
  fields:
    metadata: &metadata
      labels: {a: 1a|2a, b: 1b|2b}
      annotations: {a/b: x|y}
      finalizers: [example.com/a, example.com/b, example.com/c]
      ownerReferences:
        - {apiVersion: v1, kind: A, name: a, uid: a}
        - {apiVersion: v1, kind: A, name: b, uid: b}
    data: {a: x|y, b: x|y|}
- name: deployments
  collection: /apis/apps/v1/namespaces/patches/deployments
  hasStatus: true
  required:
    apiVersion: apps/v1
    kind: Deployment
    spec:
      selector: {matchLabels: {app: a}}
      template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: a}]}}
  fields:
    metadata: {labels: {a: x|y}}
    spec:
      replicas: 1|2|0
      strategy: {type: RollingUpdate|RollingUpdate|Recreate, rollingUpdate: {maxSurge: 1|50%}}
      template:
        spec:
          nodeSelector: {a: x|y, b: x}
          tolerations: [{key: a, operator: Exists}, {key: b, operator: Exists}]
          volumes: [{name: a, emptyDir: {medium: Memory}}, {name: b, emptyDir: {}, secret: {secretName: a}}]
          containers:
            - name: a
              image: a|b
              args: [a, b]
              env: [{name: A, value: x|y}, {name: B, value: x|}, {name: C|A, value: z}]
              ports: [{containerPort: 80|81}, {containerPort: 80|82, protocol: UDP}]
              resources: {limits: {cpu: 1|1000m|2}}
            - {name: b, image: a|b}
    status: &status
      observedGeneration: 1|2
      conditions: [{type: A, status: True|False}, {type: B, status: True|False}]
- name: services
  collection: /api/v1/namespaces/patches/services
  required: {apiVersion: v1, kind: Service, spec: {ports: [{name: a, port: 80}]}}
  fields:
    spec:
      type: ClusterIP|NodePort|LoadBalancer
      selector: {a: x|y, b: x}
      sessionAffinity: None|ClientIP
      ports: [{name: a, port: 80, targetPort: 80|http}, {name: b, port: 80|81, protocol: UDP}]
- name: roles
  collection: /apis/rbac.authorization.k8s.io/v1/namespaces/patches/roles
  required: {apiVersion: rbac.authorization.k8s.io/v1, kind: Role}
  fields:
    metadata: *metadata
    rules: [{verbs: [get, list], apiGroups: [""], resources: [pods]}]
- name: custom
  collection: /apis/example.com/v1/namespaces/patches/hulls
  hasStatus: true
  required: {apiVersion: example.com/v1, kind: Hull}
  fields:
    metadata: {labels: {a: x|y}}
    spec:
      size: 1|2
      optional: x|null
      atomicList: [a, b]
      set: [a, b, c|a]
      map: [{name: a, protocol: TCP|UDP, value: x|y}, {name: b|a, value: x|y}]
      granular: {a: x|y, b: x}
      atomic: {a: x|y, b: x}
      free: {a: {b: 1|x, c: [1, 2]}, d: 1|null}
      unknown: x
    status: *status
  definition:
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: hulls.example.com}
    spec:
      group: example.com
      scope: Namespaced
      names: {kind: Hull, plural: hulls}
      versions:
        - name: v1
          served: true
          storage: true
          subresources: {status: {}}
          schema:
            openAPIV3Schema:
              type: object
              properties:
                status: {type: object, x-kubernetes-preserve-unknown-fields: true}
                spec:
                  type: object
                  properties:
                    size: {type: integer, default: 1}
                    optional: {type: string, nullable: true}
                    atomicList: {type: array, items: &string {type: string}}
                    set: {type: array, items: *string, x-kubernetes-list-type: set}
                    map:
                      type: array
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name, protocol]
                      items:
                        type: object
                        required: [name]
                        properties: {name: *string, protocol: {type: string, default: TCP}, value: *string}
                    granular: {type: object, additionalProperties: *string}
                    atomic: {type: object, additionalProperties: *string, x-kubernetes-map-type: atomic}
                    free: {type: object, x-kubernetes-preserve-unknown-fields: true}
