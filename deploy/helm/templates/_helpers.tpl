{{/* The name of the StatefulSet and the client Service, and the prefix of all other names. */}}
{{- define "quorate.name" -}}
{{ .Release.Name }}{{ if not (contains "quorate" .Release.Name) }}-quorate{{ end }}
{{- end }}

{{- define "quorate.serviceHost" -}}
{{ include "quorate.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "quorate.nodeDomain" -}}
{{ include "quorate.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The comma-separated addresses of the first COUNT pods. Takes (list $ COUNT). */}}
{{- define "quorate.addresses" -}}
{{- $root := first . }}
{{- range $ordinal := until (int (last .)) }}
{{- if $ordinal }},{{ end }}
{{- include "quorate.name" $root }}-{{ $ordinal }}.{{ include "quorate.nodeDomain" $root }}:7601
{{- end }}
{{- end }}

{{/* The URL of comma-separated addresses. Without TLS, it lets clients send tokens. Takes (list $ ADDRESSES). */}}
{{- define "quorate.url" -}}
{{ printf (ternary "quorate://%s?insecure=true" "quorates://%s" (empty (first .).Values.tlsSecret)) (last .) }}
{{- end }}

{{- define "quorate.operatorSecret" -}}
{{ .Values.operatorSecret | default (printf "%s-operator" (include "quorate.name" .)) }}
{{- end }}

{{/* Not empty if the chart cannot see its namespace, as with `helm template`. Kubernetes creates the first ConfigMap. */}}
{{- define "quorate.isOffline" -}}
{{ if not (or (lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt") (lookup "v1" "ConfigMap" .Release.Namespace (include "quorate.name" .))) }}true{{ end }}
{{- end }}

{{/* Takes (list $ COMPONENT). The component keeps the jobs' pods out of the Services and the disruption budget. */}}
{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/version: {{ (first .).Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "quorate.podLabels" -}}
{{ merge (include "quorate.selector" . | fromYaml) (first .).Values.podLabels | toYaml }}
{{- end }}

{{/* Fields of every pod spec. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- /* Resolve the nodes' full names directly, without trying each search domain first. */}}
dnsConfig:
  options: [{ name: ndots, value: "3" }]
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Fields of every container. */}}
{{- define "quorate.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}
