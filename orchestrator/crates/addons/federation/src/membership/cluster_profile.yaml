apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusterprofiles.multicluster.x-k8s.io
spec:
  group: multicluster.x-k8s.io
  scope: Namespaced
  names: {kind: ClusterProfile, plural: clusterprofiles, singular: clusterprofile}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - name: Healthy
          type: string
          jsonPath: .status.conditions[?(@.type=="ControlPlaneHealthy")].status
        - {name: Version, type: string, jsonPath: .status.version.kubernetes}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: >-
            A member of the federation. Policies select it by its labels. Deleting it removes the
            member, which keeps its objects.
          type: object
          required: [spec]
          properties:
            spec:
              type: object
              required: [clusterManager]
              properties:
                displayName: {type: string}
                clusterManager:
                  type: object
                  required: [name]
                  properties:
                    name: {type: string}
            status:
              type: object
              properties:
                version:
                  type: object
                  properties:
                    kubernetes: {type: string}
                properties:
                  description: The member's schedulable nodes, and their allocatable and free resources.
                  type: array
                  items:
                    type: object
                    required: [name, value]
                    properties:
                      name: {type: string}
                      value: {type: string}
                      lastObservedTime: {type: string, format: date-time}
                conditions:
                  description: ControlPlaneHealthy is True while the member renews its Lease.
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
                      lastTransitionTime: {type: string, format: date-time}
                      observedGeneration: {type: integer, format: int64}
                accessProviders:
                  description: Ways to reach the member. The hub sets none, because members pull.
                  type: array
                  items: {type: object, x-kubernetes-preserve-unknown-fields: true}
