// Makes a Deployment, a Service and an Ingress from a few settings:
//
//   local o = import 'orchestrator.libsonnet';
//   o.app { name: 'web', image: 'nginx:1.29', port: 80, host: 'web.example.com' }
//
// All else is set by inheritance, in the fields of Kubernetes: `container+: { workingDir: '/srv' }`.
// Any Jsonnet program can evaluate this file.

// Each setting of an app, with the types that it may have.
local types = {
  name: 'string',
  namespace: 'string or null',
  labels: 'object',
  replicas: 'number or null',
  image: 'string',
  command: 'array',
  args: 'array',
  env: 'object',
  resources: 'object',
  volumes: 'object',
  port: 'number or null',
  servicePort: 'number or null',
  ports: 'object',
  readinessProbe: 'string or array or object or null',
  livenessProbe: 'string or array or object or null',
  startupProbe: 'string or array or object or null',
  host: 'string or null',
  path: 'string',
  tlsSecret: 'string or null',
};

// What is built from the settings.
local parts = ['metadata', 'container', 'pod', 'deployment', 'service', 'ingress'];

local holdsObjects(value) =
  if std.isArray(value) then std.length(std.filter(holdsObjects, value)) == std.length(value)
  else value == null || std.isObject(value) && std.objectHas(value, 'kind');

// The mistakes in an app. A field that is no setting must be a further object, or begin with `_`.
local mistakes(app) = [
  'unknown field "%s"; o.app has %s' % [field, std.join(', ', std.objectFields(types) + parts)]
  for field in std.objectFieldsAll(app)
  if !(field in types) && !std.member(parts, field) && !std.startsWith(field, '_')
  if !std.objectHas(app, field) || !holdsObjects(app[field])
] + [
  'field "%s" must be of type %s, not %s' % [field, types[field], std.type(app[field])]
  for field in std.objectFields(types)
  if !std.member(std.split(types[field], ' '), std.type(app[field]))
];

// Leaves out what is unset. Unlike std.prune it does not descend, so `emptyDir: {}` stays.
local set(fields) = {
  [name]: fields[name]
  for name in std.objectFields(fields)
  if fields[name] != null && fields[name] != [] && fields[name] != {}
};

// A value can use `$(OTHER)` only if OTHER precedes it.
local environment(env) =
  local refers(name) = std.isString(env[name]) && std.findSubstr('$(', env[name]) != [];
  local names = [name for name in std.objectFields(env) if env[name] != null];
  [
    if std.isObject(env[name]) then { name: name, valueFrom: env[name] }
    else { name: name, value: std.toString(env[name]) }
    for name in std.filter(function(name) !refers(name), names) + std.filter(refers, names)
  ];

// `9090` or '53/UDP'.
local namedPort(name, port) =
  local words = std.split(std.toString(port), '/');
  {
    name: name,
    number: std.parseInt(words[0]),
    protocol: if std.length(words) > 1 then std.asciiUpper(words[1]) else 'TCP',
  };

local ports(app) =
  (if app.port == null then [] else [namedPort('main', app.port)])
  + [namedPort(name, app.ports[name]) for name in std.objectFields(app.ports)];

local probe(app, field) =
  local check = app[field];
  if std.isArray(check) then { exec: { command: check } }
  else if !std.isString(check) then check
  else if app.port == null then error 'field "%s" is a path, so the app needs a port' % field
  else { httpGet: { path: check, port: 'main' } };

// A DNS label. The hash keeps `/a/b` and `/a-b` apart.
local volumeName(path) =
  local isPlain(c) = c >= 'a' && c <= 'z' || c >= '0' && c <= '9';
  local words = std.join('', [if isPlain(c) then c else '-' for c in std.stringChars(path)]);
  std.lstripChars(std.substr(words, 0, 50) + '-' + std.substr(std.md5(path), 0, 6), '-');

// The fields of a volume that belong to its mount, or the others.
local volumePart(volume, ofMount) = {
  [field]: volume[field]
  for field in std.objectFields(volume)
  if std.member(['readOnly', 'subPath', 'subPathExpr', 'mountPropagation'], field) == ofMount
};

{
  app:: {
    local app = self,
    local selector = { app: app.name },
    assert mistakes(app) == [] : mistakes(app)[0],

    name:: error 'o.app needs a name',
    namespace:: null,
    labels:: {},  // of all objects and of the pods
    replicas:: 1,  // null leaves the number to an autoscaler

    image:: error 'o.app needs an image',
    command:: [],
    args:: [],
    env:: {},  // { LEVEL: 'debug', PASSWORD: o.fromSecret('db', 'password') }
    resources:: {},  // { requests: { cpu: '100m' }, limits: { memory: '256Mi' } }
    volumes:: {},  // { '/data': o.claim('data'), '/etc/web': o.configMap('web') { readOnly: true } }

    port:: null,  // named `main`; with any port there is a Service
    servicePort:: self.port,
    ports:: {},  // further ones: { metrics: 9090, dns: '53/UDP' }

    // A path to GET, a command, or a Probe.
    readinessProbe:: if self.port != null then { tcpSocket: { port: 'main' } },
    livenessProbe:: null,
    startupProbe:: null,

    host:: null,  // with a host there is an Ingress; '' stands for every host
    path:: '/',
    tlsSecret:: null,

    metadata:: set({ name: app.name, namespace: app.namespace, labels: app.labels + selector }),

    container:: set({
      name: app.name,
      image: app.image,
      command: app.command,
      args: app.args,
      env: environment(app.env),
      resources: app.resources,
      ports: [{ name: p.name, containerPort: p.number, protocol: p.protocol } for p in ports(app)],
      readinessProbe: probe(app, 'readinessProbe'),
      livenessProbe: probe(app, 'livenessProbe'),
      startupProbe: probe(app, 'startupProbe'),
      volumeMounts: [
        { name: volumeName(path), mountPath: path } + volumePart(app.volumes[path], true)
        for path in std.objectFields(app.volumes)
      ],
    }),

    pod:: set({
      containers: [app.container],
      volumes: [
        { name: volumeName(path) } + volumePart(app.volumes[path], false)
        for path in std.objectFields(app.volumes)
      ],
    }),

    deployment: {
      apiVersion: 'apps/v1',
      kind: 'Deployment',
      metadata: app.metadata,
      spec: set({ replicas: app.replicas }) {
        selector: { matchLabels: selector },
        template: { metadata: { labels: app.labels + selector }, spec: app.pod },
      },
    },

    service: if ports(app) != [] then {
      apiVersion: 'v1',
      kind: 'Service',
      metadata: app.metadata,
      spec: {
        selector: selector,
        ports: [
          {
            name: p.name,
            port: if p.name == 'main' && app.servicePort != null then app.servicePort else p.number,
            targetPort: p.name,
            protocol: p.protocol,
          }
          for p in ports(app)
        ],
      },
    },

    ingress: if app.host != null then {
      assert app.port != null : 'field "host" makes an Ingress, so the app needs a port',
      local backend = { service: { name: app.name, port: { name: 'main' } } },
      local hosts = if app.host == '' then [] else [app.host],
      apiVersion: 'networking.k8s.io/v1',
      kind: 'Ingress',
      metadata: app.metadata,
      spec: set({
        rules: [{
          [if hosts != [] then 'host']: app.host,
          http: { paths: [{ path: app.path, pathType: 'Prefix', backend: backend }] },
        }],
        tls: if app.tlsSecret != null then [set({ hosts: hosts, secretName: app.tlsSecret })],
      }),
    },
  },

  // Values of `env`.
  fromSecret(name, key):: { secretKeyRef: { name: name, key: key } },
  fromConfigMap(name, key):: { configMapKeyRef: { name: name, key: key } },
  fromField(path):: { fieldRef: { fieldPath: path } },

  // Values of `volumes`.
  claim(name):: { persistentVolumeClaim: { claimName: name } },
  configMap(name):: { configMap: { name: name } },
  secret(name):: { secret: { secretName: name } },
  emptyDir:: { emptyDir: {} },
}
