# A Prometheus that finds and scrapes every component, under the job names that the community's
# dashboards and alerts expect. Every machine must run with `up --expose-metrics`.
#
#   orchestrator apply -f orchestrator/examples/prometheus.yaml
#   orchestrator port-forward -n monitoring service/prometheus 9090    # http://localhost:9090/targets
#
# It also scrapes pods with the annotations prometheus.io/scrape: "true" and prometheus.io/port, and
# reads rules from the keys *.yaml of the ConfigMap prometheus-rules, if that exists at its start.
apiVersion: v1
kind: Namespace
metadata:
  name: monitoring
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: prometheus
  namespace: monitoring
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: prometheus
rules:
  - apiGroups: [""]
    resources: [nodes, services, endpoints, pods]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [nodes/metrics]
    verbs: [get]
  - nonResourceURLs: [/metrics, /metrics/slis]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: prometheus
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: prometheus
subjects:
  - kind: ServiceAccount
    name: prometheus
    namespace: monitoring
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: prometheus
  namespace: monitoring
data:
  prometheus.yml: |
    global:
      scrape_interval: 30s
      evaluation_interval: 30s
    rule_files: [/etc/prometheus/rules/*.yaml]
    scrape_configs:
      - job_name: apiserver
        scheme: https
        authorization: &token
          credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token
        tls_config: &authority
          ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt
        kubernetes_sd_configs: &default
          - role: endpoints
            namespaces: {names: [default]}
        relabel_configs: &apiserver
          - {source_labels: [__meta_kubernetes_service_name], regex: kubernetes, action: keep}
          - {target_label: job, replacement: apiserver}
          - &path {source_labels: [__metrics_path__], target_label: metrics_path}

      - job_name: kubelet
        scheme: https
        authorization: *token
        # A pod's ca.crt verifies every kubelet but one behind NAT or a proxy. Without such a
        # node, put the ca_file from above in place of insecure_skip_verify.
        tls_config: &kubelets
          insecure_skip_verify: true
        kubernetes_sd_configs: &nodes
          - role: node
        relabel_configs: &kubelet
          - {target_label: job, replacement: kubelet}
          - {source_labels: [__meta_kubernetes_node_name], target_label: node}
          - *path
        # kubelet_node_name has a label `node` of its own.
        honor_labels: true
      - job_name: cadvisor
        metrics_path: /metrics/cadvisor
        scheme: https
        authorization: *token
        tls_config: *kubelets
        kubernetes_sd_configs: *nodes
        relabel_configs: *kubelet
      - job_name: probes
        metrics_path: /metrics/probes
        scheme: https
        authorization: *token
        tls_config: *kubelets
        kubernetes_sd_configs: *nodes
        relabel_configs: *kubelet

      # The cluster keeps a Service for each further component. A label of it names the job.
      - job_name: control-plane
        scheme: https
        authorization: *token
        tls_config: *authority
        kubernetes_sd_configs: &kube-system
          - role: endpoints
            namespaces: {names: [kube-system]}
        relabel_configs: &control-plane
          - &job
            source_labels: [__meta_kubernetes_service_label_app_kubernetes_io_name]
            target_label: job
          - {source_labels: [job], regex: kube-controller-manager|kube-scheduler, action: keep}
          - *path
      - job_name: without-token
        kubernetes_sd_configs: *kube-system
        relabel_configs:
          - *job
          - {source_labels: [job], regex: kube-proxy|kube-etcd|coredns, action: keep}
          - {source_labels: [__meta_kubernetes_endpoint_port_name], regex: .*metrics, action: keep}
          - *path

      # The outcomes of health checks.
      - job_name: apiserver-slis
        metrics_path: /metrics/slis
        scheme: https
        authorization: *token
        tls_config: *authority
        kubernetes_sd_configs: *default
        relabel_configs: *apiserver
      - job_name: kubelet-slis
        metrics_path: /metrics/slis
        scheme: https
        authorization: *token
        tls_config: *kubelets
        kubernetes_sd_configs: *nodes
        relabel_configs: *kubelet
      - job_name: control-plane-slis
        metrics_path: /metrics/slis
        scheme: https
        authorization: *token
        tls_config: *authority
        kubernetes_sd_configs: *kube-system
        relabel_configs: *control-plane

      - job_name: pods
        kubernetes_sd_configs:
          - role: pod
        relabel_configs:
          - source_labels:
              - __meta_kubernetes_pod_annotation_prometheus_io_scrape
              - __meta_kubernetes_pod_phase
            regex: true;Running
            action: keep
          - source_labels:
              - __meta_kubernetes_pod_ip
              - __meta_kubernetes_pod_annotation_prometheus_io_port
            regex: (.+);(\d+)
            replacement: $1:$2
            target_label: __address__
          - source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_path]
            regex: (.+)
            target_label: __metrics_path__
          - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
          - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: prometheus
  namespace: monitoring
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 5Gi
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: prometheus
  namespace: monitoring
spec:
  # Two at once could not share the volume.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app: prometheus
  template:
    metadata:
      labels:
        app: prometheus
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9090"
    spec:
      serviceAccountName: prometheus
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
      containers:
        - name: prometheus
          image: quay.io/prometheus/prometheus:v3.14.0
          args:
            - --config.file=/etc/prometheus/config/prometheus.yml
            - --storage.tsdb.path=/prometheus
            - --storage.tsdb.retention.size=4GB
          ports:
            - name: web
              containerPort: 9090
          readinessProbe:
            httpGet:
              path: /-/ready
              port: web
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
          volumeMounts:
            - name: config
              mountPath: /etc/prometheus/config
            - name: rules
              mountPath: /etc/prometheus/rules
            - name: data
              mountPath: /prometheus
      volumes:
        - name: config
          configMap:
            name: prometheus
        - name: rules
          configMap:
            name: prometheus-rules
            optional: true
        - name: data
          persistentVolumeClaim:
            claimName: prometheus
---
apiVersion: v1
kind: Service
metadata:
  name: prometheus
  namespace: monitoring
spec:
  selector:
    app: prometheus
  ports:
    - name: web
      port: 9090
      targetPort: web
