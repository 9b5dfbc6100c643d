description: >
  Restart nginx on all servers. The jobs start at the same time, and the servers take turns. The project has an SSH key for the user
  deploy, and the context production has the host keys of the servers in KNOWN_HOSTS, encoded with base64.
usage:
  version: 2.1
  orbs:
    baton: your-namespace/baton@1.0
  jobs:
    restart:
      parameters:
        server:
          type: string
      docker:
        - image: cimg/base:current
      steps:
        - add_ssh_keys
        - run: echo "$KNOWN_HOSTS" | base64 --decode >> ~/.ssh/known_hosts
        - baton/guard:
            host: deploy@<< parameters.server >>.example.org
            sudo: true
            group: web
            command: systemctl restart nginx
  workflows:
    maintenance:
      jobs:
        - restart:
            context: production
            matrix:
              parameters:
                server: [web1, web2]
