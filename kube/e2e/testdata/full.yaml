# A Redis server with every kind of container, probe, hook and volume that migrates.
apiVersion: v1
kind: ConfigMap
metadata: {name: redis}
data:
  redis.conf: |
    protected-mode no
    dir /data
    appendonly yes
    unixsocket /var/run/redis/socket
---
apiVersion: v1
kind: Secret
metadata: {name: redis}
stringData: {password: example}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis}
spec:
  selector: {matchLabels: {app: redis}}
  template:
    metadata: {labels: {app: redis}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsNonRoot: true, runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534, seccompProfile: {type: RuntimeDefault}}
      initContainers:
        - name: init
          image: localhost/test:1
          command: [sh, -c, "echo init | tee -a /shared/history; mkdir /shared/www; echo hello >/shared/www/index.html"]
          volumeMounts: [{name: shared, mountPath: /shared}]
        - name: web
          restartPolicy: Always
          image: localhost/test:1
          command: [httpd, -f, -p, "8080", -h, /www]
          startupProbe: {httpGet: {port: 8080}, periodSeconds: 1, failureThreshold: 60}
          livenessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 10}
          securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: shared, mountPath: /www, subPath: www, readOnly: true}]
      containers:
        - name: redis
          image: localhost/test:1
          command: [sh, -c, "rm -f /data/README; exec redis-server /etc/redis/redis.conf --save '' --bind 127.0.0.1 $POD_IP"]
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          livenessProbe: {tcpSocket: {port: 6379}, periodSeconds: 1, timeoutSeconds: 10}
          readinessProbe: {exec: {command: [redis-cli, -s, /var/run/redis/socket, ping]}, periodSeconds: 2, timeoutSeconds: 10}
          lifecycle:
            postStart: {exec: {command: [sh, -c, "echo postStart >>/shared/history"]}}
            preStop: {exec: {command: [sh, -c, "redis-cli -h $POD_IP shutdown"]}}
          volumeMounts:
            - {name: shared, mountPath: /shared}
            - {name: shared, mountPath: /own, subPathExpr: $(POD_NAME)}
            - {name: run, mountPath: /var/run/redis}
            - {name: config, mountPath: /etc/redis}
        - name: sidecar
          image: localhost/test:1
          command: [sh, -c, "exec checker -watch /etc/redis/redis.conf 127.0.0.1:6379 $POD_IP:6379 3</etc/redis/redis.conf 4</password"]
          env: [{name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
          volumeMounts:
            - {name: config, mountPath: /etc/redis}
            - {name: secret, mountPath: /password, subPath: password}
            - {name: info, mountPath: /info}
      volumes:
        - {name: shared, emptyDir: {}}
        - {name: run, emptyDir: {medium: Memory}}
        - {name: config, configMap: {name: redis}}
        - {name: secret, secret: {secretName: redis}}
        - {name: info, downwardAPI: {items: [{path: name, fieldRef: {fieldPath: metadata.name}}]}}
---
apiVersion: v1
kind: Service
metadata: {name: redis}
spec: {type: NodePort, selector: {app: redis}, ports: [{port: 6379}]}
