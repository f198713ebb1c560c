# Counts until /tmp/finish exists, and succeeds if its file has every number once.
apiVersion: batch/v1
kind: Job
metadata: {name: count}
spec:
  backoffLimit: 0
  completionMode: Indexed
  completions: 1
  template:
    metadata: {labels: {app: count}}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
        - name: count
          image: localhost/test:1
          command:
            - sh
            - -ec
            - |
              echo started
              until [ -e /tmp/finish ]; do n=$((n + 1)); echo $n >>/tmp/numbers; sleep 0.2; done
              seq $n | cmp - /tmp/numbers
              echo finished
