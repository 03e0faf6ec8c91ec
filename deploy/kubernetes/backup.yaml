# Writes a nightly backup to the PersistentVolumeClaim `backups`. It assumes a Helm release named `zwerm` with
# http.tokenSecret.name=zwerm-token. Each file is named after the pod that wrote it. Old backups are not deleted
# automatically.
#
#   kubectl --namespace mqtt apply --filename deploy/kubernetes/backup.yaml
#   kubectl --namespace mqtt create job --from=cronjob/zwerm-backup backup-now
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: zwerm-backup
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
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
            - name: backup
              image: registry.example/zwerm:0.7.0
              args: [ctl, backup, /backup/$(POD).zwermbak, --http, "http://zwerm-headless:8080", --token-file, /token/token]
              env:
                - name: POD
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.name
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - name: backup
                  mountPath: /backup
                - name: token
                  mountPath: /token
                  readOnly: true
          volumes:
            - name: backup
              persistentVolumeClaim:
                claimName: backups
            - name: token
              secret:
                secretName: zwerm-token
                defaultMode: 0440
