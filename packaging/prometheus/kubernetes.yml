# Sample Prometheus configuration that discovers the pods of ../kubernetes. Prometheus runs in the
# namespace `monitoring`, with a service account that may list and watch pods. Debian's build lacks
# this discovery. See docs/operations/deployment.md.
#
# The rules in alerts.yml expect one job per mesh, with a name that starts with "weft".
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # daemonset.yaml and voters.yaml
  - job_name: weft
    # Keeps Weft's `namespace` and `region` labels if a target has labels with those names.
    honor_labels: true
    authorization:
      # A copy of `token` in the mesh's Secret.
      credentials_file: /etc/prometheus/weft-token
    kubernetes_sd_configs:
      - role: pod
        namespaces:
          names: [weft]
    relabel_configs: &agents
      # A pod whose sidecar is still starting is pending. One that has ended stays listed.
      - action: keep
        source_labels:
          - __meta_kubernetes_pod_container_name
          - __meta_kubernetes_pod_container_port_number
          - __meta_kubernetes_pod_phase
        regex: weft;7980;(Pending|Running)
      - source_labels: [__meta_kubernetes_pod_name]
        target_label: instance

  # sidecar.yaml
  - job_name: weft-shop
    honor_labels: true
    authorization:
      credentials_file: /etc/prometheus/weft-shop-token
    kubernetes_sd_configs:
      - role: pod
        selectors:
          - role: pod
            label: weft-mesh=shop
    relabel_configs: *agents
