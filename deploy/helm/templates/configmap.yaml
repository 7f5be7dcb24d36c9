apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "quorate.labels" (list . "node") | nindent 4 }}
data:
  quorate.toml: {{ quote .Values.config }}
