# Every alert of holdfast.rules.yml, once firing and once silent: promtool test rules holdfast.rules.test.yml
rule_files:
  - holdfast.rules.yml
evaluation_interval: 15s
tests:
  - name: HoldfastControlPlaneDown fires
    interval: 15s
    input_series:
      - series: 'holdfast_writable{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastControlPlaneDown
        exp_alerts:
          - exp_labels:
              severity: critical
            exp_annotations:
              summary: "No control plane takes writes; what runs goes on."
              runbook: docs/runbooks/control-plane-down.md
  - name: HoldfastControlPlaneDown is silent
    interval: 15s
    input_series:
      - series: 'holdfast_writable{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
      - series: 'holdfast_writable{instance="b:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastControlPlaneDown
        exp_alerts: []
  - name: HoldfastControlPlaneDown is silent when a server is upgraded, or scraped under another label
    interval: 15s
    input_series:
      - series: 'holdfast_writable{instance="a:7070", job="holdfast-server"}'
        values: '1x20 stale _x60'
      - series: 'holdfast_writable{instance="a:7070", job="holdfast-server", holdfast_cluster="1a"}'
        values: '_x20 1x60'
      - series: 'holdfast_writable{instance="b:7070", job="holdfast-server", holdfast_cluster="2b"}'
        values: '1x20 stale _x60'
      - series: 'holdfast_writable{instance="b:7070", job="holdfast-server", holdfast_cluster="2b", cluster="prod"}'
        values: '_x20 1x60'
    alert_rule_test:
      - eval_time: 15m
        alertname: HoldfastControlPlaneDown
        exp_alerts: []
  - name: HoldfastServerDown fires
    interval: 15s
    input_series:
      - series: 'up{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastServerDown
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "The server a:7070 does not answer."
              runbook: docs/runbooks/member-down.md
  - name: HoldfastServerDown is silent
    interval: 15s
    input_series:
      - series: 'up{instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastServerDown
        exp_alerts: []
  - name: HoldfastViewBehind fires
    interval: 15s
    input_series:
      - series: 'holdfast_view_behind_events{instance="a:7070", job="holdfast-server", view="apps"}'
        values: '3x60'
      - series: 'holdfast_view_checkpoint_event{instance="a:7070", job="holdfast-server", view="apps"}'
        values: '7x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastViewBehind
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7070
              job: holdfast-server
              view: apps
            exp_annotations:
              summary: "The view apps of a:7070 does not keep up: reads of it are old."
              runbook: docs/runbooks/views-behind.md
  - name: HoldfastViewBehind is silent
    interval: 15s
    input_series:
      - series: 'holdfast_view_behind_events{instance="a:7070", job="holdfast-server", view="apps"}'
        values: '3x60'
      - series: 'holdfast_view_checkpoint_event{instance="a:7070", job="holdfast-server", view="apps"}'
        values: '7+5x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastViewBehind
        exp_alerts: []
  - name: HoldfastViewQuarantined fires
    interval: 15s
    input_series:
      - series: 'holdfast_view_quarantined{instance="a:7070", job="holdfast-server", view="apps"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastViewQuarantined
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7070
              job: holdfast-server
              view: apps
            exp_annotations:
              summary: "The view apps of a:7070 was set aside: it stands still."
              runbook: docs/runbooks/views-behind.md
  - name: HoldfastViewQuarantined is silent
    interval: 15s
    input_series:
      - series: 'holdfast_view_quarantined{instance="a:7070", job="holdfast-server", view="apps"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastViewQuarantined
        exp_alerts: []
  - name: HoldfastDeployStuck fires
    interval: 15s
    input_series:
      - series: 'holdfast_deploy_overdue_seconds{instance="a:7070", job="holdfast-server"}'
        values: '0x20 0+15x80'
      - series: 'holdfast_leads{instance="a:7070", job="holdfast-server"}'
        values: '1x100'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastDeployStuck
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "A deploy is past its deadline and has not ended."
              runbook: docs/runbooks/deploy-stuck.md
  - name: HoldfastDeployStuck is silent
    interval: 15s
    input_series:
      - series: 'holdfast_deploy_overdue_seconds{instance="a:7070", job="holdfast-server"}'
        values: '0x60 2 0x40'
      - series: 'holdfast_leads{instance="a:7070", job="holdfast-server"}'
        values: '1x100'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastDeployStuck
        exp_alerts: []
  - name: HoldfastNoQuorum fires
    interval: 15s
    input_series:
      - series: 'holdfast_quorum{instance="a:7070", job="holdfast-server"}'
        values: '1x8 0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastNoQuorum
        exp_alerts:
          - exp_labels:
              severity: critical
            exp_annotations:
              summary: "No member hears a majority: nothing can be written."
              runbook: docs/runbooks/majority-lost.md
  - name: HoldfastNoQuorum is silent
    interval: 15s
    input_series:
      - series: 'holdfast_quorum{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
      - series: 'holdfast_quorum{instance="b:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastNoQuorum
        exp_alerts: []
  - name: HoldfastLeaderChanges fires
    interval: 15s
    input_series:
      - series: 'holdfast_leader_changes_total{instance="a:7070", job="holdfast-server"}'
        values: '1+1x120'
    alert_rule_test:
      - eval_time: 30m
        alertname: HoldfastLeaderChanges
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "The lead went from member to member more than three times in an hour."
              runbook: docs/runbooks/leader-lost.md
  - name: HoldfastLeaderChanges is silent
    interval: 15s
    input_series:
      - series: 'holdfast_leader_changes_total{instance="a:7070", job="holdfast-server"}'
        values: '1x60 2x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: HoldfastLeaderChanges
        exp_alerts: []
  - name: HoldfastReplicationLag fires
    interval: 15s
    input_series:
      - series: 'holdfast_member_behind_entries{instance="a:7070", job="holdfast-server", member="nod_1", name="two"}'
        values: '5000x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastReplicationLag
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7070
              job: holdfast-server
              member: nod_1
              name: two
            exp_annotations:
              summary: "A member does not keep up, as a:7070 sees it."
              runbook: docs/runbooks/replication-lag.md
  - name: HoldfastReplicationLag is silent
    interval: 15s
    input_series:
      - series: 'holdfast_member_behind_entries{instance="a:7070", job="holdfast-server", member="nod_1", name="two"}'
        values: '5000x10 0x60'
      - series: 'holdfast_read_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: '0.2x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastReplicationLag
        exp_alerts: []
  - name: HoldfastMemberSilent fires
    interval: 15s
    input_series:
      - series: 'holdfast_member_contact_age_seconds{instance="a:7070", job="holdfast-server", member="nod_1", name="two"}'
        values: '0+15x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastMemberSilent
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7070
              job: holdfast-server
              member: nod_1
              name: two
            exp_annotations:
              summary: "The member two was not heard by a:7070 for half a minute."
              runbook: docs/runbooks/member-down.md
  - name: HoldfastMemberSilent is silent
    interval: 15s
    input_series:
      - series: 'holdfast_member_contact_age_seconds{instance="a:7070", job="holdfast-server", member="nod_1", name="two"}'
        values: '0.4x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastMemberSilent
        exp_alerts: []
  - name: HoldfastClockWrong fires
    interval: 15s
    input_series:
      - series: 'holdfast_member_clock_offset_seconds{instance="a:7070", job="holdfast-server", member="nod_1", name="one"}'
        values: '0.002x60'
      - series: 'holdfast_member_clock_offset_seconds{instance="a:7070", job="holdfast-server", member="nod_2", name="two"}'
        values: '-7200x60'
      - series: 'holdfast_member_clock_offset_seconds{instance="b:7070", job="holdfast-server", member="nod_2", name="two"}'
        values: '-7200x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastClockWrong
        exp_alerts:
          - exp_labels:
              severity: warning
              member: nod_2
              name: two
            exp_annotations:
              summary: "The clock of the member two is off by 2h 0m 0s."
              runbook: docs/runbooks/clock-wrong.md
  - name: HoldfastClockWrong is silent
    interval: 15s
    input_series:
      - series: 'holdfast_member_clock_offset_seconds{instance="a:7070", job="holdfast-server", member="nod_2", name="two"}'
        values: '0x20 3600 0x40'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastClockWrong
        exp_alerts: []
  - name: HoldfastNodesApart fires
    interval: 15s
    input_series:
      - series: 'holdfast_nodes_apart{instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastNodesApart
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "Nodes hold plans that this log never made: nothing is pushed to them."
              runbook: docs/runbooks/nodes-apart.md
  - name: HoldfastNodesApart is silent
    interval: 15s
    input_series:
      - series: 'holdfast_nodes_apart{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastNodesApart
        exp_alerts: []
  - name: HoldfastLogDamaged fires
    interval: 15s
    input_series:
      - series: 'holdfast_log_damaged{instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastLogDamaged
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "The log of a:7070 was damaged and repaired: look at its disk."
              runbook: docs/runbooks/damaged-record.md
  - name: HoldfastLogDamaged is silent
    interval: 15s
    input_series:
      - series: 'holdfast_log_damaged{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastLogDamaged
        exp_alerts: []
  - name: HoldfastSecretsClosed fires
    interval: 15s
    input_series:
      - series: 'holdfast_secrets_closed{instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastSecretsClosed
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "No secret opens on a:7070: its master key is missing, or another one."
              runbook: docs/runbooks/secrets-closed.md
  - name: HoldfastSecretsClosed is silent
    interval: 15s
    input_series:
      - series: 'holdfast_secrets_closed{instance="a:7070", job="holdfast-server"}'
        values: '0x20 1x8 0x40'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastSecretsClosed
        exp_alerts: []
  - name: HoldfastDiskFilling fires
    interval: 15s
    input_series:
      - series: 'holdfast_disk_free_bytes{instance="a:7070", job="holdfast-server"}'
        values: '19x60'
      - series: 'holdfast_disk_size_bytes{instance="a:7070", job="holdfast-server"}'
        values: '100x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastDiskFilling
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "The disk of the log of a:7070 is more than four fifths full."
              runbook: docs/runbooks/disk-full.md
  - name: HoldfastDiskFilling is silent
    interval: 15s
    input_series:
      - series: 'holdfast_disk_free_bytes{instance="a:7070", job="holdfast-server"}'
        values: '21x60'
      - series: 'holdfast_disk_size_bytes{instance="a:7070", job="holdfast-server"}'
        values: '100x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastDiskFilling
        exp_alerts: []
  - name: HoldfastDiskFull fires
    interval: 15s
    input_series:
      - series: 'holdfast_disk_short{instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastDiskFull
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "The disk of the log of a:7070 is full: it refuses writes."
              runbook: docs/runbooks/disk-full.md
  - name: HoldfastDiskFull is silent
    interval: 15s
    input_series:
      - series: 'holdfast_disk_short{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastDiskFull
        exp_alerts: []
  - name: HoldfastDiskHangs fires
    interval: 15s
    input_series:
      - series: 'holdfast_disk_silent_seconds{instance="a:7070", job="holdfast-server"}'
        values: '0x38 1.5 16.5'
      - series: 'holdfast_disk_silent_seconds{instance="b:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastDiskHangs
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "The disk of the log of a:7070 does not answer: a write waits for it."
              runbook: docs/runbooks/disk-hangs.md
  - name: HoldfastDiskHangs is silent
    interval: 15s
    input_series:
      - series: 'holdfast_disk_silent_seconds{instance="a:7070", job="holdfast-server"}'
        values: '0x20 1.5x8 0x40'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastDiskHangs
        exp_alerts: []
  - name: HoldfastDiskSlow fires
    interval: 15s
    input_series:
      - series: 'holdfast_log_sync_seconds_bucket{instance="a:7070", job="holdfast-server", le="0.5"}'
        values: '0+98x100'
      - series: 'holdfast_log_sync_seconds_bucket{instance="a:7070", job="holdfast-server", le="1"}'
        values: '0+100x100'
      - series: 'holdfast_log_sync_seconds_bucket{instance="a:7070", job="holdfast-server", le="+Inf"}'
        values: '0+100x100'
      - series: 'holdfast_log_sync_seconds_bucket{instance="b:7070", job="holdfast-server", le="0.5"}'
        values: '0+100x100'
      - series: 'holdfast_log_sync_seconds_bucket{instance="b:7070", job="holdfast-server", le="1"}'
        values: '0+100x100'
      - series: 'holdfast_log_sync_seconds_bucket{instance="b:7070", job="holdfast-server", le="+Inf"}'
        values: '0+100x100'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastDiskSlow
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "The disk of the log of a:7070 is slow: one write of a hundred takes longer than half a second."
              runbook: docs/runbooks/disk-hangs.md
  - name: HoldfastDiskSlow is silent
    interval: 15s
    input_series:
      - series: 'holdfast_log_sync_seconds_bucket{instance="a:7070", job="holdfast-server", le="0.5"}'
        values: '0+100x20 2000+98x8 2784+100x60'
      - series: 'holdfast_log_sync_seconds_bucket{instance="a:7070", job="holdfast-server", le="1"}'
        values: '0+100x100'
      - series: 'holdfast_log_sync_seconds_bucket{instance="a:7070", job="holdfast-server", le="+Inf"}'
        values: '0+100x100'
    alert_rule_test:
      - eval_time: 15m
        alertname: HoldfastDiskSlow
        exp_alerts: []
  - name: HoldfastHostDiskFilling fires
    interval: 15s
    input_series:
      - series: 'holdfast_agent_disk_free_bytes{instance="a:7073", job="holdfast-agent"}'
        values: '19x60'
      - series: 'holdfast_agent_disk_size_bytes{instance="a:7073", job="holdfast-agent"}'
        values: '100x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastHostDiskFilling
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7073
              job: holdfast-agent
            exp_annotations:
              summary: "The disk of the host a:7073 is more than four fifths full."
              runbook: docs/runbooks/host-disk-full.md
  - name: HoldfastHostDiskFilling is silent
    interval: 15s
    input_series:
      - series: 'holdfast_agent_disk_free_bytes{instance="a:7073", job="holdfast-agent"}'
        values: '21x60'
      - series: 'holdfast_agent_disk_size_bytes{instance="a:7073", job="holdfast-agent"}'
        values: '100x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastHostDiskFilling
        exp_alerts: []
  - name: HoldfastHostDiskFull fires
    interval: 15s
    input_series:
      - series: 'holdfast_agent_disk_short{instance="a:7073", job="holdfast-agent"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastHostDiskFull
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7073
              job: holdfast-agent
            exp_annotations:
              summary: "The host a:7073 takes no new instances: its disk is full."
              runbook: docs/runbooks/host-disk-full.md
  - name: HoldfastHostDiskFull is silent
    interval: 15s
    input_series:
      - series: 'holdfast_agent_disk_short{instance="a:7073", job="holdfast-agent"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastHostDiskFull
        exp_alerts: []
  - name: HoldfastLogsNotDelivered fires
    interval: 15s
    input_series:
      - series: 'holdfast_agent_log_stalled_seconds{instance="a:7073", job="holdfast-agent", to="syslog+tcp://logs:514"}'
        values: '0+15x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastLogsNotDelivered
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7073
              job: holdfast-agent
              to: syslog+tcp://logs:514
            exp_annotations:
              summary: "syslog+tcp://logs:514 has taken no logs of the host a:7073 for five minutes."
              runbook: docs/runbooks/logs-not-delivered.md
  - name: HoldfastLogsNotDelivered is silent
    interval: 15s
    input_series:
      - series: 'holdfast_agent_log_stalled_seconds{instance="a:7073", job="holdfast-agent", to="syslog+tcp://logs:514"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastLogsNotDelivered
        exp_alerts: []
  - name: HoldfastFirewallDown fires
    interval: 15s
    input_series:
      - series: 'holdfast_agent_firewalled{instance="a:7073", job="holdfast-agent"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastFirewallDown
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7073
              job: holdfast-agent
            exp_annotations:
              summary: "The firewall rules of instances on a:7073 cannot be loaded: they may be open to each other."
              runbook: docs/runbooks/firewall-down.md
  - name: HoldfastFirewallDown is silent
    interval: 15s
    input_series:
      - series: 'holdfast_agent_firewalled{instance="a:7073", job="holdfast-agent"}'
        values: '0 0 1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastFirewallDown
        exp_alerts: []
  - name: HoldfastSnapshotOld fires
    interval: 15s
    input_series:
      - series: 'holdfast_snapshot_failed{instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 14m
        alertname: HoldfastSnapshotOld
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "Snapshots of a:7070 are not made: its next start takes longer and longer."
              runbook: docs/runbooks/snapshot-old.md
  - name: HoldfastSnapshotOld is silent
    interval: 15s
    input_series:
      - series: 'holdfast_snapshot_failed{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
      - series: 'holdfast_snapshot_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: '9999999x60'
      - series: 'holdfast_log_head_event{instance="a:7070", job="holdfast-server"}'
        values: '40000x60'
      - series: 'holdfast_snapshot_event{instance="a:7070", job="holdfast-server"}'
        values: '100x60'
    alert_rule_test:
      - eval_time: 14m
        alertname: HoldfastSnapshotOld
        exp_alerts: []
  - name: HoldfastAuditUnwritable fires
    interval: 15s
    input_series:
      - series: 'holdfast_audit_writable{instance="a:7070", job="holdfast-server"}'
        values: '1x8 0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastAuditUnwritable
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "a:7070 cannot write down what is attempted: it refuses guarded acts."
              runbook: docs/runbooks/audit-unwritable.md
  - name: HoldfastAuditUnwritable is silent
    interval: 15s
    input_series:
      - series: 'holdfast_audit_writable{instance="a:7070", job="holdfast-server"}'
        values: '0x2 1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastAuditUnwritable
        exp_alerts: []
  - name: HoldfastAuditFileTaken fires
    interval: 15s
    input_series:
      - series: 'holdfast_audit_missing_lines{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
      - series: 'holdfast_audit_files_taken_total{instance="a:7070", job="holdfast-server"}'
        values: '0x8 1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastAuditFileTaken
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "A file of the audit of a:7070 was moved, deleted or cut short under the server."
              runbook: docs/runbooks/audit-lines-missing.md
  - name: HoldfastAuditFileTaken fires for lines that are missing after a start
    interval: 15s
    input_series:
      - series: 'holdfast_audit_missing_lines{instance="a:7070", job="holdfast-server"}'
        values: '40x60'
      - series: 'holdfast_audit_files_taken_total{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastAuditFileTaken
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "A file of the audit of a:7070 was moved, deleted or cut short under the server."
              runbook: docs/runbooks/audit-lines-missing.md
  - name: HoldfastAuditFileTaken is silent
    interval: 15s
    input_series:
      - series: 'holdfast_audit_missing_lines{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
      - series: 'holdfast_audit_files_taken_total{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastAuditFileTaken
        exp_alerts: []
  - name: HoldfastAgentDown fires
    interval: 15s
    input_series:
      - series: 'holdfast_lease_age_seconds{instance="a:7070", job="holdfast-server", node="nod_2", name="host-1", role="agent"}'
        values: '0+15x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastAgentDown
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7070
              job: holdfast-server
              node: nod_2
              name: host-1
              role: agent
            exp_annotations:
              summary: "The agent of host-1 is silent: nothing new starts there, and what crashes stays down."
              runbook: docs/runbooks/agent-down.md
  - name: HoldfastAgentDown is silent
    interval: 15s
    input_series:
      - series: 'holdfast_lease_age_seconds{instance="a:7070", job="holdfast-server", node="nod_2", name="host-1", role="agent"}'
        values: '1.5x60'
      - series: 'holdfast_lease_age_seconds{instance="a:7070", job="holdfast-server", node="nod_2", name="host-1", role="edge"}'
        values: '0+15x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastAgentDown
        exp_alerts: []
  - name: HoldfastEdgeDown fires
    interval: 15s
    input_series:
      - series: 'holdfast_lease_age_seconds{instance="a:7070", job="holdfast-server", node="nod_2", name="host-1", role="edge"}'
        values: '0+15x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastEdgeDown
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7070
              job: holdfast-server
              node: nod_2
              name: host-1
              role: edge
            exp_annotations:
              summary: "The edge of host-1 is silent: if it is down, its clients cannot connect."
              runbook: docs/runbooks/edge-down.md
  - name: HoldfastEdgeDown is silent
    interval: 15s
    input_series:
      - series: 'holdfast_lease_age_seconds{instance="a:7070", job="holdfast-server", node="nod_2", name="host-1", role="edge"}'
        values: '1.5x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastEdgeDown
        exp_alerts: []
  - name: HoldfastBackendsLost fires
    interval: 15s
    input_series:
      - series: 'holdfast_edge_route_closed_total{instance="a:7072", job="holdfast-edge", route="rte_1"}'
        values: '0+2x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastBackendsLost
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7072
              route: rte_1
            exp_annotations:
              summary: "The edge a:7072 turns clients of rte_1 away: no backend accepts."
              runbook: docs/runbooks/backends-lost.md
  - name: HoldfastBackendsLost is silent
    interval: 15s
    input_series:
      - series: 'holdfast_edge_route_closed_total{instance="a:7072", job="holdfast-edge", route="rte_1"}'
        values: '4x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastBackendsLost
        exp_alerts: []
  - name: HoldfastNodeCutOff fires
    interval: 15s
    input_series:
      - series: 'holdfast_agent_control_age_seconds{instance="a:7073", job="holdfast-agent"}'
        values: '0+15x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastNodeCutOff
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7073
              job: holdfast-agent
            exp_annotations:
              summary: "a:7073 does not hear the control plane: it goes on with its last plan."
              runbook: docs/runbooks/node-cut-off.md
  - name: HoldfastNodeCutOff is silent
    interval: 15s
    input_series:
      - series: 'holdfast_agent_control_age_seconds{instance="a:7073", job="holdfast-agent"}'
        values: '2x60'
      - series: 'holdfast_edge_control_age_seconds{instance="a:7072", job="holdfast-edge"}'
        values: '2x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastNodeCutOff
        exp_alerts: []
  - name: HoldfastImagesMissing fires
    interval: 15s
    input_series:
      - series: 'holdfast_agent_pull_failures_total{instance="a:7073", job="holdfast-agent"}'
        values: '0+1x80'
    alert_rule_test:
      - eval_time: 15m
        alertname: HoldfastImagesMissing
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7073
              job: holdfast-agent
            exp_annotations:
              summary: "a:7073 cannot fetch images: deploys that need one wait."
              runbook: docs/runbooks/registry-gone.md
  - name: HoldfastImagesMissing is silent
    interval: 15s
    input_series:
      - series: 'holdfast_agent_pull_failures_total{instance="a:7073", job="holdfast-agent"}'
        values: '2x80'
    alert_rule_test:
      - eval_time: 15m
        alertname: HoldfastImagesMissing
        exp_alerts: []
  - name: HoldfastBackupFailing fires
    interval: 15s
    input_series:
      - series: 'holdfast_backup_failing{instance="a:7070", job="holdfast-server", step="backup"}'
        values: '1x60'
      - series: 'holdfast_leads{instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastBackupFailing
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7070
              job: holdfast-server
              step: backup
            exp_annotations:
              summary: "The step backup of backups fails."
              runbook: docs/runbooks/backup-failing.md
  - name: HoldfastBackupFailing is silent
    interval: 15s
    input_series:
      - series: 'holdfast_backup_failing{instance="a:7070", job="holdfast-server", step="backup"}'
        values: '1x60'
      - series: 'holdfast_leads{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastBackupFailing
        exp_alerts: []
  - name: HoldfastBackupOld fires
    interval: 15s
    input_series:
      - series: 'holdfast_backup_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: '180000+15x80'
    alert_rule_test:
      - eval_time: 15m
        alertname: HoldfastBackupOld
        exp_alerts:
          - exp_labels:
              severity: critical
            exp_annotations:
              summary: "The last backup is more than two days old."
              runbook: docs/runbooks/backup-failing.md
  - name: HoldfastBackupOld is silent
    interval: 15s
    input_series:
      - series: 'holdfast_backup_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: '80000+15x80'
    alert_rule_test:
      - eval_time: 15m
        alertname: HoldfastBackupOld
        exp_alerts: []
  - name: HoldfastArchiveOld fires
    interval: 15s
    input_series:
      - series: 'holdfast_archive_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: '300+15x60'
      - series: 'holdfast_leads{instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastArchiveOld
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "The log is not archived: what is written now would be lost with its disks."
              runbook: docs/runbooks/backup-failing.md
  - name: HoldfastArchiveOld is silent
    interval: 15s
    input_series:
      - series: 'holdfast_archive_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: '12x60'
      - series: 'holdfast_leads{instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastArchiveOld
        exp_alerts: []
  - name: HoldfastDrillOld fires
    interval: 15s
    input_series:
      - series: 'holdfast_backup_drill_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: '1300000x80'
    alert_rule_test:
      - eval_time: 15m
        alertname: HoldfastDrillOld
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "No backup was restored for a trial in two weeks."
              runbook: docs/runbooks/backup-failing.md
  - name: HoldfastDrillOld is silent
    interval: 15s
    input_series:
      - series: 'holdfast_backup_drill_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: '1000x80'
    alert_rule_test:
      - eval_time: 15m
        alertname: HoldfastDrillOld
        exp_alerts: []
  - name: HoldfastCertificateMissing fires
    interval: 15s
    input_series:
      - series: 'holdfast_certificate_hosts{instance="a:7070", job="holdfast-server", state="missing"}'
        values: '1x100'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastCertificateMissing
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "A host of an HTTP route has no certificate: HTTPS fails there."
              runbook: docs/runbooks/certificate-failing.md
  - name: HoldfastCertificateMissing is silent
    interval: 15s
    input_series:
      - series: 'holdfast_certificate_hosts{instance="a:7070", job="holdfast-server", state="missing"}'
        values: '0x100'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastCertificateMissing
        exp_alerts: []
  - name: HoldfastCertificateOrderFailing fires
    interval: 15s
    input_series:
      - series: 'holdfast_certificate_orders_failing{instance="a:7070", job="holdfast-server"}'
        values: '1x160'
    alert_rule_test:
      - eval_time: 35m
        alertname: HoldfastCertificateOrderFailing
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "Ordering or renewing a certificate keeps failing."
              runbook: docs/runbooks/certificate-failing.md
  - name: HoldfastCertificateOrderFailing is silent
    interval: 15s
    input_series:
      - series: 'holdfast_certificate_orders_failing{instance="a:7070", job="holdfast-server"}'
        values: '1x60 0x100'
    alert_rule_test:
      - eval_time: 35m
        alertname: HoldfastCertificateOrderFailing
        exp_alerts: []
  - name: HoldfastCertificateExpiring fires
    interval: 15s
    input_series:
      - series: 'holdfast_certificate_hosts{instance="a:7070", job="holdfast-server", state="expiring"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastCertificateExpiring
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "A certificate is in the last sixth of its lifetime and has not been replaced."
              runbook: docs/runbooks/certificate-failing.md
  - name: HoldfastCertificateExpiring is silent
    interval: 15s
    input_series:
      - series: 'holdfast_certificate_hosts{instance="a:7070", job="holdfast-server", state="expiring"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastCertificateExpiring
        exp_alerts: []
  - name: HoldfastCertificateAlmostExpired fires
    interval: 15s
    input_series:
      - series: 'holdfast_certificate_left_seconds{instance="a:7070", job="holdfast-server"}'
        values: '40000-15x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastCertificateAlmostExpired
        exp_alerts:
          - exp_labels:
              severity: critical
            exp_annotations:
              summary: "A certificate that is served expires within 12 hours, or has expired."
              runbook: docs/runbooks/certificate-failing.md
  - name: HoldfastCertificateAlmostExpired is silent
    interval: 15s
    input_series:
      - series: 'holdfast_certificate_left_seconds{instance="a:7070", job="holdfast-server"}'
        values: '172800-15x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastCertificateAlmostExpired
        exp_alerts: []
  - name: HoldfastWebhookSuspended fires
    interval: 15s
    input_series:
      - series: 'holdfast_webhooks_suspended{instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastWebhookSuspended
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "A webhook does not take what it is sent: it is tried every few minutes, and what is for it waits."
              runbook: docs/runbooks/webhook-suspended.md
  - name: HoldfastWebhookSuspended is silent
    interval: 15s
    input_series:
      - series: 'holdfast_webhooks_suspended{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastWebhookSuspended
        exp_alerts: []
  - name: HoldfastPublishedUnreviewed fires
    interval: 15s
    input_series:
      - series: 'holdfast_config_break_glass_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: '12+15x60'
      - series: 'holdfast_config_break_glass_age_seconds{instance="b:7070", job="holdfast-server"}'
        values: '12+15x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: HoldfastPublishedUnreviewed
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "A change of configuration was published by break-glass, without approval."
              runbook: docs/runbooks/published-unreviewed.md
  - name: HoldfastPublishedUnreviewed is silent
    interval: 15s
    input_series:
      - series: 'holdfast_config_break_glass_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: 'Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf'
      - series: 'holdfast_config_break_glass_age_seconds{instance="b:7070", job="holdfast-server"}'
        values: '3600+15x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: HoldfastPublishedUnreviewed
        exp_alerts: []
  - name: HoldfastReviewsLowered fires
    interval: 15s
    input_series:
      - series: 'holdfast_config_reviews_lowered_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: '12+15x60'
      - series: 'holdfast_config_reviews_lowered_age_seconds{instance="b:7070", job="holdfast-server"}'
        values: '12+15x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: HoldfastReviewsLowered
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "A namespace of configuration lets something through that had to be reviewed before."
              runbook: docs/runbooks/reviews-lowered.md
  - name: HoldfastReviewsLowered is silent
    interval: 15s
    input_series:
      - series: 'holdfast_config_reviews_lowered_age_seconds{instance="a:7070", job="holdfast-server"}'
        values: 'Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf'
      - series: 'holdfast_config_reviews_lowered_age_seconds{instance="b:7070", job="holdfast-server"}'
        values: '3600+15x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: HoldfastReviewsLowered
        exp_alerts: []
  - name: HoldfastWebhookWaiting fires
    interval: 15s
    input_series:
      - series: 'holdfast_webhook_events_waiting{instance="a:7070", job="holdfast-server"}'
        values: '2x100'
      - series: 'holdfast_webhook_sent_total{instance="a:7070", job="holdfast-server", outcome="arrived"}'
        values: '7x100'
      - series: 'holdfast_webhooks_suspended{instance="a:7070", job="holdfast-server"}'
        values: '0x100'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastWebhookWaiting
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "Events wait for a webhook, and none has arrived for a quarter of an hour."
              runbook: docs/runbooks/webhook-suspended.md
  - name: HoldfastWebhookWaiting is silent
    interval: 15s
    input_series:
      - series: 'holdfast_webhook_events_waiting{instance="a:7070", job="holdfast-server"}'
        values: '2x100'
      - series: 'holdfast_webhook_sent_total{instance="a:7070", job="holdfast-server", outcome="arrived"}'
        values: '0+1x100'
      - series: 'holdfast_webhooks_suspended{instance="a:7070", job="holdfast-server"}'
        values: '0x100'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastWebhookWaiting
        exp_alerts: []
  - name: HoldfastWebhookWaiting leaves it to the other alert when one is suspended
    interval: 15s
    input_series:
      - series: 'holdfast_webhook_events_waiting{instance="a:7070", job="holdfast-server"}'
        values: '2x100'
      - series: 'holdfast_webhook_sent_total{instance="a:7070", job="holdfast-server", outcome="arrived"}'
        values: '7x100'
      - series: 'holdfast_webhooks_suspended{instance="a:7070", job="holdfast-server"}'
        values: '1x100'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastWebhookWaiting
        exp_alerts: []
  - name: HoldfastRolloutPaused fires
    interval: 15s
    input_series:
      - series: 'holdfast_config_rollouts_paused{instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: HoldfastRolloutPaused
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "A release of configuration is paused: the clients that have it keep it until a user resumes or aborts it."
              runbook: docs/runbooks/rollout-paused.md
  - name: HoldfastRolloutPaused is silent
    interval: 15s
    input_series:
      - series: 'holdfast_config_rollouts_paused{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: HoldfastRolloutPaused
        exp_alerts: []
  - name: HoldfastConfigClientsUnwell fires
    interval: 15s
    input_series:
      - series: 'holdfast_config_clients_unwell{instance="a:7070", job="holdfast-server"}'
        values: '2x60'
    alert_rule_test:
      - eval_time: 14m
        alertname: HoldfastConfigClientsUnwell
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "Clients of configuration say that they are not well: some may go on with old values."
              runbook: docs/runbooks/old-configuration.md
  - name: HoldfastConfigClientsUnwell is silent
    interval: 15s
    input_series:
      - series: 'holdfast_config_clients_unwell{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 14m
        alertname: HoldfastConfigClientsUnwell
        exp_alerts: []
  - name: HoldfastNodeDown fires
    interval: 15s
    input_series:
      - series: 'holdfast_nodes_down{instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastNodeDown
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "A node is offline: its instances are replaced where there is room, except unique ones."
              runbook: docs/runbooks/host-lost.md
  - name: HoldfastNodeDown is silent
    interval: 15s
    input_series:
      - series: 'holdfast_nodes_down{instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastNodeDown
        exp_alerts: []
  - name: HoldfastSuspicion fires
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="scheduler.suspicion", instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastSuspicion
        exp_alerts:
          - exp_labels:
              severity: critical
              condition: scheduler.suspicion
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "Most nodes are silent at once: nothing is replaced until they return or are confirmed as lost."
              runbook: docs/runbooks/nodes-silent.md
  - name: HoldfastSuspicion is silent
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="scheduler.suspicion", instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastSuspicion
        exp_alerts: []
  - name: HoldfastOverlayPartition fires
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="overlay.partition", instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastOverlayPartition
        exp_alerts:
          - exp_labels:
              severity: critical
              condition: overlay.partition
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "Nodes that reach the control plane cannot reach each other."
              runbook: docs/runbooks/overlay-partition.md
  - name: HoldfastOverlayPartition is silent
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="overlay.partition", instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastOverlayPartition
        exp_alerts: []
  - name: HoldfastDrainStuck fires
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="drain.stuck", instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastDrainStuck
        exp_alerts:
          - exp_labels:
              severity: warning
              condition: drain.stuck
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "A drain cannot go on: its instances keep serving where they are."
              runbook: docs/runbooks/drain-stuck.md
  - name: HoldfastDrainStuck is silent
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="drain.stuck", instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastDrainStuck
        exp_alerts: []
  - name: HoldfastMoveLimit fires
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="scheduler.move_limit", instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastMoveLimit
        exp_alerts:
          - exp_labels:
              severity: critical
              condition: scheduler.move_limit
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "Too many instances were moved in one hour: those of offline nodes are not replaced."
              runbook: docs/runbooks/scheduler.md
  - name: HoldfastMoveLimit is silent
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="scheduler.move_limit", instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastMoveLimit
        exp_alerts: []
  - name: HoldfastReconcilerRestarted fires
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="scheduler.restarted", instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastReconcilerRestarted
        exp_alerts:
          - exp_labels:
              severity: warning
              condition: scheduler.restarted
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "A reconciler hung or panicked, and was restarted."
              runbook: docs/runbooks/scheduler.md
  - name: HoldfastReconcilerRestarted is silent
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="scheduler.restarted", instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastReconcilerRestarted
        exp_alerts: []
  - name: HoldfastDiskPressure fires
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="disk.pressure", instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastDiskPressure
        exp_alerts:
          - exp_labels:
              severity: warning
              condition: disk.pressure
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "A node is under disk pressure: it takes no new instances or volumes."
              runbook: docs/runbooks/host-disk-full.md
  - name: HoldfastDiskPressure is silent
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="disk.pressure", instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastDiskPressure
        exp_alerts: []
  - name: HoldfastVolumeBackupFailed fires
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="volume.backup_failed", instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastVolumeBackupFailed
        exp_alerts:
          - exp_labels:
              severity: warning
              condition: volume.backup_failed
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "The backup of a volume fails; holdfast volumes list says which."
              runbook: docs/runbooks/volume-backup-failed.md
  - name: HoldfastVolumeBackupFailed is silent
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="volume.backup_failed", instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastVolumeBackupFailed
        exp_alerts: []
  - name: HoldfastVolumeUnproven fires
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="volume.unproven", instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastVolumeUnproven
        exp_alerts:
          - exp_labels:
              severity: critical
              condition: volume.unproven
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "The backup of a volume failed its verification, or its last proven copy is too old."
              runbook: docs/runbooks/volume-backup-failed.md
  - name: HoldfastVolumeUnproven is silent
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="volume.unproven", instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastVolumeUnproven
        exp_alerts: []
  - name: HoldfastVolumeNearlyFull fires
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="volume.nearly_full", instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastVolumeNearlyFull
        exp_alerts:
          - exp_labels:
              severity: warning
              condition: volume.nearly_full
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "A volume is nearly full; holdfast volumes list says which."
              runbook: docs/runbooks/volume-full.md
  - name: HoldfastVolumeNearlyFull is silent
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="volume.nearly_full", instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastVolumeNearlyFull
        exp_alerts: []
  - name: HoldfastVolumeDamaged fires
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="volume.damaged", instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastVolumeDamaged
        exp_alerts:
          - exp_labels:
              severity: critical
              condition: volume.damaged
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "A volume is damaged: its instance is stopped until it is restored."
              runbook: docs/runbooks/restore-volume.md
  - name: HoldfastVolumeDamaged is silent
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="volume.damaged", instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastVolumeDamaged
        exp_alerts: []
  - name: HoldfastVolumeNodeLost fires
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="volume.node_lost", instance="a:7070", job="holdfast-server"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastVolumeNodeLost
        exp_alerts:
          - exp_labels:
              severity: critical
              condition: volume.node_lost
              instance: a:7070
              job: holdfast-server
            exp_annotations:
              summary: "A node with volumes is offline: their processes start nowhere else."
              runbook: docs/runbooks/node-with-volumes-lost.md
  - name: HoldfastVolumeNodeLost is silent
    interval: 15s
    input_series:
      - series: 'holdfast_alert_raised{condition="volume.node_lost", instance="a:7070", job="holdfast-server"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastVolumeNodeLost
        exp_alerts: []
