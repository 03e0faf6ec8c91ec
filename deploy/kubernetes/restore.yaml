# Writes the volume of the first pod from a backup, for a release of the chart named `zwerm` whose old volumes are gone:
# docs/backup.md has the steps before and after. FILE is a file in the volume of the claim `backups`.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-zwerm-0
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi # as in the chart's values, with their storage class
---
apiVersion: batch/v1
kind: Job
metadata:
  name: zwerm-restore
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: restore
          image: registry.example/zwerm:0.3.0
          args: [restore, /backup/FILE, --data-dir, /data]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: backup
              mountPath: /backup
              readOnly: true
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: data-zwerm-0
        - name: backup
          persistentVolumeClaim:
            claimName: backups
            readOnly: true
