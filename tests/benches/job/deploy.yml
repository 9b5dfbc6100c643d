---
# A rolling deployment with the same order and waiting times as baton's: all servers get the files first, and one server goes alone.
- name: Copy the release
  hosts: web
  gather_facts: false
  tasks:
    - name: Send the changed files, and link the others
      ansible.posix.synchronize:
        src: /root/build/
        dest: /srv/releases/{{ version }}/
        compress: false
        rsync_opts: [--link-dest=/srv/current/]

- name: Restart the servers
  hosts: web
  gather_facts: false
  serial: [1, 2]
  max_fail_percentage: 0
  tasks:
    - name: Drain the server
      community.general.haproxy:
        state: disabled
        drain: true
        wait: true
        wait_interval: 1
        backend: web
        host: "{{ inventory_hostname }}"
        socket: /run/haproxy/admin.sock
      delegate_to: lb1

    - name: Switch the release
      ansible.builtin.file:
        src: /srv/releases/{{ version }}
        dest: /srv/current
        state: link
        follow: false

    - name: Restart the service
      ansible.builtin.systemd:
        name: shop
        state: restarted

    - name: Wait until it is ready
      ansible.builtin.uri:
        url: http://127.0.0.1:8000/ready
      register: probe
      until: probe.status == 200
      retries: 60
      delay: 1

    - name: Put the server into use
      community.general.haproxy:
        state: enabled
        wait: true
        wait_interval: 1
        backend: web
        host: "{{ inventory_hostname }}"
        socket: /run/haproxy/admin.sock
      delegate_to: lb1

    - name: Let it prove itself
      ansible.builtin.pause:
        seconds: "{{ min_healthy }}"

    - name: See that it is still ready
      ansible.builtin.uri:
        url: http://127.0.0.1:8000/ready
