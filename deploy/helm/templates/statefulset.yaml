apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "quorate.labels" (list . "node") | nindent 4 }}
  annotations:
    checksum/pod: {{ include "quorate.nodePod" . | sha256sum }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "quorate.name" . }}-nodes
  # No node of a new cluster is ready until all of them have started.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "quorate.selector" (list . "node") | nindent 6 }}
  # Nothing in the template may depend on `replicas`, or scaling would restart every node.
  template:
    {{- include "quorate.nodePod" . }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }

{{- define "quorate.nodePod" }}
    metadata:
      labels:
        {{- include "quorate.podLabels" (list . "node") | nindent 8 }}
      annotations:
        {{- merge (dict "checksum/config" (sha256sum .Values.config)) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      # SIGTERM drains the node, so there is no preStop hook.
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- if .Values.onePerMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "quorate.selector" (list . "node") | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zoneSpread }}
          labelSelector:
            matchLabels:
              {{- include "quorate.selector" (list . "node") | nindent 14 }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          args:
            - serve
            - --config=/etc/quorate/config/quorate.toml
            # A subdirectory, because the root of a volume may contain lost+found.
            - --data=/var/lib/quorate/data
            - --listen=0.0.0.0:7601
            - --http=0.0.0.0:7680
            - --address=$(QUORATE_ENDPOINTS)
            # These pods exist at every size.
            - --join={{ include "quorate.addresses" (list . .Values.replicationFactor) }}
            # Pod IP addresses are reused, so a node may reach a node of another release.
            - --set=cluster.name={{ printf "%s.%s" (include "quorate.name" .) .Release.Namespace | trunc 64 }}
            - --set=cluster.replicas={{ .Values.replicationFactor }}
            {{- if .Values.tlsSecret }}
            # Not variables, or commands run with `kubectl exec` would present the node's certificate as their own.
            - --set=tls.certificate=/etc/quorate/tls/tls.crt
            - --set=tls.key=/etc/quorate/tls/tls.key
            {{- end }}
            {{- if .Values.insecure }}
            - --insecure
            {{- end }}
            {{- if ((.Values.resources).limits).cpu }}
            - --set=busy_poll=false
            {{- end }}
          env:
            - name: QUORATE_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            # Kubernetes copies this label from the machine when it schedules the pod.
            - name: QUORATE_JOIN_ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
            - name: QUORATE_ENDPOINTS
              value: $(QUORATE_NAME).{{ include "quorate.nodeDomain" . }}:7601
            # Commands run with `kubectl exec` use these too.
            - name: QUORATE_URL
              value: {{ include "quorate.url" (list . "$(QUORATE_ENDPOINTS)") }}
            - { name: QUORATE_CLUSTER_SECRET_FILE, value: /etc/quorate/cluster/secret }
            {{- if .Values.tlsSecret }}
            - { name: QUORATE_TLS_CA, value: /etc/quorate/tls/ca.crt }
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          # Gossip uses UDP port 7601 as well.
          ports:
            - { name: rpc, containerPort: 7601 }
            - { name: http, containerPort: 7680 }
          {{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tlsSecret) }}
          # Allows a day: a restart does not help a node that is waiting for its ring or recovering its store.
          startupProbe:
            httpGet: { path: /health/live, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 43200
          livenessProbe:
            httpGet: { path: /health/live, port: http, scheme: {{ $scheme }} }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /health/ready, port: http, scheme: {{ $scheme }} }
            initialDelaySeconds: {{ .Values.readinessDelaySeconds }}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 2
          resources: {{ toJson .Values.resources }}
          # No subPath, so that rotated secrets and certificates reach the running node.
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: config, mountPath: /etc/quorate/config, readOnly: true }
            - { name: cluster, mountPath: /etc/quorate/cluster, readOnly: true }
            - { name: operator, mountPath: /etc/quorate/operator, readOnly: true }
            {{- if .Values.tlsSecret }}
            - { name: tls, mountPath: /etc/quorate/tls, readOnly: true }
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ include "quorate.name" . }} }
        - name: cluster
          secret: { secretName: {{ quote .Values.clusterSecret }}, defaultMode: 0440 }
        # For `kubectl exec`. The pod has the cluster secret, so it has full access already.
        - name: operator
          secret: { secretName: {{ include "quorate.operatorSecret" . | quote }}, defaultMode: 0440, optional: true }
        {{- with .Values.tlsSecret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
{{- end }}
