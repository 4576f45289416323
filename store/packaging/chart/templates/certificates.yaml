{{- /* Two authorities, so that a client's certificate does not open the peer port. */}}
{{- $pods := printf "*.%s" (include "store.domain" .) }}
{{- if not .Values.tls.peerSecret }}
{{- include "store.certificates" (dict "top" . "hosts" (dict "peer" (list $pods))) }}
{{- end }}
{{- if not .Values.tls.serverSecret }}
{{- $service := printf "%s.%s" .Release.Name .Release.Namespace }}
{{- $hosts := list $pods "localhost" .Release.Name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) }}
{{- include "store.certificates" (dict "top" . "hosts" (dict "server" $hosts "client" list)) }}
{{- end }}
