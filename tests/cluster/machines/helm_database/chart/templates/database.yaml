# The chart owns the log's claim, and the StatefulSet makes that of the tables. `helm uninstall`
# deletes only the first.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: log-{{ .Release.Name }}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
stringData:
  ROUND: {{ .Values.round | quote }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
spec:
  selector:
    matchLabels: {app: {{ .Release.Name }}}
  template:
    metadata:
      labels: {app: {{ .Release.Name }}, round: {{ .Values.round | quote }}}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
        - name: postgres
          image: {{ .Values.image }}
          imagePullPolicy: Never
          envFrom: [{secretRef: {name: {{ .Release.Name }}}}]
          command:
            - sh
            - -ec
            - |
              [ -d /data/db ] || initdb -D /data/db --waldir=/log/wal --wal-segsize=1 \
                --data-checksums --no-locale --no-sync --auth=trust
              exec postgres -D /data/db -k /tmp -c listen_addresses= -c jit=off \
                -c shared_buffers=16MB -c min_wal_size=2MB -c max_wal_size=32MB
          readinessProbe:
            exec: {command: [pg_isready]}
            periodSeconds: 1
            timeoutSeconds: 10
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: log, mountPath: /log}
      volumes:
        - name: log
          persistentVolumeClaim: {claimName: log-{{ .Release.Name }}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
