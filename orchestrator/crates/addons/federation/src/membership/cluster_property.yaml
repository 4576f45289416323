apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusterproperties.about.k8s.io
  annotations:
    api-approved.kubernetes.io: unapproved, an independent definition of the kind of KEP-2149
spec:
  group: about.k8s.io
  scope: Cluster
  names: {kind: ClusterProperty, plural: clusterproperties, singular: clusterproperty}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      additionalPrinterColumns: &columns
        - {name: Value, type: string, jsonPath: .spec.value}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema: &schema
        openAPIV3Schema:
          description: One fact about this cluster, such as its name in a federation.
          type: object
          properties:
            spec:
              type: object
              required: [value]
              properties:
                value: {type: string, minLength: 1}
            status: {type: object}
    - name: v1beta1
      served: true
      storage: false
      additionalPrinterColumns: *columns
      schema: *schema
