# Restores a backup to the volume of the first pod. It assumes a Helm release named `zwerm` whose old volumes have been
# deleted. Replace FILE with the name of a file in the PersistentVolumeClaim `backups`. See docs/operations/backup.md
# for the full procedure.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-zwerm-0
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi # Use the size and storage class from the chart's values.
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
          image: registry.example/zwerm:0.7.0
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
