# Three pods of app.py, each with an embedded node. For the Secret, the image and scaling, see README.md.
# The service for clients. It routes only to pods that are ready, and so to none without a quorum.
apiVersion: v1
kind: Service
metadata: {name: app-http, labels: {app: app}}
spec:
  selector: {app: app}
  ports: [{name: http, port: 8000}]
---
# The service for reads without a quorum. It also routes to pods that are empty, starting or stopping,
# so its callers must retry. See README.md.
apiVersion: v1
kind: Service
metadata: {name: app-reads, labels: {app: app}}
spec:
  publishNotReadyAddresses: true
  selector: {app: app}
  ports: [{name: http, port: 8000}]
---
# The headless service for peers. It gives each pod a DNS name.
# Keep a hyphen in its name. The name of a stopped pod, such as app-0.app, could otherwise resolve publicly.
apiVersion: v1
kind: Service
metadata: {name: app-peers, labels: {app: app}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # no pod is ready until it has found the others
  selector: {app: app}
  ports: [{name: raft, port: 7101}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: app, labels: {app: app}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: app}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: app, labels: {app: app}}
spec:
  serviceName: app-peers
  replicas: 3  # one for each entry of PEERS
  # One pod at a time is stopped and then replaced. The next follows once that one is ready.
  # With the feature gate MaxUnavailableStatefulSet, it also waits while any other pod is down.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1}}
  podManagementPolicy: Parallel  # the default waits for app-0, which cannot become ready alone
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60  # for running work and the last upload
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: app}}
      containers:
        - name: app
          image: registry.example.org/app  # use your own image
          command: [uvicorn, "app:app", --host, 0.0.0.0]
          env:
            - {name: PEERS, value: "app-0.app-peers:7101 app-1.app-peers:7101 app-2.app-peers:7101"}
            - {name: LISTEN, value: "0.0.0.0:7101"}
            # Use your own bucket, outside this Kubernetes cluster, and a prefix for each deployment.
            - {name: BACKUP_URL, value: "s3://heroctl-backups/app/"}
            # The heroctl command also reads the following variables.
            - {name: HEROCTL_DATA_DIR, value: /var/lib/app/state}
            - {name: HEROCTL_KEY_FILE, value: /run/secrets/heroctl/cluster.key}
            - {name: AWS_DEFAULT_REGION, value: us-east-2}
            - name: AWS_ACCESS_KEY_ID
              valueFrom: {secretKeyRef: {name: app, key: s3.id}}
            - name: AWS_SECRET_ACCESS_KEY
              valueFrom: {secretKeyRef: {name: app, key: s3.secret}}
          ports: [{name: http, containerPort: 8000}, {name: raft, containerPort: 7101}]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # A large state takes a while to load. A pod that has no quorum, or is waiting to
          # recover, is alive but not ready. A restart would begin that wait again.
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: http}
            failureThreshold: 6
          readinessProbe:  # it fails until this member is a caught-up voter
            httpGet: {path: /readyz, port: http}
          resources:
            # This suits 20 MB of state. See docs/reference/containers.md.
            requests: {cpu: 100m, memory: 640Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/app}
            - {name: tmp, mountPath: /tmp}
            # A mount at /run/secrets itself would hide the tokens of service accounts.
            - {name: secrets, mountPath: /run/secrets/heroctl, readOnly: true}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: secrets
          secret: {secretName: app, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
