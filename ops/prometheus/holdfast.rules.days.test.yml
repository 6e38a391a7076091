# Alerts that take a day, evaluated less often: promtool test rules holdfast.rules.days.test.yml
rule_files:
  - holdfast.rules.yml
evaluation_interval: 5m
tests:
  - name: HoldfastControlPlaneDown fires for a cluster that is gone, while another lives
    interval: 4m
    input_series:
      - series: 'holdfast_writable{instance="a:7070", job="holdfast-server", cluster="prod", holdfast_cluster="1a"}'
        values: '1x8 stale _x400'
      - series: 'holdfast_writable{instance="b:7070", job="holdfast-server", cluster="prod", holdfast_cluster="1a"}'
        values: '1x8 stale _x400'
      - series: 'holdfast_writable{instance="a:7070", job="holdfast-server", cluster="staging", holdfast_cluster="2b"}'
        values: '1x400'
    alert_rule_test:
      - eval_time: 20h
        alertname: HoldfastControlPlaneDown
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: prod
              holdfast_cluster: 1a
            exp_annotations:
              summary: "No server accepts writes; running instances are not affected."
              runbook: docs/runbooks/control-plane-down.md
  - name: HoldfastBackupNone fires
    interval: 4m
    input_series:
      - series: 'holdfast_leads{instance="a:7070", job="holdfast-server"}'
        values: '1x400'
    alert_rule_test:
      - eval_time: 25h
        alertname: HoldfastBackupNone
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "This cluster has never been backed up."
              runbook: docs/runbooks/backup-failing.md
  - name: HoldfastBackupNone is silent
    interval: 4m
    input_series:
      - series: 'holdfast_leads{instance="a:7070", job="holdfast-server"}'
        values: '1x400'
      - series: 'holdfast_backup_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: '60x400'
    alert_rule_test:
      - eval_time: 25h
        alertname: HoldfastBackupNone
        exp_alerts: []
