{{- range $role := list "placement" "store" }}
{{- $it := dict "root" $ "role" $role }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "tinykv.metadata" $it | nindent 2 }}
{{- end }}
{{- if eq .Values.store.zoneFrom "node" }}
{{- $account := include "tinykv.name" (dict "root" $ "role" "store") }}
{{- $name := printf "tinykv:%s:%s" .Release.Namespace $account }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
