# Fits the chart on one busy machine, and shortens its waits.
clusterSecret: cluster
onePerMachine: false
readinessDelaySeconds: 5
autopilot: { joinDelay: 2s }
resources:
  requests: { cpu: 100m, memory: 128Mi }
config: |
  workers = 1
  shards = 1
  busy_poll = false
  any_filesystem = true
  http.leave_ms = 1000
