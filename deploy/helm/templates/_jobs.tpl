{{/* The image has no shell, so a job with several commands runs all but the last in init containers. */}}

{{/* Environment variables that connect a job to the cluster. */}}
{{- define "quorate.clientEnv" -}}
- name: QUORATE_ENDPOINTS
  value: {{ include "quorate.addresses" (list . .Values.replicas) }}
- name: QUORATE_TOKEN
  valueFrom:
    secretKeyRef: { name: {{ include "quorate.operatorSecret" . | quote }}, key: token, optional: true }
{{- if .Values.tlsSecret }}
- { name: QUORATE_TLS_CA, value: /etc/quorate/tls/ca.crt }
{{- end }}
{{- end }}

{{/* Jobs get the CA certificate, but not the nodes' private key. */}}
{{- define "quorate.caVolume" -}}
- name: ca
  secret:
    secretName: {{ quote .Values.tlsSecret }}
    items: [{ key: ca.crt, path: ca.crt }]
{{- end }}

{{- define "quorate.minNodes" -}}
{{ .Values.autopilot.minNodes | default .Values.replicationFactor }}
{{- end }}

{{/* Fields of the containers of the init and scale-down jobs. The caller may append volume mounts. */}}
{{- define "quorate.adminContainer" -}}
{{ include "quorate.container" . }}
resources: {{ toJson .Values.jobResources }}
env:
  {{- include "quorate.clientEnv" . | nindent 2 }}
volumeMounts:
{{- if .Values.tlsSecret }}
  - { name: ca, mountPath: /etc/quorate/tls, readOnly: true }
{{- end }}
{{- end }}

{{- define "quorate.autopilotContainer" -}}
- name: autopilot
  args:
    - autopilot
    - set
    - --min-nodes={{ include "quorate.minNodes" . }}
    - --join-delay={{ .Values.autopilot.joinDelay }}
    {{- /* YAML reads an unquoted `off` as false. */}}
    - --remove-dead-after={{ .Values.autopilot.removeDeadAfter | default "off" }}
    - --timeout=30s
  {{- include "quorate.adminContainer" . | nindent 2 }}
{{- end }}
