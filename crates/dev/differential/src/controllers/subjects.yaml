# What the controllers suite generates cases from; see script.rs. A case has some options and steps of one subject.
# A subject without objects is only included in others. kubelet.rs describes the annotation `kubelet`.
# NAME63 is a name of 63 characters.

deletion:
  endings:
    delete: [{do: delete, policy: Background}]
    delete in the foreground: [{do: delete, policy: Foreground}]
    orphan: [{do: delete, policy: Orphan}]
    delete by default: [{do: delete}]

pods:
  steps:
    delete a pod: [{do: pod, index: 0, action: delete}]
    fail a pod: [{do: pod, index: 1, action: {report: {exit: 1}}}]
    unready a pod: [{do: pod, index: 0, action: {report: unready}}]

templates:
  options:
    slow: {spec: {template: {metadata: {annotations: {kubelet: slow}}}}}
    stuck: {spec: {template: {metadata: {annotations: {kubelet: stuck}}}}}
    never available: {spec: {minReadySeconds: 500}}
    no history: {spec: {revisionHistoryLimit: 0}}
    annotated: {metadata: {labels: {team: a}, annotations: {note: a, kubernetes.io/change-cause: b}}}
    name of 63: {metadata: {name: NAME63}}
    name of 250: {metadata: {name: NAME250}}
  steps:
    edit to ready: [{do: patch, with: {spec: {template: {metadata: {annotations: {kubelet: ready}}}}}}]
    edit to stuck: [{do: patch, with: {spec: {template: {metadata: {annotations: {kubelet: stuck}}}}}}]
    edit to unready: [{do: patch, with: {spec: {template: {metadata: {annotations: {kubelet: unready}}}}}}]
    edit back: [{do: patch, with: {spec: {template: {metadata: {annotations: null}}}}}]
    break and correct:
      - {do: patch, with: {spec: {template: {metadata: {annotations: {kubelet: stuck}}}}}}
      - {do: settle}
      - {do: patch, with: {spec: {template: {metadata: {annotations: {kubelet: ready}}}}}}
    orphan and adopt: [{do: delete, policy: Orphan}, {do: settle}, {do: recreate}]
    annotate: [{do: patch, with: {metadata: {annotations: {note: b}}}}]
    stop pods: [{do: stopPods, code: 143}]

scaling:
  steps:
    scale to 0: [{do: patch, with: {spec: {replicas: 0}}}]
    scale to 1: [{do: patch, with: {spec: {replicas: 1}}}]
    scale to 5: [{do: patch, with: {spec: {replicas: 5}}}]

deployment:
  include: [deletion, pods, templates, scaling]
  kinds: [Deployment, ReplicaSet, Pod, ResourceQuota]
  nodes: {a: {}}
  objects:
    - kind: Deployment
      metadata: {name: main}
      spec:
        replicas: 3
        selector: {matchLabels: {app: a}}
        template:
          metadata: {labels: {app: a}}
          spec: {nodeSelector: {case: CASE}, containers: [{name: c, image: a}]}
  options:
    recreate: {spec: {strategy: {type: Recreate}}}
    no surge: {spec: {strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 50%}}}}
    wide surge: {spec: {strategy: {rollingUpdate: {maxSurge: 2, maxUnavailable: 1}}}}
    paused: {spec: {paused: true}}
    no deadline: {spec: {progressDeadlineSeconds: 2147483647}}
    missing account: {spec: {template: {spec: {serviceAccountName: missing}}}}
    quota: {kind: ResourceQuota, metadata: {name: sets}, spec: {hard: {count/replicasets.apps: "1"}}}
  steps:
    pause: [{do: patch, with: {spec: {paused: true}}}]
    resume: [{do: patch, with: {spec: {paused: false}}}]
    release a pod: [{do: pod, index: 0, action: {patch: {metadata: {labels: {app: b}}}}}]
  endings:
    exceed the deadline: [{do: patch, with: {spec: {minReadySeconds: 0, progressDeadlineSeconds: 1}}}, {do: settle}]

replicaset:
  include: [deletion, pods, scaling]
  kinds: [ReplicaSet, Pod]
  nodes: {a: {}}
  objects:
    - kind: ReplicaSet
      metadata: {name: main}
      spec:
        replicas: 3
        selector: {matchLabels: {app: a}}
        template:
          metadata: {labels: {app: a}}
          spec: {nodeSelector: {case: CASE}, containers: [{name: c, image: a}]}
  options: &replica-options
    never available: {spec: {minReadySeconds: 500}}
    missing account: {spec: {template: {spec: {serviceAccountName: missing}}}}
    more labels: {spec: {template: {metadata: {labels: {team: a}}}}}
    name of 250: {metadata: {name: NAME250}}
  steps: &replica-steps
    orphan and adopt: [{do: delete, policy: Orphan}, {do: settle}, {do: recreate}]

replicationcontroller:
  include: [deletion, pods, scaling]
  kinds: [ReplicationController, Pod]
  nodes: {a: {}}
  objects:
    - kind: ReplicationController
      metadata: {name: main}
      spec:
        replicas: 3
        selector: {app: a}
        template:
          metadata: {labels: {app: a}}
          spec: {nodeSelector: {case: CASE}, containers: [{name: c, image: a}]}
  options: *replica-options
  steps: *replica-steps

statefulset:
  include: [deletion, pods, templates, scaling]
  kinds: [StatefulSet, ControllerRevision, Pod]
  nodes: {a: {}}
  objects:
    - kind: StatefulSet
      metadata: {name: main}
      spec:
        replicas: 3
        serviceName: peers
        selector: {matchLabels: {app: a}}
        template:
          metadata: {labels: {app: a}}
          spec: {nodeSelector: {case: CASE}, containers: [{name: c, image: a}]}
  options:
    parallel: {spec: {podManagementPolicy: Parallel}}
    on delete: {spec: {updateStrategy: {type: OnDelete}}}
    partition: {spec: {updateStrategy: {rollingUpdate: {partition: 2}}}}
    start at 2: {spec: {ordinals: {start: 2}}}
  steps:
    partition 0: [{do: patch, with: {spec: {updateStrategy: {rollingUpdate: {partition: 0}}}}}]
    start at 1: [{do: patch, with: {spec: {ordinals: {start: 1}}}}]
    finish a pod: [{do: pod, index: 2, action: {report: {exit: 0}}}]

# No volume is bound, so the pods stay pending.
statefulset-claims:
  include: [deletion, scaling]
  kinds: [StatefulSet, ControllerRevision, Pod, PersistentVolumeClaim]
  objects:
    - kind: StatefulSet
      metadata: {name: main}
      spec:
        replicas: 2
        podManagementPolicy: Parallel
        selector: {matchLabels: {app: a}}
        template:
          metadata: {labels: {app: a}}
          spec: {nodeSelector: {case: CASE}, containers: [{name: c, image: a}]}
        volumeClaimTemplates:
          - metadata: {name: data, labels: {claim: a}, annotations: {note: a}}
            spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  options:
    delete with the set: {spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}}}
    delete when scaled: {spec: {persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}}}
    other volumes: {spec: {template: {spec: {volumes: [{name: tmp, emptyDir: {}}, {name: data, emptyDir: {}}]}}}}
  steps:
    retain: [{do: patch, with: {spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}}}}]
    do not retain: [{do: patch, with: {spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}}}}]
    delete a pod: [{do: pod, index: 0, action: delete}]

# Which node an update starts with is random, so the budgets cover all nodes.
daemonset:
  include: [deletion, pods, templates]
  kinds: [DaemonSet, ControllerRevision, Pod]
  nodes:
    a: {}
    b: {}
    c: {spec: {taints: [{key: special, effect: NoSchedule}]}}
  objects:
    - kind: DaemonSet
      metadata: {name: main}
      spec:
        selector: {matchLabels: {app: a}}
        updateStrategy: {rollingUpdate: {maxUnavailable: 3}}
        template:
          metadata: {labels: {app: a}}
          spec: {nodeSelector: {case: CASE}, containers: [{name: c, image: a}]}
  options:
    on delete: {spec: {updateStrategy: {type: OnDelete}}}
    surge: {spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 3}}}}
    tolerant: {spec: {template: {spec: {tolerations: [{key: special, operator: Exists}]}}}}
    host network: {spec: {template: {spec: {hostNetwork: true}}}}
    affinity:
      spec:
        template:
          spec:
            affinity:
              nodeAffinity:
                requiredDuringSchedulingIgnoredDuringExecution:
                  nodeSelectorTerms: [{matchExpressions: [{key: excluded, operator: DoesNotExist}]}]
  steps:
    taint a node: [{do: patch, target: Node/CASE-a, with: {spec: {taints: [{key: special, effect: NoSchedule}]}}}]
    drain a node: [{do: patch, target: Node/CASE-b, with: {spec: {taints: [{key: special, effect: NoExecute}]}}}]
    untaint a node: [{do: patch, target: Node/CASE-c, with: {spec: {taints: null}}}]
    cordon a node: [{do: patch, target: Node/CASE-a, with: {spec: {unschedulable: true}}}]
    exclude a node: [{do: patch, target: Node/CASE-b, with: {metadata: {labels: {excluded: a}}}}]

jobs:
  options:
    suspended: {spec: {suspend: true}}
    no retries: {spec: {backoffLimit: 0}}
    one retry: {spec: {backoffLimit: 1}}
    no time to live: {spec: {ttlSecondsAfterFinished: 0}}
    slow: {spec: {podReplacementPolicy: Failed, template: {metadata: {annotations: {kubelet: slow}}}}}
    name of 61: {metadata: {name: NAME61}}
    failure policy:
      spec:
        podFailurePolicy:
          rules:
            - {action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}
            - {action: FailJob, onExitCodes: {operator: In, values: [42]}}
  steps:
    suspend: [{do: patch, with: {spec: {suspend: true}}}]
    resume: [{do: patch, with: {spec: {suspend: false}}}]
    finish a pod: [{do: pod, index: 0, action: {report: {exit: 0}}}]
    finish two pods: [{do: pod, index: 0, action: {report: {exit: 0}}}, {do: settle}, {do: pod, index: 0, action: {report: {exit: 0}}}]
    fail a pod with 42: [{do: pod, index: 0, action: {report: {exit: 42}}}]
    evict a pod: [{do: pod, index: 0, action: evict}]
    parallelism 0: [{do: patch, with: {spec: {parallelism: 0}}}]
    parallelism 3: [{do: patch, with: {spec: {parallelism: 3}}}]
    stop pods: [{do: stopPods, code: 143}]
    finish stopping pods: [{do: stopPods, code: 0}]
  endings:
    exceed the deadline: [{do: patch, with: {spec: {activeDeadlineSeconds: 1}}}]
    # The backoff starts with the deletion, and outlasts the step. No other pod may be active meanwhile, or Kubernetes
    # 1.34.3 fails to update the Job's status: https://github.com/kubernetes/kubernetes/issues/139428
    delete a running pod:
      - {do: patch, with: {spec: {parallelism: 0}}}
      - {do: settle}
      - {do: patch, with: {spec: {parallelism: 1}}}
      - {do: settle}
      - {do: pod, index: 0, action: {patch: {metadata: {annotations: {kubelet: slow}}}}}
      - {do: settle}
      - {do: pod, index: 0, action: delete}

job:
  include: [deletion, pods, jobs]
  kinds: [Job, Pod]
  nodes: {a: {}}
  objects:
    - kind: Job
      metadata: {name: main}
      spec:
        parallelism: 2
        template:
          metadata: {labels: {app: a}}
          spec: {nodeSelector: {case: CASE}, restartPolicy: Never, containers: [{name: c, image: a}]}
  options:
    three completions: {spec: {completions: 3}}
    restart on failure: {spec: {backoffLimit: 1, template: {spec: {restartPolicy: OnFailure}}}}
    missing account: {spec: {template: {spec: {serviceAccountName: missing}}}}
  steps:
    restart a pod: [{do: pod, index: 0, action: {report: restart}}]

indexed-job:
  include: [deletion, pods, jobs]
  kinds: [Job, Pod]
  nodes: {a: {}}
  objects:
    - kind: Job
      metadata: {name: main}
      spec:
        completionMode: Indexed
        completions: 3
        parallelism: 3
        template:
          metadata: {labels: {app: a}}
          spec: {nodeSelector: {case: CASE}, restartPolicy: Never, containers: [{name: c, image: a}]}
  options:
    no retries for an index: {spec: {backoffLimitPerIndex: 0}}
    one retry for an index: {spec: {backoffLimitPerIndex: 1, maxFailedIndexes: 0}}
    success policy: {spec: {successPolicy: {rules: [{succeededIndexes: "0,2", succeededCount: 1}]}}}
    hostname: {spec: {template: {spec: {hostname: fixed}}}}
  steps:
    fail the first index: [{do: pod, index: 0, action: {report: {exit: 1}}}]
    shrink: [{do: patch, with: {spec: {completions: 1, parallelism: 1}}}]
    grow: [{do: patch, with: {spec: {completions: 4, parallelism: 4}}}]

# A step makes a yearly schedule due by moving the last run into the past.
cronjob:
  include: [deletion]
  kinds: [CronJob, Job, Pod]
  nodes: {a: {}}
  objects:
    - kind: CronJob
      metadata: {name: main}
      spec:
        schedule: 0 0 1 1 *
        jobTemplate:
          metadata: {labels: {team: a}, annotations: {note: a}}
          spec:
            backoffLimit: 0
            template:
              spec: {nodeSelector: {case: CASE}, restartPolicy: Never, containers: [{name: c, image: a}]}
  options:
    forbid: {spec: {concurrencyPolicy: Forbid}}
    replace: {spec: {concurrencyPolicy: Replace}}
    suspended: {spec: {suspend: true}}
    no history: {spec: {successfulJobsHistoryLimit: 0, failedJobsHistoryLimit: 0}}
    deadline: {spec: {startingDeadlineSeconds: 10}}
    time zone: {spec: {timeZone: Asia/Tokyo}}
    name of 52: {metadata: {name: NAME52}}
  steps:
    run in March:
      - {do: patchStatus, with: {lastScheduleTime: NOW}}
      - {do: patch, with: {spec: {schedule: 0 0 1 3 *}}}
      - {do: patchStatus, with: {lastScheduleTime: "2020-01-01T00:00:00Z"}}
    run in June:
      - {do: patchStatus, with: {lastScheduleTime: NOW}}
      - {do: patch, with: {spec: {schedule: 0 0 1 6 *}}}
      - {do: patchStatus, with: {lastScheduleTime: "2020-01-01T00:00:00Z"}}
    run in October:
      - {do: patchStatus, with: {lastScheduleTime: NOW}}
      - {do: patch, with: {spec: {schedule: 0 0 1 10 *}}}
      - {do: patchStatus, with: {lastScheduleTime: "2020-01-01T00:00:00Z"}}
    suspend: [{do: patch, with: {spec: {suspend: true}}}]
    resume: [{do: patch, with: {spec: {suspend: false}}}]
    finish a pod: [{do: pod, index: 0, action: {report: {exit: 0}}}]
    fail a pod: [{do: pod, index: 0, action: {report: {exit: 1}}}]

budget:
  include: [pods]
  kinds: [PodDisruptionBudget, StatefulSet, ControllerRevision, Pod]
  nodes: {a: {}}
  objects:
    - kind: StatefulSet
      metadata: {name: set}
      spec:
        replicas: 3
        podManagementPolicy: Parallel
        selector: {matchLabels: {app: a}}
        template:
          metadata: {labels: {app: a}}
          spec: {nodeSelector: {case: CASE}, containers: [{name: c, image: a}]}
    - {kind: PodDisruptionBudget, metadata: {name: main}, spec: {selector: {}, minAvailable: 2}}
  options:
    percentage: {spec: {minAvailable: 50%}}
    one unavailable: {spec: {minAvailable: null, maxUnavailable: 1}}
    no limit: {spec: {minAvailable: null}}
    always evict unhealthy pods: {spec: {unhealthyPodEvictionPolicy: AlwaysAllow}}
    bare pod: {kind: Pod, metadata: {name: bare}, spec: {nodeName: CASE-a, containers: [{name: c, image: a}]}}
    stuck pod:
      {kind: Pod, metadata: {name: absent, annotations: {kubelet: stuck}}, spec: {nodeName: CASE-a, containers: [{name: c, image: a}]}}
  steps:
    evict a pod: [{do: pod, index: 0, action: evict}]
    evict another pod: [{do: pod, index: 2, action: evict}]
    scale to 1: [{do: patch, target: StatefulSet/set, with: {spec: {replicas: 1}}}]
    scale to 5: [{do: patch, target: StatefulSet/set, with: {spec: {replicas: 5}}}]
    allow none: [{do: patch, with: {spec: {minAvailable: null, maxUnavailable: 0}}}]
    select none: [{do: patch, with: {spec: {selector: null}}}]
  endings:
    # Kubernetes then updates only one of the budgets for each pod, at random.
    evict under two budgets:
      - {do: create, object: {kind: PodDisruptionBudget, metadata: {name: second}, spec: {selector: {}, maxUnavailable: 34%}}}
      - {do: settle}
      - {do: pod, index: 1, action: evict}
    orphan the pods: [{do: delete, target: StatefulSet/set, policy: Orphan}]
    delete the pods: [{do: delete, target: StatefulSet/set}]

quota:
  include: [pods]
  kinds: [ResourceQuota, Pod, Service, Secret, PersistentVolumeClaim]
  nodes: {a: {}}
  objects:
    - {kind: ResourceQuota, metadata: {name: main}, spec: {hard: {pods: "2"}}}
  options:
    requests: {spec: {hard: {requests.cpu: 1500m, memory: 1Gi}}}
    limits: {spec: {hard: {limits.cpu: "2"}}}
    counts: {spec: {hard: {count/pods: "3", secrets: "1", count/secrets: "2", configmaps: "5"}}}
    services: {spec: {hard: {services: "2", services.nodeports: "1"}}}
    storage: {spec: {hard: {requests.storage: 1500Mi, fast.storageclass.storage.k8s.io/persistentvolumeclaims: "1"}}}
    best effort: {kind: ResourceQuota, metadata: {name: effort}, spec: {scopes: [BestEffort], hard: {pods: "1"}}}
    terminating: {kind: ResourceQuota, metadata: {name: terminating}, spec: {scopes: [Terminating], hard: {pods: "1", cpu: "1"}}}
    earlier pod: {kind: Pod, metadata: {name: earlier}, spec: {nodeName: CASE-a, containers: [{name: c, image: a}]}}
  steps:
    plain pod: [{do: create, object: {kind: Pod, metadata: {generateName: plain-}, spec: {nodeName: CASE-a, containers: [{name: c, image: a}]}}}]
    large pod:
      - do: create
        object:
          kind: Pod
          metadata: {generateName: large-, annotations: {kubelet: slow}}
          spec: {nodeName: CASE-a, containers: [{name: c, image: a, resources: {limits: {cpu: "1", memory: 512Mi}}}]}
    pod with a deadline:
      - do: create
        object:
          kind: Pod
          metadata: {generateName: deadline-}
          spec:
            nodeName: CASE-a
            activeDeadlineSeconds: 600
            initContainers: [{name: i, image: a, resources: {limits: {cpu: 700m, memory: 100M}}}]
            containers: [{name: c, image: a, resources: {limits: {cpu: 200m, memory: 200M}}}]
    secret: [{do: create, object: {kind: Secret, metadata: {generateName: secret-}}}]
    service: [{do: create, object: {kind: Service, metadata: {generateName: service-}, spec: {type: NodePort, ports: [{port: 80}]}}}]
    claim:
      - do: create
        object:
          kind: PersistentVolumeClaim
          metadata: {generateName: claim-}
          spec: {storageClassName: fast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
    lower the limit: [{do: patch, with: {spec: {hard: {pods: "1"}}}}]
  endings:
    remove the limit: [{do: patch, with: {spec: {hard: {pods: null}}}}]

service:
  include: [deletion, pods]
  kinds: [Service, EndpointSlice, Endpoints, Pod]
  nodes:
    a: {metadata: {labels: {topology.kubernetes.io/zone: east}}}
    b: {}
  objects:
    - kind: Pod
      metadata: {name: a, labels: {app: a}, annotations: {kubelet: slow}}
      spec: {nodeName: CASE-a, hostname: a, subdomain: main, containers: [{name: c, image: a, ports: [{name: web, containerPort: 8080}]}]}
    - kind: Pod
      metadata: {name: b, labels: {app: a}}
      spec: {nodeName: CASE-b, hostname: b, containers: [{name: c, image: a, ports: [{name: web, containerPort: 9090}]}]}
    - kind: Pod
      metadata: {name: c, labels: {app: a}, annotations: {kubelet: unready}}
      spec: {nodeName: CASE-a, containers: [{name: c, image: a}]}
    - {kind: Service, metadata: {name: main}, spec: {selector: {app: a}, ports: [{name: http, port: 80}]}}
  options:
    headless: {spec: {clusterIP: None}}
    no ports: {spec: {clusterIP: None, ports: null}}
    named port: {spec: {ports: [{name: web, port: 81, targetPort: web, appProtocol: http}]}}
    publish unready pods: {spec: {publishNotReadyAddresses: true}}
    prefer close: {spec: {trafficDistribution: PreferClose}}
    labeled: {metadata: {labels: {team: a}, annotations: {note: a}}}
    name of 63: {metadata: {name: NAME63}}
  steps:
    release a pod: [{do: pod, index: 1, action: {patch: {metadata: {labels: {app: b}}}}}]
    ready a pod: [{do: pod, index: 2, action: {report: ready}}]
    select nothing: [{do: patch, with: {spec: {selector: {app: c}}}}]
    only a named port: [{do: patch, with: {spec: {ports: [{name: web, port: 81, targetPort: web}]}}}]
    label: [{do: patch, with: {metadata: {labels: {team: b}}}}]
    stop pods: [{do: stopPods, code: 143}]
  endings:
    remove the selector: [{do: patch, with: {spec: {selector: null}}}]
    external name: [{do: patch, with: {spec: {type: ExternalName, externalName: example.com, clusterIP: "", clusterIPs: null, internalTrafficPolicy: null}}}]

garbage:
  include: [deletion]
  kinds: [ConfigMap]
  objects:
    - {kind: ConfigMap, metadata: {name: a}}
    - {kind: ConfigMap, metadata: {name: b}}
    - {kind: ConfigMap, metadata: {name: child, ownerReferences: [{name: a, blockOwnerDeletion: true}]}}
    - {kind: ConfigMap, metadata: {name: shared, ownerReferences: [{name: a, blockOwnerDeletion: true}, {name: b}]}}
    - {kind: ConfigMap, metadata: {name: main, ownerReferences: [{name: child, blockOwnerDeletion: true}]}}
  options:
    held: {metadata: {finalizers: [example.com/hold]}}
    second owner: {metadata: {ownerReferences: [{name: b}]}}
    missing owner: {metadata: {ownerReferences: [{name: missing}]}}
  steps:
    delete a: [{do: delete, target: ConfigMap/a}]
    delete a in the foreground: [{do: delete, target: ConfigMap/a, policy: Foreground}]
    delete b in the foreground: [{do: delete, target: ConfigMap/b, policy: Foreground}]
    delete the child in the foreground: [{do: delete, target: ConfigMap/child, policy: Foreground}]
    orphan a: [{do: delete, target: ConfigMap/a, policy: Orphan}]
    orphan the child: [{do: delete, target: ConfigMap/child, policy: Orphan}]
    orphan later: [{do: patch, target: ConfigMap/child, with: {metadata: {finalizers: [orphan]}}}]
    hold the child: [{do: patch, target: ConfigMap/child, with: {metadata: {finalizers: [example.com/hold]}}}]
    release: [{do: patch, with: {metadata: {finalizers: null}}}]
    unblock: [{do: patch, with: {metadata: {ownerReferences: [{name: child}]}}}]
    cycle: [{do: patch, target: ConfigMap/a, with: {metadata: {ownerReferences: [{name: main, blockOwnerDeletion: true}]}}}]
