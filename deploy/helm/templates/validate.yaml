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
{{- if and (.Values.redis).databases (not (or .Values.redis.tlsSecret .Values.redis.insecure .Values.insecure)) }}
  {{- fail "set redis.tlsSecret to the name of a Secret with tls.crt and tls.key, or set redis.insecure=true on a trusted network" }}
{{- end }}
{{- if and .Values.serviceMonitor.enabled (not (or .Values.serviceMonitor.tokenSecret .Values.insecure)) }}
  {{- fail "set serviceMonitor.tokenSecret to the name of a Secret with a user's token, because nodes refuse scrapes without one" }}
{{- end }}
{{- range $key, $minimum := dict "replicationFactor" .Values.replicationFactor "autopilot.minNodes" .Values.autopilot.minNodes }}
  {{- if lt (int $.Values.replicas) (int $minimum) }}
    {{- fail (printf "replicas (%v) must be at least %s (%v)" $.Values.replicas $key $minimum) }}
  {{- end }}
{{- end }}
{{- if and .Values.backup.enabled (eq (empty .Values.backup.s3Url) (empty .Values.backup.claimName)) }}
  {{- fail "set exactly one of backup.s3Url and backup.claimName" }}
{{- end }}
{{- /* A rollout starts at the highest ordinal, and does not wait for lower ones. */}}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $restarts := ne (dig "metadata" "annotations" "checksum/pod" "" $current) (include "quorate.nodePod" . | sha256sum) }}
{{- if and $current $restarts (not .Values.restartWhileDegraded) }}
  {{- $down := list }}
  {{- range until (int $current.spec.replicas) }}
    {{- $pod := printf "%s-%d" $name . }}
    {{- $isReady := false }}
    {{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "conditions" list }}
      {{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}
    {{- end }}
    {{- if not $isReady }}
      {{- $down = append $down $pod }}
    {{- else if $down }}
      {{- fail (printf "this upgrade would restart %s while %s is not ready. Fix that first, or set restartWhileDegraded=true" $pod (join ", " $down)) }}
    {{- end }}
  {{- end }}
{{- end }}
