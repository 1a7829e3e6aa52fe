# A valid object of each kind. `#` stands for a digit that makes names unique.
#
# The regression tests refer to these by name and by path, so add to them rather than change them.

- name: pods
  object:
    apiVersion: v1
    kind: Pod
    metadata: {labels: {app: a}, annotations: {a: b}}
    spec:
      nodeName: node
      containers:
        - name: main
          image: example.com/a:1
          env: [{name: A, value: a}, {name: B, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          ports: [{name: http, containerPort: 80}]
          resources: {requests: {cpu: 100m, memory: 4Mi}, limits: {memory: 8Mi}}
          volumeMounts: [{name: data, mountPath: /data}]
          readinessProbe: {httpGet: {port: http, path: /}}
      initContainers: [{name: init, image: a}]
      volumes: [{name: data, emptyDir: {}}]
      tolerations: [{key: a, operator: Exists, effect: NoExecute, tolerationSeconds: 1}]
    status:
      phase: Running
      conditions: [{type: Ready, status: "True"}]
      podIP: 192.0.2.1
      hostIP: 192.0.2.2
      containerStatuses:
        - {name: main, image: a, imageID: a, ready: true, restartCount: 0, state: {terminated: {exitCode: 1}}}
- name: pods-gated
  object:
    apiVersion: v1
    kind: Pod
    metadata:
      labels: {app: a}
      finalizers: [example.com/a]
      ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: a, uid: a, controller: true}]
    spec:
      schedulingGates: [{name: a}]
      restartPolicy: Never
      activeDeadlineSeconds: 100
      automountServiceAccountToken: false
      os: {name: linux}
      nodeSelector: {a: b}
      dnsConfig: {nameservers: [192.0.2.1], searches: [example.com]}
      hostAliases: [{ip: 192.0.2.1, hostnames: [a]}]
      securityContext: {sysctls: [{name: kernel.shm_rmid_forced, value: "1"}], seccompProfile: {type: RuntimeDefault}}
      resources: {limits: {cpu: "2", memory: 1Gi}}
      resourceClaims: [{name: a, resourceClaimName: a}]
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [&term {matchExpressions: [{key: a, operator: In, values: [b]}]}]
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {a: b}}, matchLabelKeys: [app]}
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {}}
      initContainers: [{name: sidecar, image: a, restartPolicy: Always}]
      containers:
        - name: main
          image: a
          env: [{name: A, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}]
          envFrom: [{configMapRef: {name: a}}]
          lifecycle: {preStop: {sleep: {seconds: 1}}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeDevices: [{name: claim, devicePath: /dev/a}]
      volumes:
        - {name: claim, persistentVolumeClaim: {claimName: a}}
        - name: files
          projected:
            sources:
              - secret: {name: a, items: [{key: a, path: a}]}
              - serviceAccountToken: {path: token}
- name: podtemplates
  object:
    apiVersion: v1
    kind: PodTemplate
    template: &template
      metadata: {labels: {app: a}}
      spec: {containers: [{name: main, image: a}]}
- name: replicationcontrollers
  object: {apiVersion: v1, kind: ReplicationController, spec: {template: *template}, status: {replicas: 2}}
- name: bindings
  isReview: true
  object: {apiVersion: v1, kind: Binding, metadata: {name: a}, target: {kind: Node, name: a}}
- name: configmaps
  object: {apiVersion: v1, kind: ConfigMap, data: {a: b}, binaryData: {b: YQ==}}
- name: configmaps-immutable
  object: {apiVersion: v1, kind: ConfigMap, data: {a: b}, immutable: true}
- name: secrets
  object: {apiVersion: v1, kind: Secret, data: {a: YQ==}}
- name: secrets-tls
  object: {apiVersion: v1, kind: Secret, type: kubernetes.io/tls, immutable: true, data: {tls.crt: "", tls.key: ""}}
- name: secrets-registry
  object: {apiVersion: v1, kind: Secret, type: kubernetes.io/dockerconfigjson, stringData: {.dockerconfigjson: "{}"}}
- name: serviceaccounts
  object: {apiVersion: v1, kind: ServiceAccount, secrets: [{name: a}]}
- name: endpoints
  object:
    apiVersion: v1
    kind: Endpoints
    subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{name: http, port: 80}]}]
- name: events
  object: {apiVersion: v1, kind: Event, involvedObject: {kind: Pod, namespace: events, name: a}, reason: A}
- name: limitranges
  object:
    apiVersion: v1
    kind: LimitRange
    spec:
      limits:
        - {type: Container, min: {cpu: "1"}, max: {cpu: "2"}}
        - {type: PersistentVolumeClaim, max: {storage: 1Gi}}
- name: resourcequotas
  object: {apiVersion: v1, kind: ResourceQuota, spec: {hard: {pods: "1"}, scopes: [BestEffort]}}
- name: namespaces
  isClusterScoped: true
  object: {apiVersion: v1, kind: Namespace, metadata: {labels: {pod-security.kubernetes.io/warn: baseline}}}
- name: nodes
  isClusterScoped: true
  object:
    apiVersion: v1
    kind: Node
    spec: {podCIDR: 192.0.2.0/24, providerID: a, taints: [{key: a, effect: NoSchedule}]}
    status: {capacity: {cpu: "1"}, addresses: [{type: InternalIP, address: 192.0.2.1}]}
- name: persistentvolumeclaims
  object:
    apiVersion: v1
    kind: PersistentVolumeClaim
    spec: &claim {accessModes: [ReadWriteOnce], storageClassName: a, resources: {requests: {storage: 1Mi}}}
- name: persistentvolumes
  isClusterScoped: true
  object:
    apiVersion: v1
    kind: PersistentVolume
    spec:
      accessModes: [ReadWriteOnce]
      capacity: {storage: 1Mi}
      csi: {driver: example.com, volumeHandle: a}
      nodeAffinity: {required: {nodeSelectorTerms: [*term]}}
- name: services
  object:
    apiVersion: v1
    kind: Service
    spec: {selector: {app: a}, ports: [{name: http, port: 80}]}
- name: services-headless
  object: {apiVersion: v1, kind: Service, spec: {clusterIP: None}}
- name: services-external
  object: {apiVersion: v1, kind: Service, spec: {type: ExternalName, externalName: example.com}}
- name: services-balanced
  object:
    apiVersion: v1
    kind: Service
    spec: {type: LoadBalancer, externalTrafficPolicy: Local, sessionAffinity: ClientIP, ports: [{port: 80}]}
    status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}

- name: mutatingwebhookconfigurations
  isClusterScoped: true
  object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: MutatingWebhookConfiguration
    webhooks:
      - name: a.example.com
        admissionReviewVersions: [v1]
        sideEffects: None
        clientConfig: {url: "https://example.com"}
        rules: [&rule {apiGroups: [example.org], apiVersions: [v1], operations: [CREATE], resources: [a]}]
- name: validatingwebhookconfigurations
  isClusterScoped: true
  object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingWebhookConfiguration
    webhooks:
      - name: a.example.com
        admissionReviewVersions: [v1]
        sideEffects: None
        clientConfig: {service: {namespace: a, name: a}}
        matchConditions: [{name: a, expression: "true"}]
        rules: [*rule]
- name: validatingadmissionpolicies
  isClusterScoped: true
  object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicy
    spec:
      matchConstraints: {resourceRules: [*rule]}
      variables: [{name: a, expression: "1"}]
      validations: [{expression: variables.a == 1, messageExpression: "'a'"}]
      auditAnnotations: [{key: a, valueExpression: "'a'"}]
- name: validatingadmissionpolicybindings
  isClusterScoped: true
  object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicyBinding
    spec: {policyName: a, validationActions: [Deny], paramRef: {name: a, parameterNotFoundAction: Deny}}
- name: customresourcedefinitions
  isClusterScoped: true
  object:
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: "oars#.example.com"}
    spec:
      group: example.com
      scope: Namespaced
      names: {kind: "Oar#", plural: "oars#"}
      versions:
        - name: v1
          served: true
          storage: true
          subresources: {scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}}
          additionalPrinterColumns: [{name: A, type: string, jsonPath: .a}]
          schema: {openAPIV3Schema: {type: object, properties: {a: {type: string}}}}
- name: apiservices
  isClusterScoped: true
  object:
    apiVersion: apiregistration.k8s.io/v1
    kind: APIService
    metadata: {name: "v#.api.example.com"}
    spec: {group: api.example.com, version: "v#", groupPriorityMinimum: 1, versionPriority: 1}

- name: controllerrevisions
  object: {apiVersion: apps/v1, kind: ControllerRevision, revision: 1, data: {a: b}}
- name: daemonsets
  object:
    apiVersion: apps/v1
    kind: DaemonSet
    spec:
      selector: &selector {matchLabels: {app: a}}
      updateStrategy: {rollingUpdate: {maxUnavailable: 1}}
      template: *template
- name: deployments
  object:
    apiVersion: apps/v1
    kind: Deployment
    spec: {replicas: 2, selector: *selector, strategy: {rollingUpdate: {maxSurge: 0}}, template: *template}
    status: {replicas: 2, readyReplicas: 1, collisionCount: 1}
- name: replicasets
  object:
    apiVersion: apps/v1
    kind: ReplicaSet
    spec: {selector: *selector, template: *template}
    status: {replicas: 2, readyReplicas: 1}
- name: statefulsets
  object:
    apiVersion: apps/v1
    kind: StatefulSet
    spec:
      serviceName: a
      selector: *selector
      updateStrategy: {rollingUpdate: {partition: 1}}
      template: *template
      volumeClaimTemplates: [{metadata: {name: data}, spec: *claim}]
    status: {replicas: 2, readyReplicas: 1}

- name: selfsubjectreviews
  isClusterScoped: true
  isReview: true
  object: {apiVersion: authentication.k8s.io/v1, kind: SelfSubjectReview}
- name: tokenreviews
  isClusterScoped: true
  isReview: true
  object: {apiVersion: authentication.k8s.io/v1, kind: TokenReview, spec: {token: a}}
- name: localsubjectaccessreviews
  isReview: true
  object:
    apiVersion: authorization.k8s.io/v1
    kind: LocalSubjectAccessReview
    spec: {user: a, resourceAttributes: {namespace: localsubjectaccessreviews, verb: get, resource: pods}}
- name: selfsubjectaccessreviews
  isClusterScoped: true
  isReview: true
  object:
    apiVersion: authorization.k8s.io/v1
    kind: SelfSubjectAccessReview
    spec: {nonResourceAttributes: {verb: get, path: /}}
- name: selfsubjectrulesreviews
  isClusterScoped: true
  isReview: true
  object: {apiVersion: authorization.k8s.io/v1, kind: SelfSubjectRulesReview, spec: {namespace: a}}
- name: subjectaccessreviews
  isClusterScoped: true
  isReview: true
  object:
    apiVersion: authorization.k8s.io/v1
    kind: SubjectAccessReview
    spec: {user: a, resourceAttributes: {verb: get, resource: pods}}

- name: horizontalpodautoscalers
  object:
    apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    spec:
      scaleTargetRef: &target {apiVersion: apps/v1, kind: Deployment, name: a}
      maxReplicas: 2
      metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 80}}}]
      behavior: {scaleUp: {policies: [{type: Pods, value: 1, periodSeconds: 10}]}}
- name: horizontalpodautoscalers-v1
  object: {apiVersion: autoscaling/v1, kind: HorizontalPodAutoscaler, spec: {scaleTargetRef: *target, maxReplicas: 2}}

- name: cronjobs
  object:
    apiVersion: batch/v1
    kind: CronJob
    spec:
      schedule: "0 * * * *"
      timeZone: Etc/UTC
      jobTemplate:
        spec:
          template: &once
            spec: {restartPolicy: Never, containers: [{name: main, image: a}]}
- name: jobs
  object:
    apiVersion: batch/v1
    kind: Job
    spec: {suspend: true, template: *once}
    status: {active: 1, startTime: "2020-01-02T03:04:05Z"}
- name: jobs-indexed
  object:
    apiVersion: batch/v1
    kind: Job
    spec:
      completionMode: Indexed
      completions: 2
      parallelism: 2
      backoffLimitPerIndex: 1
      successPolicy: {rules: [{succeededIndexes: "0"}]}
      podFailurePolicy: {rules: [{action: FailIndex, onExitCodes: {containerName: main, operator: In, values: [1]}}]}
      template: *once
    status:
      succeeded: 1
      completedIndexes: "0"
      startTime: "2020-01-02T03:04:05Z"
      completionTime: "2020-01-02T03:04:06Z"
      conditions: [{type: SuccessCriteriaMet, status: "True"}, {type: Complete, status: "True"}]

- name: certificatesigningrequests
  isClusterScoped: true
  object:
    apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    spec:
      signerName: example.com/a
      usages: [client auth]
      request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIR01HNENBUUF3RERFS01BZ0dBMVVFQXd3QllUQlpNQk1HQnlxR1NNNDlBZ0VHQ0NxR1NNNDlBd0VIQTBJQQpCTXRYN2R0cGc5enIxSkJLZnRKa0RWZWlldmE5R21sUmZqamF1QzFxSmV5aUhpYUlLMWM4RXJQT1BFdWhzOUxBCmNrT0Fsc1VFc3M2Zmd1cTN3WHFlcU9pZ0FEQUtCZ2dxaGtqT1BRUURBZ05JQURCRkFpRUE5bktNL1dUN1VxTFcKMTc2Y0x0UnNxb3lwWXdobllXR2JUclRHMnk4eHdwSUNJRnhUL2tHYmJUSSt0ODJFZjNpeWtOS0t0ZXFjdjBBUwpmUlYxY1I4bFd0d1cKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
- name: leases
  object: {apiVersion: coordination.k8s.io/v1, kind: Lease, spec: {holderIdentity: a, leaseDurationSeconds: 1}}
- name: endpointslices
  object:
    apiVersion: discovery.k8s.io/v1
    kind: EndpointSlice
    addressType: IPv4
    endpoints: [{addresses: [192.0.2.1]}]
    ports: [{name: http, port: 80}]
- name: events-new
  object:
    apiVersion: events.k8s.io/v1
    kind: Event
    eventTime: "2020-01-02T03:04:05.000000Z"
    regarding: {kind: Pod, namespace: events-new, name: a}
    type: Normal
    reason: A
    action: A
    reportingController: example.com/a
    reportingInstance: a
- name: flowschemas
  isClusterScoped: true
  object:
    apiVersion: flowcontrol.apiserver.k8s.io/v1
    kind: FlowSchema
    spec:
      priorityLevelConfiguration: {name: exempt}
      rules:
        - subjects: [{kind: User, user: {name: a}}]
          resourceRules: [{verbs: [get], apiGroups: [""], resources: [pods], namespaces: [a]}]
          nonResourceRules: [{verbs: [get], nonResourceURLs: [/a]}]
- name: prioritylevelconfigurations
  isClusterScoped: true
  object:
    apiVersion: flowcontrol.apiserver.k8s.io/v1
    kind: PriorityLevelConfiguration
    spec: {type: Limited, limited: {limitResponse: {type: Queue, queuing: {}}}}

- name: ingressclasses
  isClusterScoped: true
  object:
    apiVersion: networking.k8s.io/v1
    kind: IngressClass
    spec: {controller: example.com/a, parameters: {kind: A, name: a}}
- name: ingresses
  object:
    apiVersion: networking.k8s.io/v1
    kind: Ingress
    spec:
      ingressClassName: a
      tls: [{hosts: [example.com], secretName: a}]
      rules:
        - host: example.com
          http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}
- name: ipaddresses
  isClusterScoped: true
  object:
    apiVersion: networking.k8s.io/v1
    kind: IPAddress
    metadata: {name: "192.0.2.#"}
    spec: {parentRef: {group: example.com, resource: a, name: a}}
- name: networkpolicies
  object:
    apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    spec:
      podSelector: *selector
      ingress: [{ports: [{port: 80}], from: [{ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.0/25]}}]}]
- name: servicecidrs
  isClusterScoped: true
  object: {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, spec: {cidrs: ["2001:db8:#::/112"]}}
- name: runtimeclasses
  isClusterScoped: true
  object: {apiVersion: node.k8s.io/v1, kind: RuntimeClass, handler: a}
- name: poddisruptionbudgets
  object: {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {minAvailable: 1, selector: *selector}}

- name: clusterrolebindings
  isClusterScoped: true
  object:
    apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRoleBinding
    roleRef: {kind: ClusterRole, name: a}
    subjects: [{kind: ServiceAccount, namespace: a, name: a}]
- name: clusterroles
  isClusterScoped: true
  object:
    apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    rules: [{verbs: [get], nonResourceURLs: [/a]}]
- name: rolebindings
  object:
    apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    roleRef: {kind: Role, name: a}
    subjects: [{kind: User, name: a}]
- name: roles
  object:
    apiVersion: rbac.authorization.k8s.io/v1
    kind: Role
    rules: [{verbs: [get], apiGroups: [""], resources: [pods]}]

- name: deviceclasses
  isClusterScoped: true
  object:
    apiVersion: resource.k8s.io/v1
    kind: DeviceClass
    spec:
      selectors: [{cel: {expression: device.driver == 'a'}}]
      config: [{opaque: {driver: example.com, parameters: {a: b}}}]
- name: resourceclaims
  object:
    apiVersion: resource.k8s.io/v1
    kind: ResourceClaim
    spec: &devices
      devices:
        requests: [{name: a, exactly: {deviceClassName: a}}]
        constraints: [{requests: [a], matchAttribute: example.com/a}]
    status:
      allocation: {devices: {results: [{request: a, driver: example.com, pool: a, device: a}]}}
      devices: [{driver: example.com, pool: a, device: a}]
- name: resourceclaimtemplates
  object: {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, spec: {spec: *devices}}
- name: resourceslices
  isClusterScoped: true
  object:
    apiVersion: resource.k8s.io/v1
    kind: ResourceSlice
    spec:
      driver: example.com
      nodeName: a
      pool: {name: a, generation: 1, resourceSliceCount: 1}
      devices: [{name: a, attributes: {a: {version: 1.0.0}}, capacity: {b: {value: "1"}}}]

- name: priorityclasses
  isClusterScoped: true
  object: {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, value: 1}
- name: csidrivers
  isClusterScoped: true
  object: {apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {tokenRequests: [{audience: a}]}}
- name: csinodes
  isClusterScoped: true
  object: {apiVersion: storage.k8s.io/v1, kind: CSINode, spec: {drivers: [{name: example.com, nodeID: a}]}}
- name: csistoragecapacities
  object: {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: a, nodeTopology: *selector}
- name: storageclasses
  isClusterScoped: true
  object: {apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: example.com/a, parameters: {a: b}}
- name: volumeattachments
  isClusterScoped: true
  object:
    apiVersion: storage.k8s.io/v1
    kind: VolumeAttachment
    spec: {attacher: example.com, nodeName: a, source: {persistentVolumeName: a}}
- name: volumeattributesclasses
  isClusterScoped: true
  object: {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, driverName: example.com, parameters: {a: b}}
