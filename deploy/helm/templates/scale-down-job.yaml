{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) }}
{{- $shrinks := gt (int (dig "spec" "replicas" 0 $current)) (int .Values.replicas) }}
# Moves the data off surplus nodes before Kubernetes stops them. Other upgrades skip it, so that they can fix a cluster
# that is down. A rollback runs the hook as it was rendered for the old revision, so it lists the nodes that stay.
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* `kubectl apply` creates hooks like other resources, and cannot change a Job. */}}
  name: {{ include "quorate.name" . }}-scale-down{{ if include "quorate.isOffline" . }}-{{ list .Chart.Version .Values | toJson | sha256sum | trunc 6 }}{{ end }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "quorate.labels" (list . "scale-down") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if or $shrinks .Values.scaleDown.always }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 1
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- include "quorate.podLabels" (list . "scale-down") | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: Never
      # The same upgrade may lower autopilot.minNodes.
      initContainers:
        {{- include "quorate.autopilotContainer" . | nindent 8 }}
      containers:
        - name: leave
          args:
            - node
            - leave
            - --all-except={{ include "quorate.addresses" (list . .Values.replicas) }}
            - --wait
            - --timeout=30s
          {{- include "quorate.adminContainer" . | nindent 10 }}
      volumes:
        {{- include "quorate.jobVolumes" . | nindent 8 }}
