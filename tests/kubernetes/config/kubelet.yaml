apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
# Only the test can reach this network.
authentication:
  anonymous: { enabled: true }
  webhook: { enabled: false }
authorization: { mode: AlwaysAllow }
clusterDNS: [10.200.0.1]
clusterDomain: cluster.local
volumePluginDir: /var/lib/plugins
oomScoreAdj: 0
# The host's swap, memory and disks are not the cluster's to manage.
failSwapOn: false
cgroupsPerQOS: false
enforceNodeAllocatable: []
localStorageCapacityIsolation: false
evictionHard: { memory.available: "0%" }
imageGCHighThresholdPercent: 100
