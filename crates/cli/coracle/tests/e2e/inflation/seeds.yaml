# A valid object of each namespaced kind. Every list, string and number here is inflated.
#
# `#` in a string stands for the item's index when the list around it is inflated, and is 0 otherwise. The string "#"
# is a number that starts at 1. A map is inflated if its first key has a `#`.
- apiVersion: v1
  kind: ConfigMap
  metadata:
    labels: {"l#": a}
    annotations: {"a#": a}
    finalizers: ["example.com/f#"]
  data: {"k#": a}
- {apiVersion: v1, kind: Secret, stringData: {"k#": a}}
- apiVersion: v1
  kind: Service
  metadata: {labels: {"l#": a}}
  spec:
    type: LoadBalancer
    allocateLoadBalancerNodePorts: false
    selector: {app: a}
    ports: [{name: "p#", port: "#", targetPort: p0, protocol: SCTP}]
    externalIPs: [192.0.2.1]
    loadBalancerSourceRanges: [127.0.0.0/8]
    sessionAffinity: ClientIP
    sessionAffinityConfig: {clientIP: {timeoutSeconds: 1}}
- apiVersion: v1
  kind: Pod
  metadata: {labels: {app: a}, annotations: {"a#": a}}
  spec:
    terminationGracePeriodSeconds: 1
    activeDeadlineSeconds: 1000
    securityContext: {runAsUser: 1, fsGroup: 1, supplementalGroups: ["#"]}
    imagePullSecrets: [{name: fixture}]
    hostAliases: [{ip: 127.0.0.1, hostnames: ["h#"]}]
    dnsConfig: {options: [{name: "o#", value: a}]}
    readinessGates: [{conditionType: "g#"}]
    tolerations: [{key: "t#", operator: Exists, effect: NoExecute, tolerationSeconds: 1}]
    topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: "z#", whenUnsatisfiable: ScheduleAnyway, labelSelector: {}}
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [{matchExpressions: [{key: "n#", operator: NotIn, values: ["v#"]}]}]
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, namespaces: ["n#"], labelSelector: {matchLabels: {"l#": a}}}
    initContainers: [{name: "i#", image: coracle.local/samples/hello, restartPolicy: Always}]
    containers:
      - name: "c#"
        image: coracle.local/samples/hello
        args: [$(E0)]
        env: [{name: "E#", value: $(k0)}]
        envFrom: [{prefix: "P#", configMapRef: {name: fixture}}]
        ports: [{name: "p#", containerPort: "#"}]
        resources: {requests: {cpu: 1m}, limits: {memory: 64Mi}}
        volumeMounts: [{name: v0, mountPath: "/m#", subPathExpr: $(E0)}]
        livenessProbe:
          httpGet: {port: 8080, path: /a, httpHeaders: [{name: "h#", value: a}]}
          initialDelaySeconds: 1
          timeoutSeconds: 1
          periodSeconds: 1
          failureThreshold: 100
        lifecycle: {preStop: {sleep: {seconds: 1}}}
    volumes:
      - {name: "v#", emptyDir: {sizeLimit: 1Mi}}
      - name: files
        projected:
          sources:
            - configMap: {name: fixture}
            - secret: {name: fixture, items: [{key: k0, path: "s#"}]}
            - downwardAPI: {items: [{path: "d#", fieldRef: {fieldPath: metadata.annotations}}]}
            - serviceAccountToken: {path: token, audience: a, expirationSeconds: 600}
- apiVersion: v1
  kind: PodTemplate
  template: &template
    metadata: {labels: {app: b}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: "c#", image: coracle.local/samples/hello, env: [{name: "E#", value: a}]}]
- {apiVersion: v1, kind: ReplicationController, spec: {replicas: 1, minReadySeconds: 1, template: *template}}
- apiVersion: apps/v1
  kind: ReplicaSet
  spec:
    replicas: 1
    selector: {matchLabels: {app: b}, matchExpressions: [{key: "k#", operator: NotIn, values: ["v#"]}]}
    template: *template
- apiVersion: apps/v1
  kind: Deployment
  spec:
    replicas: 2
    minReadySeconds: 1
    progressDeadlineSeconds: 600
    revisionHistoryLimit: 1
    strategy: {rollingUpdate: {maxSurge: 25%, maxUnavailable: 1}}
    selector: {matchLabels: {app: b}}
    template: *template
- apiVersion: apps/v1
  kind: StatefulSet
  spec:
    replicas: 2
    podManagementPolicy: Parallel
    ordinals: {start: 1}
    updateStrategy: {rollingUpdate: {partition: 1}}
    selector: {matchLabels: {app: b}}
    template: *template
    volumeClaimTemplates:
      - metadata: {name: "v#"}
        spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
- apiVersion: apps/v1
  kind: DaemonSet
  spec:
    minReadySeconds: 1
    updateStrategy: {rollingUpdate: {maxUnavailable: 1}}
    selector: {matchLabels: {app: b}}
    template: *template
- {apiVersion: apps/v1, kind: ControllerRevision, revision: 1, data: {list: [a]}}
- apiVersion: batch/v1
  kind: Job
  spec:
    completionMode: Indexed
    completions: 2
    parallelism: 1
    backoffLimit: 1
    backoffLimitPerIndex: 1
    maxFailedIndexes: 1
    activeDeadlineSeconds: 1000
    ttlSecondsAfterFinished: 1
    successPolicy: {rules: [{succeededIndexes: "0"}]}
    template: &job
      spec: {restartPolicy: Never, containers: [{name: "c#", image: coracle.local/samples/hello}]}
- apiVersion: batch/v1
  kind: CronJob
  spec:
    schedule: "* * * * *"
    startingDeadlineSeconds: 1
    successfulJobsHistoryLimit: 1
    jobTemplate: {spec: {template: *job}}
- {apiVersion: v1, kind: PersistentVolumeClaim, spec: *claim}
- apiVersion: v1
  kind: ServiceAccount
  metadata:
    ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: "o#", uid: "u#"}]
  secrets: [{name: "s#"}]
  imagePullSecrets: [{name: "s#"}]
- apiVersion: v1
  kind: Endpoints
  subsets: [{addresses: [{ip: 10.128.0.9}], ports: [{name: "p#", port: "#"}]}]
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {labels: {kubernetes.io/service-name: fixture}}
  addressType: IPv4
  endpoints: [{addresses: [10.128.0.9], hostname: "h#"}]
  ports: [{name: "p#", port: "#", protocol: SCTP}]
- apiVersion: v1
  kind: Event
  involvedObject: {namespace: default, name: a}
  message: a
  count: 1
  lastTimestamp: "2000-01-01T00:00:00Z"
- {apiVersion: v1, kind: LimitRange, spec: {limits: [{type: Container, max: {memory: 64Mi}}]}}
- {apiVersion: v1, kind: ResourceQuota, spec: {hard: {"count/r#.example.com": 1k}, scopes: [NotTerminating]}}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  spec:
    scaleTargetRef: {apiVersion: apps/v1, kind: ReplicaSet, name: fixture}
    maxReplicas: 2
    metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 1}}}]
    behavior: {scaleUp: {policies: [{type: Percent, value: 1, periodSeconds: 1}]}}
- apiVersion: policy/v1
  kind: PodDisruptionBudget
  spec: {minAvailable: 1, selector: {matchExpressions: [{key: "k#", operator: NotIn, values: ["v#"]}]}}
- apiVersion: coordination.k8s.io/v1
  kind: Lease
  spec: {holderIdentity: a, leaseDurationSeconds: 1, renewTime: "2000-01-01T00:00:00.000000Z"}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata:
    annotations: {nginx.ingress.kubernetes.io/rewrite-target: /$1, gateway.coracle.dev/issuer: cluster}
  spec:
    tls: [{secretName: "s#", hosts: ["h#.test"]}]
    rules:
      - host: "h#.test"
        http:
          paths:
            - path: '/p#(\w+)'
              pathType: ImplementationSpecific
              backend: {service: {name: fixture, port: {number: 1}}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  spec:
    podSelector: {}
    ingress: [{from: [{podSelector: {matchLabels: {"l#": a}}}], ports: [{port: "#"}]}]
    egress: [{to: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}], ports: [{port: "p#"}]}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: Role
  rules: [{apiGroups: ["g#"], resources: ["r#"], verbs: ["v#"], resourceNames: ["n#"]}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  roleRef: {kind: ClusterRole, name: view}
  subjects: [{kind: User, name: "u#"}]
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  spec: &devices
    devices:
      requests: [{name: "r#", exactly: {deviceClassName: a, count: 1, selectors: [{cel: {expression: "true"}}]}}]
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, spec: {spec: *devices}}
- {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: a, capacity: 1Mi}
- apiVersion: gateway.networking.k8s.io/v1
  kind: Gateway
  spec:
    gatewayClassName: coracle
    allowedListeners: {namespaces: {from: Same}}
    listeners: &listeners [{name: "l#", port: 8080, protocol: HTTP, hostname: "*.l#.test"}]
- {apiVersion: gateway.networking.k8s.io/v1, kind: ListenerSet, spec: {parentRef: {name: fixture}, listeners: *listeners}}
- apiVersion: gateway.networking.k8s.io/v1
  kind: HTTPRoute
  spec:
    parentRefs: [{name: fixture, sectionName: "l#"}]
    hostnames: ["h#.l0.test"]
    rules:
      - matches: [{headers: [{type: RegularExpression, name: "h#", value: '(?i)[\s\S]#'}]}]
        backendRefs: [{name: fixture, port: 1, weight: 1}]
- apiVersion: gateway.networking.k8s.io/v1
  kind: GRPCRoute
  spec:
    parentRefs: [{name: fixture}]
    rules: [{matches: [{method: {type: RegularExpression, method: '\w#'}}]}]
- apiVersion: gateway.networking.k8s.io/v1
  kind: TLSRoute
  spec: {parentRefs: [{name: fixture}], hostnames: ["h#.test"], rules: [{backendRefs: [{name: fixture, port: 1}]}]}
- apiVersion: gateway.networking.k8s.io/v1
  kind: ReferenceGrant
  spec: {from: [{group: a.test, kind: A, namespace: "n#"}], to: [{group: a.test, kind: "K#"}]}
- apiVersion: gateway.networking.k8s.io/v1
  kind: BackendTLSPolicy
  spec:
    targetRefs: [{group: "", kind: Service, name: "s#"}]
    validation: {hostname: a.test, wellKnownCACertificates: System}
- apiVersion: certificates.k8s.io/v1
  kind: PodCertificateRequest
  spec:
    signerName: example.com/a
    podName: a
    podUID: a
    serviceAccountName: a
    serviceAccountUID: a
    nodeName: a
    nodeUID: a
    maxExpirationSeconds: 3600
    unverifiedUserAnnotations: {"example.com/a#": a}
    stubPKCS10Request: MH8wMwIBADAAMCowBQYDK2VwAyEAn3RM8BY11L/8OB+uj3RX/TOXMrO1d6Sx0mc5XlDqwsqgADAFBgMrZXADQQCWv4ELAYhI0snbCCubdZ6V6zN1WGHE4/tj3dj2bydc6WsraDSZmSUkNvWewd4w5VDXkfRtUTK/dehCdH2ddgYP
- apiVersion: apps.coracle.dev/v1alpha1
  kind: App
  spec:
    image: coracle.local/samples/hello
    hosts: ["h#.test"]
    env: {"E#": a}
    args: ["a#"]
    podAnnotations: {"a#": a}
    schedules: [{cron: "@yearly", path: "/p#"}]
