# Three web servers behind one address. Everything here is inside the binary: no registry is asked.
#
#   orchestrator apply -f orchestrator/examples/hello.yaml
#   orchestrator get pods
#   curl --retry 5 --retry-connrefused "http://$(orchestrator get service hello -o jsonpath='{.spec.clusterIP}')"
apiVersion: apps/v1
kind: Deployment
metadata:
  name: hello
spec:
  replicas: 3
  selector:
    matchLabels:
      app: hello
  template:
    metadata:
      labels:
        app: hello
    spec:
      containers:
        - name: web
          image: testbox:v1
          args: ["http"]
          ports:
            - containerPort: 8080
          readinessProbe:
            httpGet:
              path: /
              port: 8080
            periodSeconds: 1
---
apiVersion: v1
kind: Service
metadata:
  name: hello
spec:
  selector:
    app: hello
  ports:
    - port: 80
      targetPort: 8080
