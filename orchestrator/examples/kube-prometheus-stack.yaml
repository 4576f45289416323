# Values for the chart kube-prometheus-stack. Every machine must run with `up --expose-metrics`.
#
#   helm install monitoring oci://ghcr.io/prometheus-community/charts/kube-prometheus-stack \
#     --namespace monitoring --create-namespace --values orchestrator/examples/kube-prometheus-stack.yaml
#
# The chart looks for the pods of five components, which are no pods here. The cluster keeps a
# Service for each in kube-system; these values select those instead of making the chart's own.

kubeControllerManager:
  service:
    enabled: false
  serviceMonitor:
    selector:
      matchLabels:
        app.kubernetes.io/name: kube-controller-manager
    jobLabel: app.kubernetes.io/name
    port: https-metrics
    insecureSkipVerify: false

kubeScheduler:
  service:
    enabled: false
  serviceMonitor:
    selector:
      matchLabels:
        app.kubernetes.io/name: kube-scheduler
    jobLabel: app.kubernetes.io/name
    port: https-metrics
    insecureSkipVerify: false

kubeProxy:
  service:
    enabled: false
  serviceMonitor:
    selector:
      matchLabels:
        app.kubernetes.io/name: kube-proxy
    jobLabel: app.kubernetes.io/name
    # The next three ports are plain HTTP and ask for no token, so none is sent.
    bearerTokenFile: ""

coreDns:
  service:
    enabled: false
  serviceMonitor:
    selector:
      matchLabels:
        app.kubernetes.io/name: coredns
    jobLabel: app.kubernetes.io/name
    port: metrics
    bearerTokenFile: ""

# With `up --store-endpoints`, set `enabled: false`, or name your store's addresses in `endpoints`.
kubeEtcd:
  service:
    enabled: false
  serviceMonitor:
    selector:
      matchLabels:
        app.kubernetes.io/name: kube-etcd
    jobLabel: app.kubernetes.io/name
    bearerTokenFile: ""
