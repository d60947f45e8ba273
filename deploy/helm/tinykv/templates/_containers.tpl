{{/* The fields that all containers of a role share. */}}
{{- define "tinykv.container" -}}
{{- $image := .root.Values.image -}}
{{- $values := get .root.Values .role -}}
image: {{ printf "%s:%s" $image.repository ($image.tag | default .root.Chart.AppVersion) | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
resources:
  requests: {cpu: {{ $values.cpu | quote }}, memory: {{ $values.memory }}}
  limits: {memory: {{ $values.memory }}}
{{- end }}

{{/* Writes a store's labels into its configuration file. A label's value has at most 64 bytes. */}}
{{- define "tinykv.location" -}}
{{- $asksNode := eq .root.Values.store.zoneFrom "node" -}}
- name: location
  {{- include "tinykv.container" . | nindent 2 }}
  command:
    - sh
    - -ec
    - |
      {{- if $asksNode }}
      api=$KUBERNETES_SERVICE_HOST
      case $api in *:*) api="[$api]" ;; esac
      node=$(sed 's/^/Authorization: Bearer /' /run/api/token |
        curl --silent --show-error --fail --noproxy '*' --max-time 10 --retry 3 --header @- \
          --cacert /run/api/ca.crt "https://$api:$KUBERNETES_SERVICE_PORT/api/v1/nodes/$NODE?pretty=true")
      ZONE=$(printf '%s\n' "$node" | sed -n 's|^ *"topology.kubernetes.io/zone": "\(.*\)".*|\1|p' | head -n 1)
      {{- end }}
      printf 'labels = "%shost=%.64s"\n' "${ZONE:+zone=$ZONE,}" "$NODE" > /run/tinykv/store.toml
  env:
    - name: NODE
      valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
    {{- if not $asksNode }}
    - name: ZONE
      valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
    {{- end }}
  volumeMounts:
    - {name: run, mountPath: /run/tinykv}
    {{- if $asksNode }}
    - {name: api, mountPath: /run/api, readOnly: true}
    {{- end }}
{{- end }}

{{/* The store or the member. Its variables also serve a tinykv-ctl that `kubectl exec` starts. */}}
{{- define "tinykv.process" -}}
{{- $values := get .root.Values .role -}}
{{- $tls := .root.Values.tls -}}
{{- if not (or $tls.secretName .root.Values.insecure) -}}
{{- fail "set tls.secretName to a Secret with certificates, or insecure=true to give every pod of the network full access" -}}
{{- end -}}
{{- $port := include "tinykv.port" . -}}
{{- $placement := dict "root" .root "role" "placement" -}}
{{- $addresses := list -}}
{{- $members := list -}}
{{- range until (int .root.Values.placement.replicas) -}}
{{- $name := printf "%s-%d" (include "tinykv.name" $placement) . -}}
{{- $address := printf "%s.%s:%s" $name (include "tinykv.domain" $placement) (include "tinykv.port" $placement) -}}
{{- $addresses = append $addresses $address -}}
{{- $members = append $members (printf "%s=http://%s" $name $address) -}}
{{- end -}}
- name: {{ .role }}
  {{- include "tinykv.container" . | nindent 2 }}
  command: [tinykv-{{ .role }}]
  args:
    - --data-dir=/data/{{ .role }}
    - --addr=0.0.0.0:{{ $port }}
    - --advertise-addr=$(POD).{{ include "tinykv.domain" . }}:{{ $port }}
    {{- if eq .role "store" }}
    - --config=/run/tinykv/store.toml
    - --resp-addr=0.0.0.0:6380
    - --shutdown-delay-ms={{ mul $values.shutdownDelaySeconds 1000 }}
    {{- else }}
    - --name=$(POD)
    - --initial-cluster={{ join "," $members }}
    - --founding-delay-ms={{ mul $values.foundingDelaySeconds 1000 }}
    {{- end }}
    {{- with $tls.processNames }}
    - {{ printf "--tls-process-names=%s" (join "," .) | quote }}
    {{- end }}
    {{- range $values.extraArgs }}
    - {{ quote . }}
    {{- end }}
  env:
    - name: POD
      valueFrom: {fieldRef: {fieldPath: metadata.name}}
    - {name: TMPDIR, value: /run/tinykv}
    - {name: TINYKV_PLACEMENT, value: {{ join "," $addresses | quote }}}
    {{- /* Not flags, which the image of an older release would refuse. */}}
    - {name: TINYKV_ALLOWED_HOSTS, value: {{ include "tinykv.hosts" . | quote }}}
    {{- if .root.Values.insecure }}
    - {name: TINYKV_INSECURE, value: "true"}
    {{- end }}
    {{- if $tls.secretName }}
    - {name: TINYKV_TLS_CA, value: /etc/tinykv/ca.crt}
    - {name: TINYKV_TLS_CERT, value: /etc/tinykv/tls.crt}
    - {name: TINYKV_TLS_KEY, value: /etc/tinykv/tls.key}
    {{- end }}
    {{- with $values.extraEnv }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  ports:
    - {name: main, containerPort: {{ $port }}}
    {{- if eq .role "store" }}
    - {name: redis, containerPort: 6380}
    {{- end }}
  # Both pages answer without TLS, and also during a long recovery.
  livenessProbe:
    httpGet: {path: /livez, port: main}
    periodSeconds: 10
    timeoutSeconds: 5
    failureThreshold: 6
  readinessProbe:
    httpGet: {path: /readyz, port: main}
    periodSeconds: 2
    timeoutSeconds: 2
  volumeMounts:
    - {name: data, mountPath: /data}
    - {name: run, mountPath: /run/tinykv}
    {{- if $tls.secretName }}
    - {name: tls, mountPath: /etc/tinykv, readOnly: true}
    {{- end }}
{{- end }}
