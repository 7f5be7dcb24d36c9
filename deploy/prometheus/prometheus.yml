# Example configuration for three nodes that serve HTTP on port 7680. See docs/reference/metrics.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # One job per cluster or region. The alert rules apply to all jobs whose names start with `quorate`.
  - job_name: quorate
    # If the nodes use TLS:
    # scheme: https
    # tls_config:
    #   ca_file: /etc/quorate/certs/ca.crt
    # If the cluster has users:
    # authorization:
    #   credentials_file: /etc/prometheus/quorate.token
    static_configs:
      # Set `instance` to the node's name, so that alerts and the dashboard show names instead of addresses.
      - targets: ["10.0.0.1:7680"]
        labels: { instance: n1 }
      - targets: ["10.0.0.2:7680"]
        labels: { instance: n2 }
      - targets: ["10.0.0.3:7680"]
        labels: { instance: n3 }
