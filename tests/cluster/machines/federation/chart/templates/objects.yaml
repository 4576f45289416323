{{- range $kind := list "Deployment" "StatefulSet" "DaemonSet" }}
apiVersion: apps/v1
kind: {{ $kind }}
metadata: {name: shop}
spec:
  selector: {matchLabels: {app: {{ $kind }}}}
  template:
    metadata: {labels: {app: {{ $kind }}}}
    spec:
      serviceAccountName: shop
      volumes: [{name: data, persistentVolumeClaim: {claimName: shop}}]
      containers:
      - name: c
        image: testbox:{{ $.Values.tag }}
        args: [sleep, "600"]
        volumeMounts: [{name: data, mountPath: /data}]
---
{{- end }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  type: LoadBalancer
  selector: {app: Deployment}
  ports: [{name: fixed, port: 8001, nodePort: 30001}, {name: any, port: 8002}]
---
apiVersion: v1
kind: Service
metadata: {name: headless}
spec: {clusterIP: None, selector: {app: StatefulSet}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: shop}
spec: {minReplicas: 2, maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: shop}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: shop}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: StatefulSet}}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: shop}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: shop}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: shop, namespace: {{ .Release.Namespace }}}]
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: shop}
spec: { {{ .Values.tag }}: true }
