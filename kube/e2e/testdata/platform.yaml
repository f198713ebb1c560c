# Programs that depend on their pod's name, address or token.
apiVersion: v1
kind: Service
metadata: {name: peers}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {peer: "true"}, ports: [{port: 2380}]}
---
apiVersion: v1
kind: Service
metadata: {name: master}
spec: {selector: {app: master}, ports: [{name: redis, port: 6379}, {name: echo, port: 7, protocol: UDP}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: master}
spec:
  serviceName: peers
  selector: {matchLabels: {app: master}}
  template:
    metadata: {labels: {app: master, peer: "true"}}
    spec:
      containers:
        - {name: redis, image: "localhost/test:1", command: [sh, -c, "checker -echo=:7 & exec redis-server --protected-mode no --save ''"]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  serviceName: peers
  replicas: 2 # each is needed for a majority
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: etcd}}
  template:
    metadata: {labels: {app: etcd, peer: "true"}}
    spec:
      containers:
        - name: etcd
          image: localhost/test:1
          env: [{name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
          command:
            - sh
            - -c
            - >-
              peers=peers.default.svc.cluster.local; for n in 0 1; do until nslookup -type=a etcd-$n.$peers; do sleep 1; done; done;
              exec etcd --name $HOSTNAME --data-dir /data/etcd --heartbeat-interval 500 --election-timeout 10000
              --listen-client-urls http://$IP:2379 --advertise-client-urls http://$IP:2379 --listen-peer-urls http://$IP:2380
              --initial-advertise-peer-urls http://$HOSTNAME.$peers:2380 --initial-cluster etcd-0=http://etcd-0.$peers:2380,etcd-1=http://etcd-1.$peers:2380
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: leader}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: default, namespace: default}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: leader}
spec:
  selector: {matchLabels: {app: leader}}
  template:
    metadata: {labels: {app: leader}}
    spec:
      containers:
        - name: scheduler
          image: localhost/test:1
          command:
            - sh
            - -c
            - >-
              printf '%s\n' --- '{apiVersion: kubescheduler.config.k8s.io/v1, kind: KubeSchedulerConfiguration, profiles: [{schedulerName: second}],
              leaderElection: {resourceName: leader, resourceNamespace: default}}' >/tmp/config; exec kube-scheduler --config=/tmp/config --secure-port=0
