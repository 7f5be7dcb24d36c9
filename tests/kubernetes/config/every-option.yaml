# Turns on every optional part of the templates. It is validated, but never run.
replicas: 5
image: { tag: "1", pullSecrets: [registry] }
clusterSecret: "1"
tlsSecret: tls
operatorSecret: operator
config: 'log.format = "json"'
env: [{ name: QUORATE_WORKERS, value: "2" }]
storage: { size: 1Ti, className: fast }
resources:
  limits: { cpu: 2 }
autopilot: { minNodes: 4, removeDeadAfter: off }
scaleDown: { always: true }
backup:
  enabled: true
  s3Url: "s3://backups/a: b, #c"
  credentialsSecret: s3
  serviceAccountName: backup
  keySecret: key
  keepWithin: 30d
  deadlineSeconds: 1000000
redis: { databases: [0=sessions, "1=cache,independent-keys"], replicas: 3, scripts: false, tlsSecret: redis }
serviceMonitor:
  enabled: true
  labels: { release: prometheus }
  tokenSecret: prometheus
zoneSpread: DoNotSchedule
priorityClassName: high
podAnnotations: { note: "a: b" }
podLabels: { team: storage, app.kubernetes.io/name: ignored }
nodeSelector: { disk: ssd }
tolerations: [{ key: storage, operator: Exists }]
