#!/bin/sh
# Passes the result to later steps, and to the list of deployments in CircleCI.
set -eu
# Without this file, an earlier step of the job has failed, and nothing was deployed.
[ -f "$BATON_OUTPUT" ] || exit 0

# Each line NAME=VALUE becomes export NAME='VALUE'.
sed "s/'/'\\\\''/g; s/=/='/; s/^/export /; s/\$/'/" "$BATON_OUTPUT" >>"$BASH_ENV"

value() {
  sed -n "s/^$1=//p" "$BATON_OUTPUT" | tail -n 1
}
case $(value BATON_RESULT) in
  done) set -- --status=SUCCESS ;;
  started | awaits-approval | timeout) set -- --status=RUNNING ;;
  *) set -- --status=FAILED --failure-reason="$(value BATON_MESSAGE)" ;;
esac
[ -z "$BATON_ENVIRONMENT" ] ||
  circleci run release update "baton-$BATON_ENVIRONMENT-$BATON_GROUP" "$@" || echo "CircleCI did not take the result."
