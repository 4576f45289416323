{{- $backup := .Values.backup }}
{{- $recover := .Values.recover }}
{{- $hasSurvivor := ge (int $recover.survivor) 0 }}
{{- $host := printf "$(POD).%s" (include "store.domain" .) }}
{{- if not (has (int .Values.members) (list 3 5)) }}
  {{- fail "members must be 3 or 5" }}
{{- else if not (and (regexMatch "^(-1|[0-4])$" (toString $recover.survivor)) (lt (int $recover.survivor) (int .Values.members))) }}
  {{- fail "recover.survivor must be the number of a pod, or -1" }}
{{- else if and $recover.fromBackup (or $hasSurvivor (not $backup.url)) }}
  {{- fail "recover.fromBackup needs backup.url, and no recover.survivor" }}
{{- else if and $backup.url (not (hasPrefix "s3://" $backup.url)) (not (and $backup.claimName (hasPrefix "/backup/" $backup.url))) }}
  {{- fail "backup.url must be s3://BUCKET/FOLDER, or /backup/FOLDER with backup.claimName" }}
{{- else if and (not $backup.url) (or $backup.claimName $backup.credentialsSecret $backup.passphraseSecret $backup.s3Args) }}
  {{- fail "the values of backup need backup.url" }}
{{- end }}
{{- if not (or $hasSurvivor $recover.fromBackup) }}
  {{- include "store.refuseOldVolumes" . }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "store.labels" . | nindent 4 }}
  annotations:
    store/recovering: {{ or $hasSurvivor $recover.fromBackup | quote }}
spec:
  replicas: {{ if or $hasSurvivor $recover.fromBackup }}1{{ else }}{{ .Values.members }}{{ end }}
  {{- if $hasSurvivor }}
  ordinals: {start: {{ $recover.survivor }}}
  {{- end }}
  serviceName: {{ .Release.Name }}-members
  # No member is ready without a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "store.labels" . | nindent 6 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote .Values.storage.size }}}}
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
  template:
    metadata:
      labels: {{- include "store.labels" . | nindent 8 }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "2381"
    spec:
      automountServiceAccountToken: false
      # A Service named etcd would set ETCD_* variables.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- range $key, $value := pick .Values "affinity" "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- if not .Values.affinity }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "store.labels" . | nindent 20 }}
      {{- end }}
      {{- if $recover.fromBackup }}
      initContainers:
        - name: restore
          command: [store, snapshot, restore]
          {{- include "store.container" . | nindent 10 }}
            - --initial-cluster=$(POD)=https://{{ $host }}:2380
            # New ids keep the members of the lost cluster out.
            - --initial-cluster-token={{ randAlphaNum 16 }}
            - --skip-if-restored
            {{- range $recover.restoreArgs }}
            - {{ quote . }}
            {{- end }}
      {{- end }}
      containers:
        - name: store
          command: [store]
          {{- include "store.container" . | nindent 10 }}
            - --desired-members-file=/etc/store/members/desired
            - --advertise-client-urls=https://{{ $host }}:2379
            - --listen-client-urls=https://0.0.0.0:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --cert-file=/etc/store/server/tls.crt
            - --key-file=/etc/store/server/tls.key
            - --trusted-ca-file=/etc/store/server/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/etc/store/peer/tls.crt
            - --peer-key-file=/etc/store/peer/tls.key
            - --peer-trusted-ca-file=/etc/store/peer/ca.crt
            - --peer-client-cert-auth
            # DNS learns a new pod's address late. The peers' authority signs for members only.
            - --peer-skip-client-san-verification
            - --backup-retention={{ $backup.retention }}
            {{- if $hasSurvivor }}
            - --force-new-cluster
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A member without data answers no probe until it has found its cluster.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: members
          configMap: {name: {{ .Release.Name }}-members}
        - name: server
          secret: {secretName: {{ .Values.tls.serverSecret | default (printf "%s-server" .Release.Name) }}}
        - name: peer
          secret: {secretName: {{ .Values.tls.peerSecret | default (printf "%s-peer" .Release.Name) }}}
        {{- with $backup.claimName }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- with $backup.passphraseSecret }}
        - name: passphrase
          secret: {secretName: {{ quote . }}}
        {{- end }}
