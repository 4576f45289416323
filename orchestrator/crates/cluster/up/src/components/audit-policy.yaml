# The audit policy without --audit-policy-file: who did what to which object, and how it ended.
# No body is recorded, since Secrets, tokens and the variables of pods would be among them.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  # Heartbeats, elections and discovery would soon push everything else out of the log.
  - level: None
    userGroups: [system:nodes]
    resources:
      - resources: [events, nodes/status, pods/status]
      - {group: events.k8s.io}
  - level: None
    userGroups: [system:nodes, system:serviceaccounts]
    verbs: [get, update, patch]
    resources:
      - {group: coordination.k8s.io, resources: [leases]}
  - level: None
    userGroups: [system:authenticated]
    verbs: [get]
    nonResourceURLs: [/api, /api/*, /apis, /apis/*, /openapi/*]
  - level: Metadata
