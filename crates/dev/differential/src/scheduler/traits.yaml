# What the scheduler suite generates cases from. Each trait is merged into a node or a pod, and appends to its arrays.
# The key of zones contains the name of the case, so that the nodes of other cases are in no zone.

nodes:
  east: {metadata: {labels: {CASE/zone: east, topology.kubernetes.io/zone: east}}}
  east with SSD: {metadata: {labels: {CASE/zone: east, topology.kubernetes.io/zone: east, disk: ssd}}}
  west: {metadata: {labels: {CASE/zone: west, topology.kubernetes.io/zone: west}}}
  west with rank: {metadata: {labels: {CASE/zone: west, topology.kubernetes.io/zone: west, rank: "7"}}}
  north: {metadata: {labels: {CASE/zone: north, rank: "3"}}}
  few CPUs: {status: {allocatable: {cpu: "2"}}}
  much memory: {status: {allocatable: {memory: 32Gi}}}
  two pods: {status: {allocatable: {pods: "2"}}}
  GPU and disk: {status: {allocatable: {example.com/gpu: "1", ephemeral-storage: 10Gi}}}
  tainted: {spec: {taints: [{key: team, value: a, effect: NoSchedule}]}}
  avoided: {spec: {taints: [{key: old, effect: PreferNoSchedule}]}}
  cordoned: {spec: {unschedulable: true, taints: [{key: node.kubernetes.io/unschedulable, effect: NoSchedule}]}}

pods:
  app a: {metadata: {labels: {app: a}}}
  app a with CPU: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: a, resources: {requests: {cpu: 500m}}}]}}
  app b: {metadata: {labels: {app: b}}}
  CPU: {spec: {containers: [{name: cpu, image: a, resources: {requests: {cpu: 1500m}}}]}}
  memory: {spec: {containers: [{name: memory, image: a, resources: {requests: {cpu: 100m, memory: 5Gi}}}]}}
  init container: {spec: {initContainers: [{name: init, image: a, resources: {requests: {cpu: "2", memory: 1Gi}}}]}}
  helper: {spec: {initContainers: [{name: helper, image: a, restartPolicy: Always, resources: {requests: {cpu: "1"}}, ports: [{containerPort: 81, hostPort: 81}]}]}}
  port: {spec: {containers: [{name: port, image: a, ports: [{containerPort: 80, hostPort: 80}]}]}}
  port on an address: {spec: {containers: [{name: address, image: a, ports: [{containerPort: 80, hostPort: 80, hostIP: 192.0.2.1}]}]}}
  exclusive claim: {spec: {volumes: [{name: exclusive, persistentVolumeClaim: {claimName: exclusive}}]}}
  iSCSI disk: {spec: {volumes: [{name: disk, iscsi: {targetPortal: 192.0.2.1, iqn: "iqn.2001-04.com.example:a", lun: 0}}]}}
  away from a:
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: a}}}
  in a zone without b:
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: CASE/zone, labelSelector: {matchLabels: {app: b}}}
  in a zone with a:
    spec:
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: CASE/zone, labelSelector: {matchLabels: {app: a}}}
  rather with b:
    spec:
      affinity:
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 30, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: b}}}}
  rather in a zone without a:
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 70, podAffinityTerm: {topologyKey: CASE/zone, labelSelector: {matchLabels: {app: a}}}}

probes:
  GPU: {spec: {containers: [{name: gpu, image: a, resources: {limits: {example.com/gpu: "1", ephemeral-storage: 1Gi}}}]}}
  tolerates the team: {spec: {tolerations: [{key: team, value: a}]}}
  tolerates everything: {spec: {tolerations: [{operator: Exists}]}}
  with b:
    spec:
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: b}}}
  not west:
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: CASE/zone, operator: NotIn, values: [west]}]}]
  high rank:
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: rank, operator: Gt, values: ["5"]}]}]
  rather SSD:
    spec:
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 20, preference: {matchExpressions: [{key: disk, operator: Exists}]}}
  rather west:
    spec:
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 60, preference: {matchExpressions: [{key: CASE/zone, operator: In, values: [west]}]}}
  spread over nodes:
    spec:
      topologySpreadConstraints:
        - {topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, maxSkew: 1, labelSelector: {matchLabels: {app: a}}, nodeTaintsPolicy: Honor}
  spread all pods:
    spec:
      topologySpreadConstraints:
        - {topologyKey: rank, whenUnsatisfiable: DoNotSchedule, maxSkew: 1, labelSelector: {}}
  spread over zones:
    spec:
      topologySpreadConstraints:
        - {topologyKey: CASE/zone, whenUnsatisfiable: DoNotSchedule, maxSkew: 1, labelSelector: {matchLabels: {app: a}}, minDomains: 3, nodeAffinityPolicy: Ignore}
  rather spread over nodes:
    spec:
      topologySpreadConstraints:
        - {topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, maxSkew: 2, labelSelector: {matchLabels: {app: a}}}
  rather spread over zones:
    spec:
      topologySpreadConstraints:
        - {topologyKey: CASE/zone, whenUnsatisfiable: ScheduleAnyway, maxSkew: 1, labelSelector: {matchExpressions: [{key: app, operator: Exists}]}}
  local volume: {spec: {volumes: [{name: local, persistentVolumeClaim: {claimName: local}}]}}
  zonal volume: {spec: {volumes: [{name: zonal, persistentVolumeClaim: {claimName: zonal}}]}}

objects:
  exclusive claim:
    - kind: PersistentVolumeClaim
      metadata: {name: exclusive}
      spec: {storageClassName: "", accessModes: [ReadWriteOncePod], resources: {requests: {storage: 1Gi}}}
    - kind: PersistentVolume
      metadata: {name: CASE-exclusive}
      spec:
        capacity: {storage: 1Gi}
        accessModes: [ReadWriteOncePod]
        csi: {driver: example.com, volumeHandle: CASE-exclusive}
        claimRef: {namespace: CASE, name: exclusive}
  local volume:
    - kind: PersistentVolumeClaim
      metadata: {name: local}
      spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
    - kind: PersistentVolume
      metadata: {name: CASE-local}
      spec:
        capacity: {storage: 1Gi}
        accessModes: [ReadWriteOnce]
        csi: {driver: example.com, volumeHandle: CASE-local}
        claimRef: {namespace: CASE, name: local}
        nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: CASE/zone, operator: In, values: [east]}]}]}}
  zonal volume:
    - kind: PersistentVolumeClaim
      metadata: {name: zonal}
      spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
    - kind: PersistentVolume
      metadata: {name: CASE-zonal, labels: {topology.kubernetes.io/zone: west}}
      spec:
        capacity: {storage: 1Gi}
        accessModes: [ReadWriteOnce]
        csi: {driver: example.com, volumeHandle: CASE-zonal}
        claimRef: {namespace: CASE, name: zonal}
