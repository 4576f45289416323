apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: serviceimports.multicluster.x-k8s.io}
spec:
  group: multicluster.x-k8s.io
  scope: Namespaced
  names: {kind: ServiceImport, plural: serviceimports, shortNames: [svcim, svcimport]}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns: &columns
    - {name: Type, type: string, jsonPath: .spec.type}
    - {name: IP, type: string, jsonPath: .spec.ips}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    schema: &schema
      openAPIV3Schema:
        description: A Service that members export, at NAME.NAMESPACE.svc.clusterset.local.
        type: object
        properties:
          spec:
            description: Taken from the oldest export, unless a field says otherwise.
            type: object
            required: [type, ports]
            properties:
              type: {type: string, enum: [ClusterSetIP, Headless]}
              ips:
                description: Its address within this cluster.
                type: array
                maxItems: 2
                items: {type: string}
              ipFamilies: {type: array, maxItems: 2, items: {type: string}}
              ports:
                description: The ports of all exports together.
                type: array
                items:
                  type: object
                  required: [port]
                  properties:
                    name: {type: string}
                    protocol: {type: string}
                    appProtocol: {type: string}
                    port: {type: integer, format: int32}
              sessionAffinity: {type: string}
              sessionAffinityConfig:
                type: object
                properties:
                  clientIP:
                    type: object
                    properties:
                      timeoutSeconds: {type: integer, format: int32}
              internalTrafficPolicy: {type: string}
              trafficDistribution: {type: string}
          status:
            type: object
            properties:
              endpointSliceObjects:
                description: Whether this cluster has EndpointSlices for it.
                type: string
                enum: [Present, Absent]
              clusters:
                description: The members that export it.
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [cluster]
                items:
                  type: object
                  required: [cluster]
                  properties:
                    cluster: {type: string}
              conditions:
                description: Ready.
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [type]
                items:
                  type: object
                  required: [type, status, lastTransitionTime, reason, message]
                  properties:
                    type: {type: string}
                    status: {type: string, enum: ["True", "False", Unknown]}
                    observedGeneration: {type: integer, format: int64}
                    lastTransitionTime: {type: string, format: date-time}
                    reason: {type: string}
                    message: {type: string}
  - name: v1alpha1
    served: true
    storage: false
    subresources: {status: {}}
    additionalPrinterColumns: *columns
    schema: *schema
