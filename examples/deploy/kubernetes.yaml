# Three nodes as a StatefulSet. For the Secret `heroctl` and the image, see "In containers" in docs/how-to/install.md.
apiVersion: v1
kind: ConfigMap
metadata: {name: heroctl, labels: {app: heroctl}}
data:
  server.yaml: |
    cluster: {name: shop, recover: true}  # if all volumes are lost, the pods restore the backup
    node: {name: "${HEROCTL_NODE}", data_dir: /var/lib/heroctl/data}
    raft:
      listen: 0.0.0.0:7101
      peers: {heroctl-0: "heroctl-0.heroctl:7101", heroctl-1: "heroctl-1.heroctl:7101", heroctl-2: "heroctl-2.heroctl:7101"}
    api: {listen: "0.0.0.0:7100"}
    tls:
      auto: true
      names:  # the two Services; the certificate always has this pod's entry in raft.peers
        - heroctl-api
        - heroctl-api.${HEROCTL_NAMESPACE}
        - heroctl-api.${HEROCTL_NAMESPACE}.svc
        - heroctl-api.${HEROCTL_NAMESPACE}.svc.cluster.local
        - ${HEROCTL_NODE}.heroctl.${HEROCTL_NAMESPACE}
        - ${HEROCTL_NODE}.heroctl.${HEROCTL_NAMESPACE}.svc
        - ${HEROCTL_NODE}.heroctl.${HEROCTL_NAMESPACE}.svc.cluster.local
    backup:
      enabled: true
      encryption_key_file: /run/secrets/heroctl/backup.key
      continuous: {every_s: 60}
      storage:
        type: s3
        name: far
        bucket: heroctl-backups  # use your own bucket, outside this Kubernetes cluster
        region: us-east-2
        prefix: shop/  # give each deployment its own
        offsite: true
        access_key_id_file: /run/secrets/heroctl/s3.id
        secret_access_key_file: /run/secrets/heroctl/s3.secret
---
# The service for clients. It routes only to nodes that are ready.
apiVersion: v1
kind: Service
metadata: {name: heroctl-api, labels: {app: heroctl}}
spec:
  selector: {app: heroctl}
  ports: [{name: api, port: 7100}]
---
# The headless service for peers. It gives each pod a DNS name.
# Never name it like a top-level domain, or the name of a stopped pod could resolve publicly.
apiVersion: v1
kind: Service
metadata: {name: heroctl, labels: {app: heroctl}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # nodes find each other before they are ready
  selector: {app: heroctl}
  ports: [{name: api, port: 7100}, {name: raft, port: 7101}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: heroctl, labels: {app: heroctl}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: heroctl}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: heroctl, labels: {app: heroctl}}
spec:
  serviceName: heroctl
  replicas: 3
  # One pod at a time is stopped and then replaced. The next follows once that one is ready.
  # With the feature gate MaxUnavailableStatefulSet, it also waits while any other pod is down.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1}}
  podManagementPolicy: Parallel  # the first start needs all three
  selector: {matchLabels: {app: heroctl}}
  template:
    metadata: {labels: {app: heroctl}}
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
              labelSelector: {matchLabels: {app: heroctl}}
      containers:
        - name: heroctl
          image: registry.example.org/heroctl  # use your own image
          env:
            - name: HEROCTL_NODE
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: HEROCTL_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          ports: [{name: api, containerPort: 7100}, {name: raft, containerPort: 7101}]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # A large state takes a while to load. A node that has no quorum, or is waiting to
          # recover, is alive but not ready. A restart would begin that wait again.
          startupProbe:
            httpGet: {path: /livez, port: api, scheme: HTTPS}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: api, scheme: HTTPS}
            failureThreshold: 6
          readinessProbe:  # it fails until this member is a caught-up voter
            httpGet: {path: /readyz, port: api, scheme: HTTPS}
          resources:
            # This suits 20 MB of state. See docs/reference/containers.md.
            requests: {cpu: 100m, memory: 640Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/heroctl}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/heroctl, readOnly: true}
            # A mount at /run/secrets itself would hide the tokens of service accounts.
            - {name: secrets, mountPath: /run/secrets/heroctl, readOnly: true}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: config
          configMap: {name: heroctl}
        - name: secrets
          secret: {secretName: heroctl, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
