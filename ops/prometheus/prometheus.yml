# A sample configuration with the job names that the alerts and the dashboard expect.
# Several clusters: give the targets of each a label `cluster` (static_configs: labels), and alerts name it. Without one they
# are distinguished by `holdfast_cluster`, which servers add.
# Servers, agents and edges serve metrics on loopback: run this on each machine, or forward the ports.
# Agents and edges show routes and instances only with their token: see "The token for metrics" in docs/operations/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - holdfast.rules.yml
scrape_configs:
  - job_name: holdfast-server
    static_configs:
      - targets: ["127.0.0.1:7070"]
  - job_name: holdfast-edge
    authorization:
      credentials_file: /etc/prometheus/holdfast-edge-token
    static_configs:
      - targets: ["127.0.0.1:7072"]
  - job_name: holdfast-agent
    authorization:
      credentials_file: /etc/prometheus/holdfast-agent-token
    static_configs:
      - targets: ["127.0.0.1:7073"]
