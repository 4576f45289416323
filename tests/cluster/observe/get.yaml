# Objects of every kind that `describe` has a layout for, with most of the fields that it shows.
apiVersion: v1
kind: ConfigMap
metadata:
  name: settings
  labels: {app: web, example.com/tier: front}
  annotations:
    lines: "one\ntwo\n"
    long: "0123456789 0123456789 0123456789 0123456789 0123456789 0123456789 0123456789 0123456789 0123456789 0123456789 0123456789 0123456789 0123456789 0123456789"
data: {html: "<a href='x?a&b'>é</a>", script: "a\tb\nlonger\tc\r\n\e[2J", size: 1Gi}
binaryData: {blob: AAEC}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: sizes}, data: {size: 900Mi}}
---
{apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {password: hunter2, user: me}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: robot}
imagePullSecrets: [{name: key}, {name: other}]
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: high}
value: 1000
description: before the others
---
apiVersion: v1
kind: Pod
metadata: {name: db, labels: {app: db}}
spec:
  priorityClassName: high
  terminationGracePeriodSeconds: 1
  securityContext: {seccompProfile: {type: Unconfined}}
  readinessGates: [{conditionType: example.com/gate}]
  tolerations: [{key: b, value: c, effect: NoSchedule}, {key: a, operator: Exists}]
  initContainers: [{name: prepare, image: 'testbox:v1', args: [sleep, '0']}]
  containers:
  - name: main
    image: testbox:v1
    ports: [{name: http, containerPort: 8080}, {containerPort: 53, protocol: UDP}]
    resources: {requests: {cpu: 10m, memory: 20Mi}, limits: {memory: 100M}}
    livenessProbe: {httpGet: {port: http, path: 'a b?c'}, initialDelaySeconds: 3600}
    readinessProbe: {tcpSocket: {port: 8080}, initialDelaySeconds: 3600}
    envFrom: [{secretRef: {name: key}, prefix: K_}, {configMapRef: {name: sizes, optional: true}}]
    env:
    - {name: LINES, value: "one\ntwo"}
    - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
    - {name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
    - {name: MEMORY, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}}
    - {name: USER, valueFrom: {secretKeyRef: {name: key, key: user}}}
    - {name: SIZE, valueFrom: {configMapKeyRef: {name: settings, key: size, optional: true}}}
    volumeMounts:
    - {name: scratch, mountPath: /scratch, subPath: a}
    - {name: settings, mountPath: /etc/settings, readOnly: true}
  volumes:
  - {name: scratch, emptyDir: {sizeLimit: 1Mi}}
  - {name: settings, configMap: {name: settings}}
  - {name: key, secret: {secretName: key, optional: true}}
  - {name: about, downwardAPI: {items: [{path: name, fieldRef: {fieldPath: metadata.name}}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: db-unplaced}
spec:
  nodeSelector: {disk: ssd, zone: a}
  containers: [{name: main, image: 'testbox:v1'}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {app: web}}
spec:
  selector: {matchLabels: {app: web}, matchExpressions: [{key: tier, operator: NotIn, values: [b, a]}]}
  template:
    metadata: {labels: {app: web}, annotations: {note: kept}}
    spec:
      serviceAccountName: robot
      terminationGracePeriodSeconds: 1
      topologySpreadConstraints:
      - {topologyKey: zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: web}}}
      - {topologyKey: rack, maxSkew: 2, whenUnsatisfiable: ScheduleAnyway}
      containers: [{name: web, image: 'testbox:v1', resources: {limits: {cpu: 500m, memory: 64Mi}}}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store}
spec:
  replicas: 0
  serviceName: store
  selector: {matchLabels: {app: store}}
  template:
    metadata: {labels: {app: store}}
    spec:
      initContainers: [{name: first, image: a, command: [sh, -c, "one\ntwo"]}]
      containers:
      - name: store
        image: a
        startupProbe: {exec: {command: [cat, /ready]}}
        livenessProbe: {grpc: {port: 9000}}
        volumeDevices: [{name: block, devicePath: /dev/block}]
      volumes:
      - {name: host, hostPath: {path: /srv}}
      - {name: shared, nfs: {server: nfs.example, path: /}}
      - {name: inline, csi: {driver: csi.example, volumeAttributes: {a: b, c: d}}}
      - {name: disk, iscsi: {targetPortal: 'iscsi.example', iqn: 'iqn.2001-04.com.example:a', lun: 0, secretRef: {name: key}}}
      - {name: model, image: {reference: 'model:v1'}}
      - {name: both, projected: {sources: [{secret: {name: key}}, {configMap: {name: sizes}}]}}
      - name: block
        ephemeral:
          volumeClaimTemplate:
            metadata: {labels: {a: b, c: d}}
            spec: {accessModes: [ReadWriteOnce], volumeMode: Block, resources: {requests: {storage: 1Gi}}}
  volumeClaimTemplates:
  - metadata: {name: data, labels: {a: b, c: d}}
    spec: {accessModes: [ReadWriteOnce], storageClassName: slow, resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec:
      nodeSelector: {disk: ssd}
      tolerations: [{operator: Exists}]
      containers: [{name: agent, image: a}]
---
apiVersion: v1
kind: ReplicationController
metadata: {name: old}
spec:
  replicas: 0
  template: {metadata: {labels: {app: old}}, spec: {containers: [{name: old, image: a}]}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: once}
spec:
  completionMode: Indexed
  completions: 1
  activeDeadlineSeconds: 3600
  template:
    spec: {restartPolicy: Never, containers: [{name: once, image: 'testbox:v1', args: [sleep, '0']}]}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: nightly}
spec:
  schedule: 0 3 * * *
  suspend: true
  timeZone: Europe/Berlin
  jobTemplate:
    spec: {template: {spec: {restartPolicy: Never, containers: [{name: nightly, image: a}]}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: store}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: store}
  maxReplicas: 3
  behavior: {scaleDown: {stabilizationWindowSeconds: 60}}
  metrics:
  - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 80}}}
  - {type: ContainerResource, containerResource: {name: memory, container: store, target: {type: AverageValue, averageValue: 1Gi}}}
  - {type: Pods, pods: {metric: {name: rate}, target: {type: AverageValue, averageValue: 1k}}}
  - {type: External, external: {metric: {name: queue}, target: {type: Value, value: '30'}}}
  - {type: Object, object: {metric: {name: hits}, describedObject: {kind: Service, name: web}, target: {type: AverageValue, averageValue: '2'}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 50%, selector: {matchLabels: {app: web}}}
---
apiVersion: v1
kind: Service
metadata: {name: web, labels: {app: web}}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}, {name: dns, port: 53, targetPort: dns, protocol: UDP}]
---
{apiVersion: v1, kind: Service, metadata: {name: outside}, spec: {type: ExternalName, externalName: db.example}}
---
{apiVersion: v1, kind: Service, metadata: {name: many}, spec: {clusterIP: None, ports: [{port: 80}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: many, labels: {kubernetes.io/service-name: many}}
addressType: IPv6
ports: [{name: '', port: 80}]
endpoints:
- {addresses: ['2001:db8::1'], conditions: {ready: false}, zone: a}
- {addresses: ['2001:db8::2']}
- {addresses: ['2001:db8::3']}
- {addresses: ['2001:db8::4']}
- {addresses: ['2001:db8::5']}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: other
  defaultBackend: {resource: {apiGroup: example.com, kind: Bucket, name: files}}
  tls: [{secretName: key, hosts: [a.example, b.example]}, {hosts: [c.example]}]
  rules:
  - host: a.example
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {name: http}}}}
      - {path: /many, pathType: Exact, backend: {service: {name: many, port: {number: 80}}}}
  - http: {paths: [{path: /gone, pathType: Prefix, backend: {service: {name: gone, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: other}
spec: {controller: example.com/other, parameters: {kind: Settings, name: a}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: store}
spec:
  podSelector: {matchLabels: {app: store}}
  policyTypes: [Ingress, Egress]
  ingress:
  - ports: [{port: 80}, {port: 1000, endPort: 2000, protocol: UDP}, {protocol: TCP}]
    from:
    - {namespaceSelector: {}, podSelector: {matchLabels: {app: web}}}
    - ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.0/28]}
  - {}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: slow}
provisioner: csi.example
parameters: {a: b, c: d}
mountOptions: [noatime]
allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [a, b]}, {key: rack, values: [c]}]}]
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: gold}
driverName: csi.example
parameters: {iops: '500'}
---
apiVersion: storage.k8s.io/v1
kind: CSINode
metadata: {name: other}
spec: {drivers: [{name: csi.example, nodeID: a, topologyKeys: [zone], allocatable: {count: 3}}]}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteMany, ReadWriteOnce]
  storageClassName: slow
  csi: {driver: csi.example, volumeHandle: a}
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions: [{key: zone, operator: In, values: [a, b]}, {key: disk, operator: Exists}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], storageClassName: slow, resources: {requests: {storage: 1Gi}}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: limited}}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: quota, namespace: limited}
spec: {hard: {pods: '3', requests.memory: 1Gi}, scopes: [NotTerminating, NotBestEffort]}
---
# One resource in each item, since kubectl lists those of an item in random order.
apiVersion: v1
kind: LimitRange
metadata: {name: limits, namespace: limited}
spec: {limits: [{type: Container, max: {cpu: '2'}, min: {cpu: 10m}}, {type: Pod, max: {memory: 1Gi}}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader}
rules:
- {apiGroups: [''], resources: [pods, pods/log], verbs: [get, list]}
- {apiGroups: [apps], resources: [deployments/scale], resourceNames: [web, db], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: reader}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
subjects: [{kind: User, name: reader}, {kind: ServiceAccount, name: robot, namespace: default}]
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget, shortNames: [wd], categories: [all]}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
    additionalPrinterColumns:
    - {name: Note, type: string, jsonPath: .spec.note}
    - {name: Absent, type: integer, jsonPath: .spec.absent}
    - {name: Ratio, type: number, jsonPath: .spec.ratio, priority: 1}
