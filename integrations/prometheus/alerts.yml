# Alerts for baton. They expect a job named baton: see docs/reference/monitoring.md.
groups:
  - name: baton
    rules:
      # The kinds that are left out have alerts below, or are a choice, as a mesh of two servers is.
      - alert: BatonProblem
        expr: max by (mesh, kind, severity, group, server) (baton_problem{kind!~"alarm|maintenance|notifications|quorum|rollout|service|silent|voters"}) > 0
        for: 2m
        annotations:
          summary: "{{ $labels.mesh }} has a problem of the kind {{ $labels.kind }}"
          description: "For its description and its fix, on any server: baton status"

      - alert: BatonDaemonDown
        expr: up{job="baton"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "baton on {{ $labels.instance }} does not answer"
          description: "Its services may still run. On that server: systemctl status baton"

      - alert: BatonNoLeader
        expr: max by (mesh) (baton_has_leader{mesh!=""}) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mesh }} has no leader"
          description: "Services keep running, but nothing can be deployed or rolled back. On any server: baton doctor"

      - alert: BatonServerSilent
        expr: max by (mesh) (baton_silent_members) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Servers of {{ $labels.mesh }} that do not answer the leader: {{ $value }}"
          description: "They count as out of service, and may block rollouts. On any server: baton doctor"

      - alert: BatonServiceDown
        expr: max by (mesh, group) (baton_group_down_members) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Servers of {{ $labels.group }} whose service is down: {{ $value }}"
          description: "No rollout or maintenance explains this. On any server: baton status"

      - alert: BatonUsersAffected
        expr: max by (mesh, group) (baton_group_alarms) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Requests to {{ $labels.group }} fail, or its service crashes again and again"
          description: "For the cause and the way back, on any server: baton status"

      - alert: BatonRolloutWaits
        expr: max by (mesh, group) (baton_rollout_state{state=~"paused|blocked"}) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The rollout on {{ $labels.group }} waits for a person"
          description: "The group may run two versions. On any server: baton rollout show -g {{ $labels.group }}"

      - alert: BatonRolledBack
        expr: |
          max by (mesh, group) (baton_rollout_state{state="rolled-back"}) == 1
          and time() - max by (mesh, group) (baton_rollout_end_timestamp_seconds) < 3600
        labels: { severity: info }
        annotations:
          summary: "The last rollout on {{ $labels.group }} was rolled back"
          description: "For the reason, on any server: baton rollout show -g {{ $labels.group }}"

      - alert: BatonMaintenanceFailed
        expr: max by (mesh) (baton_failed_maintenance_members) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Servers of {{ $labels.mesh }} whose maintenance has failed: {{ $value }}"
          description: "They stay out of service until a person returns them. On any server: baton status"

      - alert: BatonDiskLow
        expr: baton_disk_free_bytes < 1024 ^ 3
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B free for releases"
          description: "The next release may not fit. On that server: baton doctor"

      - alert: BatonNotificationsFail
        expr: baton_notification_failing == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot send notifications to {{ $labels.destination }}"
          description: "To try again, on that server: baton notify"
