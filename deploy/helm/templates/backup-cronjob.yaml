{{- define "quorate.backupContainer" -}}
{{ include "quorate.container" . }}
resources: {{ toJson .Values.backup.resources }}
{{- with .Values.backup.credentialsSecret }}
envFrom:
  - secretRef: { name: {{ quote . }} }
{{- end }}
volumeMounts:
  {{- if .Values.tlsSecret }}
  - { name: ca, mountPath: /etc/quorate/tls, readOnly: true }
  {{- end }}
  {{- if .Values.backup.keySecret }}
  - { name: key, mountPath: /etc/quorate/backup, readOnly: true }
  {{- end }}
  {{- if .Values.backup.claimName }}
  - { name: backups, mountPath: /backups }
  {{- end }}
{{- end }}

{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
{{- $common := list ($backup.s3Url | default (printf "/backups/%s" (include "quorate.name" .))) }}
{{- if $backup.keySecret }}
  {{- $common = append $common "--key-file=/etc/quorate/backup/key" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "quorate.name" . }}-backup
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "quorate.labels" (list . "backup") | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: {{ quote $backup.timeZone }}
  suspend: {{ $backup.suspend }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: {{ int $backup.deadlineSeconds }}
      template:
        metadata:
          labels:
            {{- include "quorate.podLabels" (list . "backup") | nindent 12 }}
        spec:
          {{- include "quorate.pod" . | nindent 10 }}
          restartPolicy: Never
          {{- with $backup.serviceAccountName }}
          serviceAccountName: {{ quote . }}
          {{- end }}
          initContainers:
            - name: create
              args:
                {{- concat (list "backup" "create") $common | toYaml | nindent 16 }}
                - --timeout=30s
              env:
                {{- include "quorate.clientEnv" . | nindent 16 }}
                # These make room in a full location. They are not arguments, so that a restore can reuse the job.
                - { name: QUORATE_RETENTION_COUNT, value: {{ int $backup.keep | quote }} }
                {{- with $backup.keepWithin }}
                - { name: QUORATE_RETENTION_AGE, value: {{ quote . }} }
                {{- end }}
              {{- include "quorate.backupContainer" . | nindent 14 }}
                - { name: cluster, mountPath: /etc/quorate/cluster, readOnly: true }
          containers:
            - name: prune
              args:
                {{- concat (list "backup" "prune") $common | toYaml | nindent 16 }}
                - --keep={{ int $backup.keep }}
                {{- with $backup.keepWithin }}
                - --keep-within={{ . }}
                {{- end }}
              {{- include "quorate.backupContainer" . | nindent 14 }}
          volumes:
            {{- include "quorate.jobVolumes" . | nindent 12 }}
            {{- with $backup.keySecret }}
            - name: key
              secret: { secretName: {{ quote . }}, defaultMode: 0440 }
            {{- end }}
            {{- with $backup.claimName }}
            - name: backups
              persistentVolumeClaim: { claimName: {{ quote . }} }
            {{- end }}
{{- end }}
