apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: propagationpolicies.federation.orchestrator.local
spec:
  group: federation.orchestrator.local
  scope: Namespaced
  names: {kind: PropagationPolicy, plural: propagationpolicies, singular: propagationpolicy, shortNames: [pp]}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: Replicas, type: string, jsonPath: .spec.placement.replicaScheduling}
    - {name: Failover, type: integer, jsonPath: .spec.failover.tolerationSeconds}
    - {name: Objects, type: integer, jsonPath: .status.selectedObjects}
    - {name: Members, type: integer, jsonPath: .status.selectedMembers}
    - {name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Resolved")].reason'}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    - {name: Message, type: string, jsonPath: '.status.conditions[?(@.type=="Resolved")].message', priority: 1}
    schema:
      openAPIV3Schema:
        description: Says in which members the objects of its namespace run.
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            x-kubernetes-validations:
            - rule: "!has(self.failover) || self.placement.replicaScheduling == 'Divided'"
              message: failover needs placement.replicaScheduling Divided
            properties:
              resourceSelectors: &resourceSelectors
                description: The objects that match any entry; all if there is none.
                type: array
                items:
                  type: object
                  properties:
                    apiVersion: {type: string, description: Only its group is compared.}
                    kind: {type: string}
                    name: {type: string}
                    labelSelector: &labelSelector
                      description: Selects by labels. Those of a member are on its ClusterProfile.
                      type: object
                      x-kubernetes-map-type: atomic
                      properties:
                        matchLabels: {type: object, additionalProperties: {type: string}}
                        matchExpressions:
                          type: array
                          items:
                            type: object
                            required: [key, operator]
                            properties:
                              key: {type: string}
                              operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                              values: {type: array, items: {type: string}}
              placement:
                description: The members that match both clusterNames and clusterSelector, and their replicas.
                type: object
                default: {replicaScheduling: Duplicated}
                x-kubernetes-validations:
                - rule: "self.replicaScheduling == 'Divided' || !(has(self.weights) || has(self.dynamicWeight))"
                  message: weights and dynamicWeight need replicaScheduling Divided
                - rule: "!(has(self.weights) && has(self.dynamicWeight))"
                  message: weights and dynamicWeight exclude each other
                properties:
                  clusterNames: &clusterNames
                    description: Only these members; all if it is omitted.
                    type: array
                    minItems: 1
                    items: {type: string}
                  clusterSelector: *labelSelector
                  replicaScheduling:
                    description: Whether each member runs all replicas of a workload, or a share of them.
                    type: string
                    enum: [Duplicated, Divided]
                    default: Duplicated
                  weights:
                    description: The weight of a member, by its name. One that is not listed has 1.
                    type: object
                    additionalProperties: {type: integer, minimum: 0, maximum: 1000000}
                  dynamicWeight:
                    description: Divides new replicas by how many of them fit into each member.
                    type: string
                    enum: [AvailableReplicas]
              overrides:
                description: Changes to the copies in some members, applied in order.
                type: array
                items:
                  type: object
                  required: [patch]
                  properties:
                    clusterNames: *clusterNames
                    clusterSelector: *labelSelector
                    resourceSelectors: *resourceSelectors
                    patch:
                      description: A JSON patch (RFC 6902).
                      type: array
                      items:
                        type: object
                        required: [op, path]
                        properties:
                          op: {type: string, enum: [add, remove, replace, move, copy, test]}
                          path: {type: string, pattern: ^/}
                          from: {type: string, pattern: ^/}
                          value: {x-kubernetes-preserve-unknown-fields: true}
              failover:
                description: Moves the replicas of a silent member to the others, unless most members are silent.
                type: object
                properties:
                  tolerationSeconds:
                    description: How long a member may be unhealthy before its replicas move.
                    type: integer
                    minimum: 0
                    maximum: 31536000
                    default: 300
          status:
            type: object
            properties:
              selectedObjects: {type: integer, description: The objects for which it is the closest policy.}
              selectedMembers: {type: integer}
              conditions:
                description: Resolved is false if it selects nothing, or names a kind or a member that the hub lacks.
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [type]
                items:
                  type: object
                  required: [type, status]
                  properties:
                    type: {type: string}
                    status: {type: string, enum: ["True", "False", Unknown]}
                    reason: {type: string}
                    message: {type: string}
                    observedGeneration: {type: integer}
                    lastTransitionTime: {type: string, format: date-time}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: works.federation.orchestrator.local
spec:
  group: federation.orchestrator.local
  scope: Namespaced
  names: {kind: Work, plural: works, singular: work}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: Kind, type: string, jsonPath: .spec.kind}
    - {name: Object-Namespace, type: string, jsonPath: .spec.object.namespace}
    - {name: Object, type: string, jsonPath: .spec.object.name}
    - {name: Phase, type: string, jsonPath: .status.phase}
    - {name: Replicas, type: integer, jsonPath: .status.replicas}
    - {name: Available, type: integer, jsonPath: .status.availableReplicas}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    - {name: Kept, type: string, jsonPath: .spec.kept, priority: 1}
    - {name: Message, type: string, jsonPath: .status.message, priority: 1}
    schema:
      openAPIV3Schema:
        description: The hub's order to one member about one object. The hub writes the spec, and the member the status.
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            x-kubernetes-map-type: atomic
            required: [object, version, kind, revision]
            properties:
              object: &objectId
                type: object
                required: [resource, name]
                properties:
                  resource: {type: string, description: "With its group, such as deployments.apps."}
                  namespace: {type: string}
                  name: {type: string}
              version: {type: string}
              kind: {type: string}
              templateUid: {type: string, description: The uid of the object on the hub.}
              policy: {type: string, description: The namespace and name of the policy that placed it.}
              revision: {type: integer, description: Rises when the manifest or delete changes.}
              digest: {type: string, description: A hash of all that the manifest was made from.}
              replicas: {type: integer, description: The replicas in the manifest.}
              share:
                description: The member's part of divided replicas. It runs more while replicas move away from it.
                type: integer
              dependencies:
                description: The objects that the manifest names, which travel with it.
                type: array
                items: *objectId
              formerDependencies:
                description: Those of earlier manifests, which stay until the rollout has ended.
                type: array
                items: *objectId
              after:
                description: The Works to apply first.
                type: array
                items: {type: string}
              manifest: {type: object, x-kubernetes-preserve-unknown-fields: true}
              delete: {type: boolean, description: Orders the deletion of the copy. Deleting the Work does not.}
              orphan: {type: boolean, description: The deletion leaves the objects that the copy owns.}
              keepData: {type: boolean, description: "Only the placement has changed, so the copy stays if data could go with it."}
              isDependency: {type: boolean, description: It is placed only because another object names it.}
              kept:
                description: Why the copy stays although no policy places it in this member.
                type: string
                enum: [Data, Unplaced, Moving]
              podSecurity:
                description: The pod security labels of the object's namespace on the hub.
                type: object
                additionalProperties: {type: string}
          status:
            type: object
            x-kubernetes-map-type: atomic
            properties:
              observedRevision: {type: integer}
              phase:
                type: string
                enum: [Pending, Progressing, Ready, Complete, Failed, Conflict, Rejected, Deleting, Deleted, Kept]
              message: {type: string, maxLength: 1000, description: "Why the copy is refused, kept, stuck or failed."}
              omitted:
                description: Fields that the member does not know. They have their default values, and are left out.
                type: array
                maxItems: 16
                items: {type: string, maxLength: 256}
              generation: {type: integer, description: The generation of the copy.}
              replicas: {type: integer, minimum: 0, maximum: 2147483647, description: The pods that the copy asks for.}
              availableReplicas: {type: integer, minimum: 0, maximum: 2147483647}
              objectStatus: {type: object, x-kubernetes-preserve-unknown-fields: true, description: The status of the copy.}
