description: >
  Configuration of a rollback pipeline, which the rollback button of CircleCI starts. The servers still have the earlier release, so
  nothing is built.
usage:
  version: 2.1
  orbs:
    baton: your-namespace/baton@1.0
  jobs:
    rollback:
      docker:
        - image: cimg/base:current
      steps:
        - baton/rollout:
            group: << pipeline.deploy.component_name >>
            environment: << pipeline.deploy.environment_name >>
            version: << pipeline.deploy.target_version >>
            rollback: true
            program: 0.8.0
  workflows:
    rollback:
      jobs:
        - rollback:
            context: production
