{{- define "store.labels" -}}
app.kubernetes.io/name: store
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The domain below which each pod has its name. */}}
{{- define "store.domain" -}}
{{ .Release.Name }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* After a recovery, members with their old volumes could serve the old cluster beside the new. */}}
{{- define "store.refuseOldVolumes" }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if eq (dig "metadata" "annotations" "store/recovering" "" $running) "true" }}
  {{- $kept := int (dig "spec" "ordinals" "start" 0 $running) }}
  {{- range without (until 5) $kept }}
    {{- $claim := printf "data-%s-%d" $.Release.Name . }}
    {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
      {{- fail (printf "the claim %s is from before the recovery: check that pod %d serves your data, then delete the other pods' claims" $claim $kept) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* What the server and the restore share. It ends in `args`, to which each adds its own. */}}
{{- define "store.container" -}}
{{- $backup := .Values.backup -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
resources: {{ toJson .Values.resources }}
env:
  - name: POD
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
{{- with $backup.credentialsSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
volumeMounts:
  - {name: data, mountPath: /var/lib/store}
  - {name: tmp, mountPath: /tmp}
  - {name: members, mountPath: /etc/store/members}
  - {name: server, mountPath: /etc/store/server}
  - {name: peer, mountPath: /etc/store/peer}
  {{- if $backup.claimName }}
  - {name: backup, mountPath: /backup}
  {{- end }}
  {{- if $backup.passphraseSecret }}
  - {name: passphrase, mountPath: /etc/store/backup}
  {{- end }}
args:
  - --name=$(POD)
  - --data-dir=/var/lib/store/data
  - --initial-advertise-peer-urls=https://$(POD).{{ include "store.domain" . }}:2380
  - --backup-url={{ $backup.url | default "none" }}
  {{- if $backup.passphraseSecret }}
  - --backup-passphrase-file=/etc/store/backup/passphrase
  {{- end }}
  {{- range $backup.s3Args }}
  - {{ quote . }}
  {{- end }}
{{- end }}

{{/*
The Secrets of one authority; `hosts` has the DNS names of each. An upgrade keeps them. The
authority's key is stored nowhere, so if one of them is missing, all are issued anew.
*/}}
{{- define "store.certificates" }}
{{- $data := dict }}
{{- range $role, $_ := .hosts }}
  {{- with lookup "v1" "Secret" $.top.Release.Namespace (printf "%s-%s" $.top.Release.Name $role) }}
    {{- $_ := set $data $role .data }}
  {{- end }}
{{- end }}
{{- if ne (len $data) (len .hosts) }}
  {{- $ca := genCA (printf "%s-ca" .top.Release.Name) 3650 }}
  {{- range $role, $hosts := .hosts }}
    {{- $pair := genSignedCert $role nil $hosts 3650 $ca }}
    {{- $_ := set $data $role (dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $pair.Cert) "tls.key" (b64enc $pair.Key)) }}
  {{- end }}
{{- end }}
{{- range $role, $files := $data }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $.top.Release.Name }}-{{ $role }}
  labels: {{- include "store.labels" $.top | nindent 4 }}
type: kubernetes.io/tls
data: {{ toJson $files }}
{{- end }}
{{- end }}
