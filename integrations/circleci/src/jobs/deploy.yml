description: >
  Deploy the checkout or a directory of the workspace, and wait until all servers of the group run it. Give the job a context with the variables
  BATON_REMOTE and BATON_KEY.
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
    description: Directory with finished files and their baton.toml, instead of a project.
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
docker:
  - image: cimg/base:current
steps:
  - when:
      condition: << parameters.project >>
      steps:
        - checkout
  - when:
      condition: << parameters.directory >>
      steps:
        - attach_workspace:
            at: .
  - rollout:
      group: << parameters.group >>
      project: << parameters.project >>
      approval: << parameters.approval >>
      directory: << parameters.directory >>
      version: << parameters.version >>
      service: << parameters.service >>
      timeout: << parameters.timeout >>
      wait: << parameters.wait >>
      queue: << parameters.queue >>
      program: << parameters.program >>
      sha256: << parameters.sha256 >>
      environment: << parameters.environment >>
      rollback: << parameters.rollback >>
