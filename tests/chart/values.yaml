# Turns on the optional parts of the Helm chart that an upgrade can change.
image: {tag: next, pullSecrets: [registry]}
spread: {zones: DoNotSchedule}
placement: {replicas: 5, cpu: 1}
store:
  replicas: 5
  zoneFrom: pod
  extraArgs: [--log-format=json]
  extraEnv: [{name: TINYKV_SHARDS, value: "2"}]
  podAnnotations: {team: data}
  nodeSelector: {disk: ssd}
  tolerations: [{key: dedicated, operator: Exists}]
redis: {type: LoadBalancer, annotations: {team: data}}
allowedHosts: [kv.example]
tls: {secretName: certificates, processNames: [tinykv]}
monitoring: {enabled: true, labels: {release: prometheus}, tokenSecretName: token}
