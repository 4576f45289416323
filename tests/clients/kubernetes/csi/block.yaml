apiVersion: v1
kind: PersistentVolume
metadata: {name: raw}
spec:
  accessModes: [ReadWriteOnce]
  volumeMode: Block
  capacity: {storage: 1Mi}
  csi: {driver: dir.example.com, volumeHandle: raw}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: raw}
spec:
  accessModes: [ReadWriteOnce]
  volumeMode: Block
  storageClassName: ""
  volumeName: raw
  resources: {requests: {storage: 1Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: raw}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: busybox:test
    command: [sleep, "999"]
    volumeDevices: [{name: v, devicePath: /dev/volume}]
  volumes: [{name: v, persistentVolumeClaim: {claimName: raw}}]
