{{/* The image has no shell, so a job with several commands runs all but the last in init containers. */}}

{{/* Environment variables that connect a job to the cluster: by the operator's token or, without users, by the secret. */}}
{{- define "quorate.clientEnv" -}}
- name: QUORATE_URL
  value: {{ include "quorate.url" (list . (include "quorate.addresses" (list . .Values.replicas))) }}
- { name: QUORATE_CLUSTER_SECRET_FILE, value: /etc/quorate/cluster/secret }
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

{{- define "quorate.jobVolumes" -}}
- name: cluster
  secret: { secretName: {{ quote .Values.clusterSecret }}, defaultMode: 0440 }
{{- if .Values.tlsSecret }}
{{ include "quorate.caVolume" . }}
{{- end }}
{{- end }}

{{- define "quorate.minNodes" -}}
{{ .Values.autopilot.minNodes | default .Values.replicationFactor }}
{{- end }}

{{/* Fields of the containers of the init and scale-down jobs. */}}
{{- define "quorate.adminContainer" -}}
{{ include "quorate.container" . }}
resources: {{ toJson .Values.jobResources }}
env:
  {{- include "quorate.clientEnv" . | nindent 2 }}
volumeMounts:
  - { name: cluster, mountPath: /etc/quorate/cluster, readOnly: true }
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
