description: >
  Deploy the checkout to the group web, whose servers build it. The context production has the variables BATON_REMOTE and
  BATON_KEY. The job downloads the version of baton that program names.
usage:
  version: 2.1
  orbs:
    baton: your-namespace/baton@1.0
  workflows:
    deploy:
      jobs:
        - baton/deploy:
            context: production
            # One deployment after the other.
            serial-group: deploy/production
            filters:
              branches:
                only: main
            group: web
            project: .
            queue: true
            program: 0.8.0
