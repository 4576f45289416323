# A Git server with one Deployment in its repository, and the Application that installs it.
apiVersion: v1
kind: Pod
metadata: {name: git, labels: {app: git}}
spec:
  containers:
    - name: git
      image: IMAGE
      readinessProbe: {tcpSocket: {port: 9418}}
      args:
        - sh
        - -ec
        - |
          git init web && cd web
          cat >web.yaml <<END
          apiVersion: apps/v1
          kind: Deployment
          metadata: {name: web}
          spec:
            replicas: 2
            selector: {matchLabels: {app: web}}
            template:
              metadata: {labels: {app: web}}
              spec: {containers: [{name: web, image: "IMAGE", args: [sleep, infinity]}]}
          END
          git add . && git -c user.name=test -c user.email=test@example.com commit -m web
          exec git daemon --export-all --base-path=/home/argocd
---
apiVersion: v1
kind: Service
metadata: {name: git}
spec: {selector: {app: git}, ports: [{port: 9418}]}
---
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata: {name: web, finalizers: [resources-finalizer.argocd.argoproj.io]}
spec:
  project: default
  source: {repoURL: "git://git/web", path: .}
  destination: {server: "https://kubernetes.default.svc", namespace: argocd}
  syncPolicy: {automated: {selfHeal: true}}
