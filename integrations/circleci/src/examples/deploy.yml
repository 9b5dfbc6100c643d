description: >
  Build a directory, and deploy it to the servers of the group web. The context production has the variables BATON_REMOTE and
  BATON_KEY. The job downloads the version of baton that program names.
usage:
  version: 2.1
  orbs:
    baton: your-namespace/baton@1.0
  jobs:
    build:
      docker:
        - image: cimg/base:current
      steps:
        - checkout
        - run: make build
        - persist_to_workspace:
            root: .
            paths: [build]
  workflows:
    deploy:
      jobs:
        - build
        - baton/deploy:
            requires: [build]
            context: production
            # One deployment after the other.
            serial-group: deploy/production
            filters:
              branches:
                only: main
            group: web
            directory: build
            program: 0.5.0
