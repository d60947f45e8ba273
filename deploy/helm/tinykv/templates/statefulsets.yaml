{{- range $role := list "placement" "store" }}
{{- $it := dict "root" $ "role" $role }}
{{- $values := get $.Values $role }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "tinykv.metadata" $it | nindent 2 }}
spec:
  serviceName: {{ include "tinykv.name" $it }}
  replicas: {{ $values.replicas }}
  # No pod is ready before a majority runs. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels:
      {{- include "tinykv.labels" $it | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "tinykv.labels" $it | nindent 8 }}
      {{- with $values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "tinykv.name" $it }}
      automountServiceAccountToken: false
      # The variables of a Service named tinykv-… could be taken for settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add 30 ($values.shutdownDelaySeconds | default 0) }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- with $.Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- with $values.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      {{- with $values.tolerations }}
      tolerations: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
        {{- range $key, $rule := dict "topology.kubernetes.io/zone" $.Values.spread.zones "kubernetes.io/hostname" $.Values.spread.nodes }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $rule }}
          labelSelector:
            matchLabels:
              {{- include "tinykv.labels" $it | nindent 14 }}
        {{- end }}
      # The constraints above do not rank nodes that have no zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "tinykv.labels" $it | nindent 20 }}
      {{- if eq $role "store" }}
      initContainers:
        {{- include "tinykv.location" $it | nindent 8 }}
      {{- end }}
      containers:
        {{- include "tinykv.process" $it | nindent 8 }}
      volumes:
        - {name: run, emptyDir: {}}
        {{- with $.Values.tls.secretName }}
        # Mode 0440: a process refuses a key that every user can read.
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
        {{- if eq (get $values "zoneFrom") "node" }}
        - name: api
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $values.volumeSize }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "tinykv.metadata" $it | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "tinykv.labels" $it | nindent 6 }}
{{- end }}
