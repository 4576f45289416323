// This path lets cert-manager/main.go import cert-manager's internal packages.
module github.com/cert-manager/cert-manager/programs

go 1.26.0

require (
	github.com/cert-manager/cert-manager v1.21.3
	github.com/prometheus-operator/prometheus-operator v0.93.0
	k8s.io/ingress-nginx v0.0.0-20240708192948-52c50467d67d
)

// ingress-nginx does not compile with a newer one.
replace github.com/prometheus/procfs => github.com/prometheus/procfs v0.12.0
