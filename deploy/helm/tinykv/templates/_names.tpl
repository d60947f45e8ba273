{{/* These take a dictionary of `root` and `role`, which is placement or store. */}}

{{- define "tinykv.name" -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,41}$" .root.Release.Name) -}}
{{- fail "the release's name must be a letter and at most 41 letters, digits and hyphens" -}}
{{- end -}}
{{ .root.Release.Name }}-{{ .role }}
{{- end }}

{{- define "tinykv.domain" -}}
{{ include "tinykv.name" . }}.{{ .root.Release.Namespace }}.svc.{{ .root.Values.clusterDomain }}
{{- end }}

{{/* Each name of the role's Service, and the further names of allowedHosts. */}}
{{- define "tinykv.hosts" -}}
{{- $name := include "tinykv.name" . -}}
{{- $qualified := printf "%s.%s" $name .root.Release.Namespace -}}
{{- $own := list $name $qualified (printf "%s.svc" $qualified) (include "tinykv.domain" .) -}}
{{ concat $own (.root.Values.allowedHosts | default list) | join "," }}
{{- end }}

{{- define "tinykv.port" -}}
{{ eq .role "store" | ternary 20160 2379 }}
{{- end }}

{{- define "tinykv.labels" -}}
app.kubernetes.io/name: tinykv
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
app.kubernetes.io/component: {{ .role }}
{{- end }}

{{- define "tinykv.metadata" -}}
name: {{ include "tinykv.name" . }}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- include "tinykv.labels" . | nindent 2 }}
{{- end }}
