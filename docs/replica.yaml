# One replica of bftfs, for Kubernetes or `podman kube play`; containers.md says how to run it.
# The Secret and the volume's claim are made apart, so that they outlive a deletion of this.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: bftfs
spec:
  # Two processes with one key would be a faulty replica.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app: bftfs
  template:
    metadata:
      labels:
        app: bftfs
    spec:
      # The cluster file has the address of this node.
      nodeSelector:
        bftfs: replica
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 900
        fsGroupChangePolicy: OnRootMismatch
      containers:
        - name: replica
          image: localhost/bftfs-node
          imagePullPolicy: IfNotPresent
          # Never format here: after a lost volume, the replica would have forgotten its votes.
          command:
            - sh
            - -c
            - |
              cd /var/lib/bftfs || exit
              trap exit TERM
              test -e cluster.toml || echo 'waiting for format or recover: see docs/containers.md'
              until test -e cluster.toml; do sleep 1; done
              exec bftfs-node run --cluster cluster.toml --data data --listen 0.0.0.0:4800
          env:
            # Backup commands keep large indexes there.
            - {name: TMPDIR, value: /var/lib/bftfs}
          ports:
            - {name: quic, protocol: UDP, containerPort: 4800, hostPort: 4800}
          # A day for the operator, and for the replica to open its data.
          startupProbe:
            exec:
              command: &status [bftfs-node, status, --socket, /var/lib/bftfs/data/status.sock]
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 8640
          # It also passes without a quorum, which a restart would not bring back.
          livenessProbe:
            exec:
              command: *status
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            exec:
              command:
                - sh
                - -c
                - bftfs-node status --json --socket /var/lib/bftfs/data/status.sock |
                  grep -q '"unready":null'
            timeoutSeconds: 10
          resources:
            requests:
              memory: 1Gi
          securityContext:
            runAsNonRoot: true
            runAsUser: 900
            runAsGroup: 900
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            seccompProfile:
              type: RuntimeDefault
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/bftfs}
            - {name: keys, mountPath: /etc/bftfs, readOnly: true}
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: bftfs-data
        - name: keys
          secret:
            secretName: bftfs-keys
            defaultMode: 0440
            optional: false # the default, but podman 4.3 crashes without it
