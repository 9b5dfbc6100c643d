#!/usr/bin/env bats
# Tests the scripts of the orb. integrations/test runs this file.
# Each test has its own variables, and single quotes keep text for another shell.
# shellcheck disable=SC2016,SC2030,SC2031

setup() {
  scripts=$BATS_TEST_DIRNAME/../src/scripts
  cd "$BATS_TEST_TMPDIR" || return
  mkdir bin
  # Each of these programs records its arguments in a file of its name.
  for program in circleci baton sudo ssh; do
    printf '#!/bin/sh\nprintf "[%%s]" "$@" >%s\nexit "${EXIT_CODE:-0}"\n' "$program" >"bin/$program"
  done
  chmod +x bin/*
  export PATH=$PWD/bin:$PATH BASH_ENV=$PWD/bash_env CIRCLE_SHA1=c0ffee
  export BATON_GROUP=web BATON_ENVIRONMENT=production BATON_ROLLBACK=0 BATON_OUTPUT=$PWD/output
  export BATON_REMOTE=web1 BATON_KEY=btk1.test BATON_PROGRAM=$BATS_TEST_DIRNAME/../../conformance/baton
}

step() {
  bash -eo pipefail "$scripts/$1.sh"
}

@test "a marker has the group and the commit, which the rollback button passes back" {
  step announce
  [ "$(cat circleci)" = "[run][release][plan][baton-production-web][--environment-name=production][--component-name=web][--target-version=c0ffee]" ]
}

@test "a rollback is marked as one" {
  BATON_ROLLBACK=1 BATON_VERSION=v1 step announce
  [[ $(cat circleci) == *"[--target-version=v1][--rollback]" ]]
}

@test "without an environment, there is no marker" {
  export BATON_ENVIRONMENT=
  step announce
  step deploy
  step report
  [ ! -e circleci ]
}

@test "a marker that fails is reported, and stops no deployment" {
  EXIT_CODE=1 run step announce
  [ "$status" = 0 ]
  [[ $output == *"does not list this deployment"* ]]
}

@test "the result of an earlier job is not reported" {
  echo BATON_RESULT=done >output
  step announce
  step report
  [[ $(cat circleci) == *"[plan]"* ]]
}

@test "a finished rollout is a success" {
  BATON_WAIT=1 step deploy
  step report
  [ "$(cat circleci)" = "[run][release][update][baton-production-web][--status=SUCCESS]" ]
}

@test "a rollout that has only started is running" {
  BATON_WAIT=0 step deploy
  step report
  [[ $(cat circleci) == *"[--status=RUNNING]" ]]
}

@test "the reason of a failure reaches the marker and later steps as plain text" {
  message="it's a=b \$(touch attacked)"
  printf '%s\n' BATON_RESULT=rolled-back "BATON_MESSAGE=$message" >output
  step report
  [[ $(cat circleci) == *"[--status=FAILED][--failure-reason=$message]" ]]
  [ "$(bash -c 'echo "$BATON_MESSAGE"')" = "$message" ]
  [ ! -e attacked ]
}

@test "guard refuses an empty command" {
  run step guard
  [ "$status" = 2 ]
  [ ! -e baton ]
}

@test "guard uses sudo on request, and keeps the exit code" {
  BATON_SUDO=1 BATON_COMMAND=true EXIT_CODE=7 run step guard
  [ "$status" = 7 ]
  [ "$(cat sudo)" = "[-n][baton][guard][--group][web][--][/bin/sh][-ec][true]" ]
}

@test "guard passes the key and the user to ssh, and a host is never an option" {
  BATON_HOST=-oProxyCommand=x BATON_SSH_KEY="my key" BATON_SSH_USER=deploy BATON_COMMAND=true step guard
  [[ $(cat ssh) == *"[-i][my key][-l][deploy][--][-oProxyCommand=x]"* ]]
}

@test "over ssh, the whole command stays inside of the guard" {
  cp "$BATS_TEST_DIRNAME/../../conformance/ssh" bin
  export BATON_COMMAND=$'echo \'a  b\' "$HOME"; touch outside\ntouch outside'
  BATON_HOST=web1 step guard
  [ "$(cat baton)" = "[guard][--group][web][--][/bin/sh][-ec][$BATON_COMMAND]" ]
  [ ! -e outside ]
}
