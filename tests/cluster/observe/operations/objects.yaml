# A pod with BusyBox's tar, for `cp`.
apiVersion: v1
kind: Pod
metadata: {name: box, labels: {app: box}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: box
      image: testbox:v1
      env: [{name: PATH, value: /tools}]
      command: [/tools/httpd, -f, -p, "8080", -h, /data]
      ports:
        - {name: web, containerPort: 8080}
        - {containerPort: 53}
        - {containerPort: 53, protocol: UDP}
      readinessProbe: {tcpSocket: {port: web}, periodSeconds: 1}
      volumeMounts:
        - {name: busybox, mountPath: /tools/httpd}
        - {name: busybox, mountPath: /tools/tar}
        - {name: busybox, mountPath: /tools/test}
        - {name: data, mountPath: /data}
  volumes:
    - {name: busybox, hostPath: {path: /bin/busybox}}
    - {name: data, emptyDir: {}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec:
      containers: [{name: agent, image: "testbox:v1", args: [sleep, "3600"]}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 0
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      initContainers: [{name: init, image: "testbox:v1"}]
      containers: [{name: db, image: "testbox:v1"}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: nightly}
spec:
  schedule: "0 0 1 1 *"
  suspend: true
  jobTemplate:
    metadata: {labels: {app: nightly}}
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{name: job, image: "testbox:v1", args: [exit, "0"]}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: box}
spec:
  minAvailable: 1
  selector: {matchLabels: {app: box}}
