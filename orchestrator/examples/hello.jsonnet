// Three web servers behind a Service and an Ingress. The image is inside the binary.
//
//   orchestrator compile orchestrator/examples/hello.jsonnet
//   orchestrator apply -f orchestrator/examples/hello.jsonnet
//   curl http://hello.localhost
local o = import 'orchestrator.libsonnet';

o.app {
  name: 'hello',
  image: 'testbox:v1',
  args: ['http'],
  replicas: 3,
  port: 8080,
  servicePort: 80,
  host: 'hello.localhost',
}
