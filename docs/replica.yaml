# One replica of bftfs, for Kubernetes or `podman kube play`; containers.md says how to run it.
# The Secret and the volume's claim are made apart, so that they outlive a deletion of this.
#
# For Kubernetes, push the image to your registry, and put its name below. NODE is the node that has
# the replica's address. The claim must give an ext4 or XFS disk that fits the capacity. Then run
# these commands, and go on with the first start in containers.md:
#
#   kubectl label node NODE bftfs=replica
#   kubectl create secret generic bftfs-keys \
#       --from-file /etc/bftfs/replica.crt --from-file /etc/bftfs/replica.key
#   kubectl create -f - <<END
#   apiVersion: v1
#   kind: PersistentVolumeClaim
#   metadata: {name: bftfs-data}
#   spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 25Gi}}}
#   END
#   kubectl apply -f docs/replica.yaml
#   replica() { kubectl exec -i deployment/bftfs -- "$@"; }
#
# Because of hostPort, the namespace needs the Pod Security level "privileged". With a Service in
# its place, the pod meets the level "restricted". Give the Service
# `publishNotReadyAddresses: true`: a replica becomes ready only after it has reached the others.
#
# podman 4.3 ignores fsGroup. It knows only the liveness probe, and runs it only under systemd.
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
