# A patch of the Deployment: mounts the claim below the web server's root.
spec:
  template:
    spec:
      containers:
        - name: web
          volumeMounts:
            - name: files
              mountPath: /www/files
      volumes:
        - name: files
          persistentVolumeClaim:
            claimName: files
