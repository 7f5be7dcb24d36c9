# For HTTP, and for a client's first connection.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "quorate.labels" (list . "client") | nindent 4 }}
spec:
  selector:
    {{- include "quorate.selector" (list . "node") | nindent 4 }}
  ports:
    - { name: rpc, port: 7601, targetPort: rpc }
    - { name: http, port: 7680, targetPort: http }
---
# Gives each pod a DNS name, which it needs before it can join and become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-nodes
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "quorate.labels" (list . "node") | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" (list . "node") | nindent 4 }}
  ports:
    - { name: rpc, port: 7601, targetPort: rpc }
    - { name: http, port: 7680, targetPort: http }
