# Sample Prometheus configuration for Weft in two regions. See docs/operations/deployment.md, and
# kubernetes.yml for pods.
#
# The rules in alerts.yml expect one job per mesh, with a name that starts with "weft".
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: weft-eu
    # Keeps Weft's `namespace` and `region` labels if a target has labels with those names.
    honor_labels: true
    authorization:
      # A copy of the peers' `http-token-file`.
      credentials_file: /etc/prometheus/weft-token
    static_configs:
      # Admin interfaces, by IP address: Weft rejects requests for a host name.
      - targets: ["192.0.2.11:7980", "192.0.2.12:7980", "192.0.2.13:7980"]

  - job_name: weft-us
    honor_labels: true
    authorization:
      credentials_file: /etc/prometheus/weft-token
    static_configs:
      - targets: ["198.51.100.11:7980", "198.51.100.12:7980"]
