# Run with: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
tests:
  - name: a daemon that does not answer
    interval: 1m
    input_series:
      - { series: 'up{job="baton", instance="web1:7404"}', values: 0x10 }
      - { series: 'up{job="baton", instance="web2:7404"}', values: 1 0 0 1x7 }
    alert_rule_test:
      - { alertname: BatonDaemonDown, eval_time: 4m }
      - alertname: BatonDaemonDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: "warning", job: "baton", instance: "web1:7404" }
            exp_annotations:
              summary: "baton on web1:7404 does not answer"
              description: "Its services may still run. On that server: systemctl status baton"
  - name: no server knows a leader; one isolated server is not enough
    interval: 1m
    input_series:
      - { series: 'baton_has_leader{mesh="acme", instance="a"}', values: 0x10 }
      - { series: 'baton_has_leader{mesh="acme", instance="b"}', values: 1x4 0x5 }
    alert_rule_test:
      - { alertname: BatonNoLeader, eval_time: 6m }
      - alertname: BatonNoLeader
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: "critical", mesh: "acme" }
            exp_annotations:
              summary: "acme has no leader"
              description: "Services keep running, but nothing can be deployed or rolled back. On any server: baton doctor"
  - name: a silent server, across a change of the leader
    interval: 1m
    input_series:
      - { series: 'baton_silent_members{mesh="acme", instance="a"}', values: 1x2 stale }
      - { series: 'baton_silent_members{mesh="acme", instance="b"}', values: _x3 2x7 }
    alert_rule_test:
      - { alertname: BatonServerSilent, eval_time: 4m }
      - alertname: BatonServerSilent
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: "warning", mesh: "acme" }
            exp_annotations:
              summary: "Servers of acme that do not answer the leader: 2"
              description: "They count as out of service, and may block rollouts. On any server: baton doctor"
  - name: a service that is down
    interval: 1m
    input_series:
      - { series: 'baton_group_down_members{mesh="acme", group="web"}', values: 1x10 }
    alert_rule_test:
      - { alertname: BatonServiceDown, eval_time: 1m }
      - alertname: BatonServiceDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: "critical", mesh: "acme", group: "web" }
            exp_annotations:
              summary: "Servers of web whose service is down: 1"
              description: "No rollout or maintenance explains this. On any server: baton status"
  - name: a rollout that is blocked and then paused
    interval: 1m
    input_series:
      - { series: 'baton_rollout_state{mesh="acme", group="web", state="blocked"}', values: 1x8 0x11 }
      - { series: 'baton_rollout_state{mesh="acme", group="web", state="paused"}', values: 0x8 1x11 }
    alert_rule_test:
      - { alertname: BatonRolloutWaits, eval_time: 14m }
      - alertname: BatonRolloutWaits
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: "warning", mesh: "acme", group: "web" }
            exp_annotations:
              summary: "The rollout on web waits for a person"
              description: "The group may run two versions. On any server: baton rollout show -g web"
  - name: a rollback, for one hour
    interval: 1m
    input_series:
      - { series: 'baton_rollout_state{mesh="acme", group="web", state="rolled-back"}', values: 1x70 }
      - { series: 'baton_rollout_end_timestamp_seconds{mesh="acme", group="web"}', values: 0x70 }
    alert_rule_test:
      - { alertname: BatonRolledBack, eval_time: 61m }
      - alertname: BatonRolledBack
        eval_time: 59m
        exp_alerts:
          - exp_labels: { severity: "info", mesh: "acme", group: "web" }
            exp_annotations:
              summary: "The last rollout on web was rolled back"
              description: "For the reason, on any server: baton rollout show -g web"
  - name: maintenance that has failed
    interval: 1m
    input_series:
      - { series: 'baton_failed_maintenance_members{mesh="acme"}', values: 1x10 }
    alert_rule_test:
      - { alertname: BatonMaintenanceFailed, eval_time: 4m }
      - alertname: BatonMaintenanceFailed
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: "warning", mesh: "acme" }
            exp_annotations:
              summary: "Servers of acme whose maintenance has failed: 1"
              description: "They stay out of service until a person returns them. On any server: baton status"
  - name: a problem that two voters know, in a mesh of two servers
    interval: 1m
    input_series:
      - { series: 'baton_problem{mesh="acme", instance="a", kind="site", severity="critical", group="web"}', values: 1x5 }
      - { series: 'baton_problem{mesh="acme", instance="b", kind="site", severity="critical", group="web"}', values: 1x5 }
      - { series: 'baton_problem{mesh="acme", instance="a", kind="voters", severity="warning"}', values: 1x5 }
    alert_rule_test:
      - { eval_time: 1m, alertname: BatonProblem, exp_alerts: [] }
      - eval_time: 3m
        alertname: BatonProblem
        exp_alerts:
          - exp_labels: { mesh: acme, kind: site, severity: critical, group: web }
            exp_annotations:
              summary: "acme has a problem of the kind site"
              description: "For its description and its fix, on any server: baton status"

  - name: a disk that is nearly full
    interval: 1m
    input_series:
      - { series: 'baton_disk_free_bytes{instance="web1:7404"}', values: 536870912x15 }
      - { series: 'baton_disk_free_bytes{instance="web2:7404"}', values: 1073741824x15 }
    alert_rule_test:
      - { alertname: BatonDiskLow, eval_time: 9m }
      - alertname: BatonDiskLow
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: "warning", instance: "web1:7404" }
            exp_annotations:
              summary: "web1:7404 has 512MiB free for releases"
              description: "The next release may not fit. On that server: baton doctor"
  - name: a destination that fails
    interval: 1m
    input_series:
      - { series: 'baton_notification_failing{instance="web1:7404", destination="chat"}', values: 1x15 }
    alert_rule_test:
      - { alertname: BatonNotificationsFail, eval_time: 9m }
      - alertname: BatonNotificationsFail
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: "warning", instance: "web1:7404", destination: "chat" }
            exp_annotations:
              summary: "web1:7404 cannot send notifications to chat"
              description: "To try again, on that server: baton notify"
