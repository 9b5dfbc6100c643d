description: >
  Wait until the other servers can do without a server, take it out of its load balancers, and run a command on it. If the command
  fails, the server stays out of service until `baton return`.
parameters:
  command:
    type: string
    description: Command for `/bin/sh -e` on the server. `baton status` shows it, so it must contain no secret.
  host:
    type: string
    default: ''
    description: >
      Server to reach over SSH, as USER@HOST. The job needs add_ssh_keys and the host key. Without it, the job must run on a server
      of the mesh, in a self-hosted runner.
  sudo:
    type: boolean
    default: false
    description: Set this to true if the user is not root. sudo must not ask for a password.
  group:
    type: string
    default: ''
    description: Refuse to run the command if the server is not in this group.
  timeout:
    type: string
    default: 30m
    description: How long to wait for the permit.
steps:
  - run:
      name: Maintenance << parameters.host >>
      # The timeout of baton ends the wait.
      no_output_timeout: 5h
      environment:
        BATON_COMMAND: << parameters.command >>
        BATON_HOST: << parameters.host >>
        BATON_SUDO: << parameters.sudo >>
        BATON_GROUP: << parameters.group >>
        BATON_TIMEOUT: << parameters.timeout >>
      command: <<include(scripts/guard.sh)>>
