# Founds the ring unless it exists, then applies the autopilot's settings. It cannot be a post-install hook:
# `helm install --wait` runs those once the pods are ready, and the pods are not ready without a ring.
# A Job is immutable, so each revision gets a new one.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quorate.name" . }}-init-{{ list .Release.Revision .Chart.Version .Values | toJson | sha256sum | trunc 8 }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "quorate.labels" (list . "init") | nindent 4 }}
spec:
  template:
    metadata:
      labels:
        {{- include "quorate.podLabels" (list . "init") | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: Never
      initContainers:
        - name: init
          # An operator's token would end up in the job's log.
          args: [init, --nodes={{ .Values.replicas }}, --wait=1h, --no-operator, --secret-file=/etc/quorate/cluster/secret]
          {{- include "quorate.adminContainer" . | nindent 10 }}
        {{- include "quorate.autopilotContainer" . | nindent 8 }}
      containers:
        # A node that has left stays out of the ring until it is asked back.
        - name: join
          args:
            - node
            - join
            - --timeout=30s
            {{- range until (int .Values.replicas) }}
            - {{ include "quorate.name" $ }}-{{ . }}
            {{- end }}
          {{- include "quorate.adminContainer" . | nindent 10 }}
      volumes:
        {{- include "quorate.jobVolumes" . | nindent 8 }}
