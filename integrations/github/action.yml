name: baton deploy
description: Deploy a project to your own servers without downtime, and wait until all of them run it.
branding:
  icon: upload-cloud
  color: blue

inputs:
  remote:
    description: Server that takes the release, as HOST or HOST:PORT. Separate several by commas.
    required: true
  key:
    description: Key that `baton key new` has printed. Store it as a secret.
    required: true
  group:
    description: Group of servers to deploy to.
    required: true
  project:
    description: Directory of the checkout that has the baton.toml, such as ".". A server runs its [build].
    default: ''
  directory:
    description: >-
      Directory with finished files and their baton.toml, instead of a project. Without either, the servers go back to the release `version`.
    default: ''
  version:
    description: Version of the release.
    default: ${{ github.sha }}
  service:
    description: Service that the release is for, instead of the one in baton.toml.
    default: ''
  timeout:
    description: How long to wait. The rollout continues after this time.
    default: 1h
  wait:
    description: Set this to false to end the step as soon as the rollout has started.
    default: 'true'
  queue:
    description: Set this to true to wait for other deployments of the group, in order, instead of ending with the result conflict.
    default: 'false'
  approval:
    description: At an awaited approval, "fail" fails the job, and "pause" lets it succeed. "promote" deploys nothing, and gives that approval.
    default: fail
  program:
    description: Version of baton to download, or path or URL of the program. Without it, the runner must have baton on its PATH.
    default: ''
  sha256:
    description: SHA-256 checksum of the program, or of the .tar.gz of a version. A URL needs one.
    default: ''

outputs:
  version:
    description: Version of the release.
    value: ${{ steps.deploy.outputs.BATON_RELEASE }}
  rollout:
    description: Id of the rollout, such as r7. Empty if none has started.
    value: ${{ steps.deploy.outputs.BATON_ROLLOUT }}
  result:
    description: >-
      One of done, started, awaits-approval, refused, rolled-back, paused, conflict, no-quorum, timeout, frozen, rollback-incomplete and error.
    value: ${{ steps.deploy.outputs.BATON_RESULT }}
  message:
    description: Result as a sentence, with the reason of a failure.
    value: ${{ steps.deploy.outputs.BATON_MESSAGE }}

runs:
  using: composite
  steps:
    # The last upload makes the next one a patch. In a public repository, any pull request could read those files.
    - name: Keep the last upload
      if: github.event.repository.private && (inputs.project || inputs.directory)
      uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
      with:
        path: ~/.cache/baton/uploads
        key: baton-${{ inputs.group }}-${{ github.run_id }}-${{ github.run_attempt }}
        restore-keys: baton-${{ inputs.group }}-
    - name: Deploy
      id: deploy
      shell: bash
      env:
        BATON_REMOTE: ${{ inputs.remote }}
        BATON_KEY: ${{ inputs.key }}
        BATON_GROUP: ${{ inputs.group }}
        BATON_PROJECT: ${{ inputs.project }}
        BATON_APPROVAL: ${{ inputs.approval }}
        BATON_DIRECTORY: ${{ inputs.directory }}
        BATON_VERSION: ${{ inputs.version }}
        BATON_SERVICE: ${{ inputs.service }}
        BATON_TIMEOUT: ${{ inputs.timeout }}
        BATON_WAIT: ${{ inputs.wait }}
        BATON_QUEUE: ${{ inputs.queue }}
        BATON_PROGRAM: ${{ inputs.program }}
        BATON_SHA256: ${{ inputs.sha256 }}
        ACTION_REPOSITORY: ${{ github.action_repository }}
      run: |
        export BATON_RELEASES="${BATON_RELEASES:-${ACTION_REPOSITORY:+$GITHUB_SERVER_URL/$ACTION_REPOSITORY/releases}}"
        export BATON_OUTPUT="$GITHUB_OUTPUT" BATON_SUMMARY="$GITHUB_STEP_SUMMARY"
        # The log contains the last lines of a failed service. The runner must not take them for its own commands.
        token=$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')
        echo "::stop-commands::$token"
        code=0
        "$GITHUB_ACTION_PATH/../ci/deploy.sh" || code=$?
        echo "::$token::"
        if [ "$code" != 0 ]; then
          message=$(sed -n 's/^BATON_MESSAGE=//p' "$GITHUB_OUTPUT")
          echo "::error title=baton::${message//'%'/%25}"
        fi
        exit "$code"
