apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: exportednetworks.federation.orchestrator.local}
spec:
  group: federation.orchestrator.local
  scope: Namespaced
  names: {kind: ExportedNetwork, plural: exportednetworks}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        description: A member's ranges and nodes. Its agent writes it.
        type: object
        properties:
          spec: {type: object, x-kubernetes-map-type: atomic, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: importednetworks.federation.orchestrator.local}
spec:
  group: federation.orchestrator.local
  scope: Namespaced
  names: {kind: ImportedNetwork, plural: importednetworks}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        description: The networks that a member is connected to, or why it is not. The hub writes it.
        type: object
        properties:
          spec: {type: object, x-kubernetes-map-type: atomic, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: exportedservices.federation.orchestrator.local}
spec:
  group: federation.orchestrator.local
  scope: Namespaced
  names: {kind: ExportedService, plural: exportedservices}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        description: A Service that a member exports, with its endpoints. Its agent writes it.
        type: object
        properties:
          spec: {type: object, x-kubernetes-map-type: atomic, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: importedservices.federation.orchestrator.local}
spec:
  group: federation.orchestrator.local
  scope: Namespaced
  names: {kind: ImportedService, plural: importedservices}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        description: All exports of one Service, merged. The hub writes it.
        type: object
        properties:
          spec: {type: object, x-kubernetes-map-type: atomic, x-kubernetes-preserve-unknown-fields: true}
