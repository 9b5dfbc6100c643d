description: >
  Deploy a project or a directory, and wait until all servers of the group run it. The variables BATON_REMOTE and BATON_KEY come from a context.
  Later steps get the result in BATON_RESULT, BATON_MESSAGE, BATON_RELEASE and BATON_ROLLOUT.
parameters:
  group:
    type: string
    description: Group of servers to deploy to.
  project:
    type: string
    default: ''
    description: Directory of the checkout that has the baton.toml, such as ".". A server runs its [build].
  directory:
    type: string
    default: ''
    description: >
      Directory with finished files and their baton.toml, instead of a project. Without either, the servers go back to the release of this version.
  version:
    type: string
    default: ''
    description: Version of the release. By default the commit.
  service:
    type: string
    default: ''
    description: Service that the release is for, instead of the one in baton.toml.
  timeout:
    type: string
    default: 50m
    description: How long to wait. The rollout continues after this time. Some plans of CircleCI end a job after one hour.
  wait:
    type: boolean
    default: true
    description: Set this to false to end the step as soon as the rollout has started.
  queue:
    type: boolean
    default: false
    description: Set this to true to wait for other deployments of the group, in order, instead of ending with the result conflict.
  approval:
    type: enum
    enum: [fail, pause, promote]
    default: fail
    description: At an awaited approval, "fail" fails the job, and "pause" lets it succeed. "promote" deploys nothing, and gives that approval.
  program:
    type: string
    default: ''
    description: Version of baton to download, or path or URL of the program. Without it, baton must be on the PATH.
  sha256:
    type: string
    default: ''
    description: SHA-256 checksum of the program, or of the .tar.gz of a version. A URL needs one.
  environment:
    type: string
    default: production
    description: Environment in the list of deployments of CircleCI. If it is empty, the deployment is not listed there.
  rollback:
    type: boolean
    default: false
    description: Set this to true in a rollback pipeline, so that CircleCI lists the deployment as a rollback.
steps:
  - run:
      name: Announce the deployment to CircleCI
      environment:
        BATON_GROUP: << parameters.group >>
        BATON_VERSION: << parameters.version >>
        BATON_ENVIRONMENT: << parameters.environment >>
        BATON_APPROVAL: << parameters.approval >>
        BATON_ROLLBACK: << parameters.rollback >>
        BATON_OUTPUT: /tmp/baton-<< parameters.group >>.env
      command: <<include(scripts/announce.sh)>>
  # The last upload makes the next one a patch.
  - restore_cache:
      keys:
        - baton-<< parameters.group >>-
  - run:
      name: Deploy to << parameters.group >>
      # The timeout of baton ends the wait.
      no_output_timeout: 5h
      environment:
        BATON_GROUP: << parameters.group >>
        BATON_PROJECT: << parameters.project >>
        BATON_APPROVAL: << parameters.approval >>
        BATON_DIRECTORY: << parameters.directory >>
        BATON_VERSION: << parameters.version >>
        BATON_SERVICE: << parameters.service >>
        BATON_TIMEOUT: << parameters.timeout >>
        BATON_WAIT: << parameters.wait >>
        BATON_QUEUE: << parameters.queue >>
        BATON_PROGRAM: << parameters.program >>
        BATON_SHA256: << parameters.sha256 >>
        BATON_OUTPUT: /tmp/baton-<< parameters.group >>.env
      command: <<include(scripts/deploy.sh)>>
  - save_cache:
      key: baton-<< parameters.group >>-{{ epoch }}
      paths:
        - ~/.cache/baton/uploads
  - run:
      name: Report the result to CircleCI
      when: always
      environment:
        BATON_GROUP: << parameters.group >>
        BATON_ENVIRONMENT: << parameters.environment >>
        BATON_OUTPUT: /tmp/baton-<< parameters.group >>.env
      command: <<include(scripts/report.sh)>>
