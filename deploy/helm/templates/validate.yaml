{{- /* Checks that values.schema.json cannot express, or cannot explain. This file renders nothing. */}}
{{- $name := include "quorate.name" . }}
{{- /* A CronJob's name has at most 52 characters, including "-backup". */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,44}$" $name) }}
  {{- fail (printf "choose another release name: %q must start with a letter, and have no dots and at most 45 characters" $name) }}
{{- end }}
{{- if not .Values.clusterSecret }}
  {{- fail "set clusterSecret to the name of a Secret. To create one: kubectl create secret generic NAME --from-literal=secret=$(openssl rand -hex 32)" }}
{{- end }}
{{- if not (or .Values.tlsSecret .Values.insecure) }}
  {{- fail "set tlsSecret to the name of a Secret with ca.crt, tls.crt and tls.key, or set insecure=true on a trusted network" }}
{{- end }}
{{- range $key, $minimum := dict "replicationFactor" .Values.replicationFactor "autopilot.minNodes" .Values.autopilot.minNodes }}
  {{- if lt (int $.Values.replicas) (int $minimum) }}
    {{- fail (printf "replicas (%v) must be at least %s (%v)" $.Values.replicas $key $minimum) }}
  {{- end }}
{{- end }}
{{- if and .Values.backup.enabled (eq (empty .Values.backup.s3Url) (empty .Values.backup.claimName)) }}
  {{- fail "set exactly one of backup.s3Url and backup.claimName" }}
{{- end }}
