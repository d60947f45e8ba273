{{- if .Values.monitoring.enabled }}
{{- range $role := list "placement" "store" }}
{{- $it := dict "root" $ "role" $role }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "tinykv.metadata" $it | nindent 2 }}
    {{- with $.Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "tinykv.labels" $it | nindent 6 }}
  podMetricsEndpoints:
    - port: main
      # The alerts and the Grafana dashboard expect these jobs.
      relabelings:
        - {targetLabel: job, replacement: tinykv-{{ $role }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- with $.Values.tls.secretName }}
      scheme: https
      tlsConfig:
        serverName: {{ include "tinykv.name" $it }}-0.{{ include "tinykv.domain" $it }}
        ca:
          secret: {name: {{ quote . }}, key: ca.crt}
      authorization:
        credentials:
          name: {{ required "monitoring with TLS needs monitoring.tokenSecretName" $.Values.monitoring.tokenSecretName | quote }}
          key: token
      {{- end }}
{{- end }}
{{- with .Values.monitoring.rules }}
{{- $it := dict "root" $ "role" "alerts" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "tinykv.metadata" $it | nindent 2 }}
    {{- with $.Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- nindent 2 . }}
{{- end }}
{{- end }}
