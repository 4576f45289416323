/** @file Texts to start a new object from, by resource. */

/** @import { Resource } from "../core/paths.js" */

/** @param {number} depth @param {string} text */
const indented = (depth, text) => text.replace(/^(?=.)/gm, " ".repeat(depth));

const SERVER = `containers:
  - name: web
    image: nginx:stable
    ports:
      - containerPort: 80
`;

const JOB = `template:
  spec:
    restartPolicy: Never
    containers:
      - name: task
        image: busybox:stable
        command: [echo, done]
`;

/** What follows the metadata. @type {Record<string, string>} */
export const TEMPLATES = {
  "deployments.apps": `spec:
  replicas: 2
  selector:
    matchLabels:
      app: example
  template:
    metadata:
      labels:
        app: example
    spec:
${indented(6, SERVER)}`,
  pods: `spec:\n${indented(2, SERVER)}`,
  "jobs.batch": `spec:\n${indented(2, JOB)}`,
  "cronjobs.batch": `spec:\n  schedule: "0 * * * *"\n  jobTemplate:\n    spec:\n${indented(6, JOB)}`,
  services: "spec:\n  selector:\n    app: example\n  ports:\n    - port: 80\n      targetPort: 80\n",
  "ingresses.networking.k8s.io": `spec:
  rules:
    - host: example.test
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: example
                port:
                  number: 80
`,
  configmaps: "data:\n  key: value\n",
  secrets: "stringData:\n  key: value\n",
  persistentvolumeclaims:
    "spec:\n  accessModes: [ReadWriteOnce]\n  resources:\n    requests:\n      storage: 1Gi\n",
  namespaces: "",
};

/** @param {Resource} resource */
export function templateOf({ id, group, version, kind }) {
  return `apiVersion: ${group ? `${group}/` : ""}${version}\nkind: ${kind}\nmetadata:\n  name: example\n${TEMPLATES[id] ?? ""}`;
}
