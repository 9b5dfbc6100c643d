namespace: baton
name: mesh
version: 0.1.0
readme: README.md
authors:
  - The baton project
description: Deploys to your own servers without downtime and without a cluster manager, with baton.
license_file: LICENSE
repository: https://git.example.org/your-organization/baton
tags:
  - application
  - deployment
  - linux
build_ignore:
  - test
  - requirements.txt
  - .ansible-lint
