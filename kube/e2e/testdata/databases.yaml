apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres}
spec:
  selector: {matchLabels: {app: postgres}}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
  template:
    metadata: {labels: {app: postgres}}
    spec:
      terminationGracePeriodSeconds: 5
      securityContext: {runAsUser: 65534, fsGroup: 65534}
      containers:
        - name: postgres
          image: localhost/test:1
          env: [{name: PGDATA, value: /volume/data}]
          command:
            - sh
            - -ec
            - |
              cd /usr/lib/postgresql/*/bin
              [ -e $PGDATA ] || { ./initdb -A trust --data-checksums; echo host all all all trust >>$PGDATA/pg_hba.conf; }
              exec ./postgres -h '*' -k /tmp
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 1, timeoutSeconds: 10}
          livenessProbe: {tcpSocket: {port: 5432}, initialDelaySeconds: 120, timeoutSeconds: 10}
          volumeMounts: [{name: data, mountPath: /volume}]
  volumeClaimTemplates:
    - metadata: {name: data, annotations: {example.com/backup: daily}}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: postgres}
spec: {selector: {app: postgres}, ports: [{port: 5432}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: sqlite, labels: {version: one}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sqlite}
spec:
  selector: {matchLabels: {app: sqlite}}
  template:
    metadata: {labels: {app: sqlite}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: sqlite
          image: localhost/test:1
          command: [sh, -ec, "sqlite3 /volume/db 'pragma journal_mode=wal'; exec nc -ll -p 5432 -e sqlite3 -bail /volume/db"]
          volumeMounts: [{name: data, mountPath: /volume, subPath: app}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: sqlite}}]
---
apiVersion: v1
kind: Service
metadata: {name: sqlite}
spec: {selector: {app: sqlite}, ports: [{port: 5432}]}
