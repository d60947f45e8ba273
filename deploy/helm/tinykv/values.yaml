# docs/kubernetes.md describes the chart.
image:
  # Built from deploy/Dockerfile.
  repository: tinykv
  # The chart's appVersion by default.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Part of every address, so it cannot change after the installation.
clusterDomain: cluster.local

# What happens to a pod that would make the spread uneven: ScheduleAnyway or DoNotSchedule.
spread:
  zones: ScheduleAnyway
  nodes: ScheduleAnyway

placement:
  replicas: 3
  # Request and limit. The process plans with 7/8 of it.
  memory: 512Mi
  # Request; there is no limit.
  cpu: 250m
  # Neither can change after the installation. Without a class, the cluster's default applies.
  volumeSize: 8Gi
  storageClass: ""
  # Further flags of tinykv-placement, and further variables in Kubernetes' format.
  extraArgs: []
  extraEnv: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  # Empty members listen this long for running stores before they found a cluster. It must exceed the
  # time for which names are cached.
  foundingDelaySeconds: 40

store:
  replicas: 3
  # Request and limit. The process plans with 7/8 of it.
  memory: 2Gi
  # Request; there is no limit.
  cpu: 500m
  # Neither can change after the installation. Without a class, the cluster's default applies.
  volumeSize: 50Gi
  storageClass: ""
  # Further flags of tinykv-store, and further variables in Kubernetes' format.
  extraArgs: []
  extraEnv: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  # Where a store reads the label topology.kubernetes.io/zone. `node` creates a ClusterRole that may get
  # nodes. `pod` needs no rights, but finds a zone only if the cluster copies the label to its pods.
  zoneFrom: node
  # A stopping store serves this long, until the Service no longer sends it clients.
  shutdownDelaySeconds: 5

# The Service for Redis clients.
redis:
  type: ClusterIP
  port: 6379
  annotations: {}

# Runs without TLS, so that every pod of the network has full access. Set this or tls.secretName.
insecure: false
# Without TLS: further host names for the dashboard and other pages, such as that of an Ingress.
allowedHosts: []

tls:
  # A Secret with ca.crt, tls.crt and tls.key.
  secretName: ""
  # The certificate's name, if it lacks OU=tinykv-process.
  processNames: []

# Objects for the Prometheus Operator.
monitoring:
  enabled: false
  # The labels by which Prometheus selects them.
  labels: {}
  # With TLS: a Secret whose key `token` holds a user's token.
  tokenSecretName: ""
  # Alerts: --set-file monitoring.rules=deploy/prometheus/tinykv.rules.yml
  rules: ""
