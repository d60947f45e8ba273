{{- range $role := list "placement" "store" }}
{{- $it := dict "root" $ "role" $role }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "tinykv.metadata" $it | nindent 2 }}
spec:
  clusterIP: None
  # A pod becomes ready only after the others have reached it by its name.
  publishNotReadyAddresses: true
  selector:
    {{- include "tinykv.labels" $it | nindent 4 }}
  ports:
    - {name: main, port: {{ include "tinykv.port" $it }}, targetPort: main}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "tinykv.metadata" (dict "root" $ "role" "redis") | nindent 2 }}
  {{- with .Values.redis.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.redis.type }}
  selector:
    {{- include "tinykv.labels" (dict "root" $ "role" "store") | nindent 4 }}
  ports:
    - {name: redis, port: {{ .Values.redis.port }}, targetPort: redis}
