apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: dir.example.com}
spec:
  podInfoOnMount: true
  volumeLifecycleModes: [Persistent, Ephemeral]
  tokenRequests: [{audience: vault}]
  serviceAccountTokenInSecrets: true
---
# With the mounts of Kubernetes' host-path driver and its registrar.
apiVersion: v1
kind: Pod
metadata: {name: driver}
spec:
  containers:
  - name: driver
    image: busybox:test
    command: [/driver, /csi/csi.sock, /registration/dir.example.com-reg.sock]
    securityContext: {privileged: true}
    volumeMounts:
    - {name: program, mountPath: /driver}
    - {name: disks, mountPath: /disks}
    - {name: dev, mountPath: /dev}
    - {name: socket, mountPath: /csi}
    - {name: registration, mountPath: /registration}
    - {name: pods, mountPath: /var/lib/kubelet/pods, mountPropagation: Bidirectional}
    - {name: plugins, mountPath: /var/lib/kubelet/plugins, mountPropagation: Bidirectional}
  volumes:
  - {name: program, hostPath: {path: CLIENT}}
  - {name: disks, hostPath: {path: HOME/disks}}
  - {name: dev, hostPath: {path: /dev, type: Directory}}
  - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/dir, type: DirectoryOrCreate}}
  - {name: registration, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
  - {name: pods, hostPath: {path: /var/lib/kubelet/pods, type: Directory}}
  - {name: plugins, hostPath: {path: /var/lib/kubelet/plugins, type: Directory}}
