{{- /* After `helm upgrade --reuse-values` from an older chart, there is no such section. */}}
{{- if (.Values.redis).databases }}
{{- $redis := .Values.redis }}
{{- $name := printf "%s-redis" (include "quorate.name" .) }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "quorate.labels" (list . "redis") | nindent 4 }}
spec:
  selector:
    {{- include "quorate.selector" (list . "redis") | nindent 4 }}
  ports:
    - { name: redis, port: 6379, targetPort: redis }
    - { name: metrics, port: 9121, targetPort: metrics }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "quorate.labels" (list . "redis") | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "quorate.selector" (list . "redis") | nindent 6 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "quorate.labels" (list . "redis") | nindent 4 }}
spec:
  replicas: {{ int $redis.replicas }}
  selector:
    matchLabels:
      {{- include "quorate.selector" (list . "redis") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.podLabels" (list . "redis") | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      containers:
        # It runs callers' scripts, so it gets no token and none of the nodes' secrets.
        - name: redis
          {{- include "quorate.container" . | nindent 10 }}
          args:
            - redis
            - --listen=0.0.0.0:6379
            - --http-listen=0.0.0.0:9121
            - --endpoints={{ include "quorate.url" (list . (include "quorate.addresses" (list . .Values.replicationFactor))) }}
            {{- range $redis.databases }}
            - {{ printf "--database=%s" . | quote }}
            {{- end }}
            {{- if not $redis.scripts }}
            - --no-scripts
            {{- end }}
            {{- if .Values.tlsSecret }}
            - --tls-ca=/etc/quorate/tls/ca.crt
            {{- end }}
            {{- if or $redis.insecure .Values.insecure }}
            - --insecure
            {{- end }}
            {{- if $redis.tlsSecret }}
            - --listen-certificate=/etc/quorate/redis/tls.crt
            - --listen-key=/etc/quorate/redis/tls.key
            {{- end }}
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: metrics, containerPort: 9121 }
          livenessProbe:
            httpGet: { path: /health/live, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /health/ready, port: metrics }
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson $redis.resources }}
          volumeMounts:
            {{- if .Values.tlsSecret }}
            - { name: ca, mountPath: /etc/quorate/tls, readOnly: true }
            {{- end }}
            {{- if $redis.tlsSecret }}
            - { name: tls, mountPath: /etc/quorate/redis, readOnly: true }
            {{- end }}
      volumes:
        {{- if .Values.tlsSecret }}
        {{- include "quorate.caVolume" . | nindent 8 }}
        {{- end }}
        {{- with $redis.tlsSecret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
{{- end }}
