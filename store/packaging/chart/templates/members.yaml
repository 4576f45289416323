# The members read this file while they run, so scaling restarts none of them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-members
  labels: {{- include "store.labels" . | nindent 4 }}
data:
  desired: |
    {{- range until (int .Values.members) }}
    {{ $.Release.Name }}-{{ . }}=https://{{ $.Release.Name }}-{{ . }}.{{ include "store.domain" $ }}:2380
    {{- end }}
    end
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "store.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "store.labels" . | nindent 6 }}
