// The Go programs of the add-ons. They share one module so that client-go compiles once.
// This path lets cert-manager/main.go import cert-manager's internal packages.
module github.com/cert-manager/cert-manager/programs

go 1.27.3

require (
	github.com/argoproj/argo-workflows/v4 v4.0.5
	github.com/cert-manager/cert-manager v1.21.3
	github.com/cert-manager/csi-driver v0.16.1
	github.com/cloudnative-pg/cloudnative-pg v1.30.2
	github.com/cloudnativelabs/kube-router/v2 v2.12.1
	github.com/fluxcd/kustomize-controller v1.10.3
	github.com/kubernetes-csi/livenessprobe v1.1.1-0.20261123145223-11bc0d8e45f8
	github.com/fluxcd/helm-controller v1.7.3
	github.com/fluxcd/source-controller v1.10.3
	github.com/kubernetes-csi/external-provisioner/v6 v6.4.1
	github.com/kubernetes-csi/external-snapshotter/v8 v8.7.1
	github.com/kubernetes-csi/node-driver-registrar v1.3.1-0.20261123145223-94d9281501c9
	github.com/mdlayher/packet v1.1.2 // MetalLB's version does not compile beside kube-router.
	github.com/prometheus-operator/prometheus-operator v0.93.0
	github.com/rancher/local-path-provisioner v0.0.37
	github.com/tektoncd/pipeline v1.16.0
	github.com/vmware-tanzu/velero v1.18.3
	github.com/vmware-tanzu/velero-plugin-for-aws v1.14.3
	go.universe.tf/metallb v0.16.2
	k8s.io/ingress-nginx v0.0.0-20240708192948-52c50467d67d
	k8s.io/kube-state-metrics/v2 v2.20.0
	sigs.k8s.io/kueue v0.17.0
	sigs.k8s.io/metrics-server v0.9.1
	sigs.k8s.io/secrets-store-csi-driver v1.6.0
)

replace github.com/kopia/kopia => github.com/project-velero/kopia v0.0.0-20251230033609-d946b1e75197

replace github.com/opencontainers/go-digest => github.com/opencontainers/go-digest v1.0.1-0.20231025023718-d50d2fec9c98

tool (
	github.com/argoproj/argo-workflows/v4/cmd/argoexec
	github.com/argoproj/argo-workflows/v4/cmd/workflow-controller
	github.com/cert-manager/csi-driver/cmd
	github.com/cloudnative-pg/cloudnative-pg/cmd/manager
	github.com/cloudnativelabs/kube-router/v2/cmd/kube-router
	github.com/fluxcd/kustomize-controller
	github.com/fluxcd/source-controller
	github.com/fluxcd/helm-controller
	github.com/kubernetes-csi/external-provisioner/v6/cmd/csi-provisioner
	github.com/kubernetes-csi/external-snapshotter/v8/cmd/snapshot-controller
	github.com/kubernetes-csi/livenessprobe/cmd/livenessprobe
	github.com/kubernetes-csi/node-driver-registrar/cmd/csi-node-driver-registrar
	github.com/prometheus-operator/prometheus-operator/cmd/operator
	github.com/prometheus-operator/prometheus-operator/cmd/prometheus-config-reloader
	github.com/rancher/local-path-provisioner
	github.com/tektoncd/pipeline/cmd/controller
	github.com/tektoncd/pipeline/cmd/webhook
	github.com/tektoncd/pipeline/cmd/entrypoint
	github.com/vmware-tanzu/velero-plugin-for-aws/velero-plugin-for-aws
	github.com/vmware-tanzu/velero/cmd/velero
	github.com/vmware-tanzu/velero/cmd/velero-restore-helper
	go.universe.tf/metallb/controller
	go.universe.tf/metallb/speaker
	k8s.io/kube-state-metrics/v2
	sigs.k8s.io/kueue/cmd/kueue
	sigs.k8s.io/metrics-server/cmd/metrics-server
	sigs.k8s.io/secrets-store-csi-driver/cmd/secrets-store-csi-driver
)
