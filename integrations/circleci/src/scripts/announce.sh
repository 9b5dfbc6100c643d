#!/bin/sh
# Adds the deployment to the list of deployments in CircleCI. Problems with this list never stop a deployment.
set -eu
# A machine of your own may still have the result of an earlier job.
rm -f "$BATON_OUTPUT"
[ -n "$BATON_ENVIRONMENT" ] || exit 0
# A job that promotes updates the marker of the job that has deployed.
[ "${BATON_APPROVAL:-}" != promote ] || exit 0
set -- --environment-name="$BATON_ENVIRONMENT" --component-name="$BATON_GROUP" --target-version="${BATON_VERSION:-$CIRCLE_SHA1}"
# CircleCI passes a boolean parameter as 1 or 0.
case $BATON_ROLLBACK in
  true | 1) set -- "$@" --rollback ;;
esac
# The name of a marker must be unique in its workflow, which may deploy a group of this name to several environments.
circleci run release plan "baton-$BATON_ENVIRONMENT-$BATON_GROUP" "$@" || echo "CircleCI does not list this deployment. The deployment continues."
