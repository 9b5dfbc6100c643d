#!/bin/sh
# Runs a command on a server while the server is out of service. The Jenkins step and the CircleCI orb have a copy of this
# script: after a change, run integrations/ci/copy.
#
# The key of a CI system can only deploy. This script therefore uses ssh, or runs on the server itself.
#
# The script reads these variables:
#   BATON_COMMAND   command for /bin/sh on the server
#   BATON_HOST      server, as [USER@]HOST [default: this machine]
#   BATON_SSH_KEY   file with a private key for ssh [default: the keys that ssh finds]
#   BATON_SSH_USER  user for ssh, unless BATON_HOST names one
#   BATON_SUDO      true: run baton and the command with sudo
#   BATON_GROUP     refuse to run the command if the server is not in this group
#   BATON_TIMEOUT   how long to wait for the permit, such as 30m
#
# The exit code is that of `baton guard`, or 255 if ssh fails.
set -eu

refuse() {
  echo "$1" >&2
  exit 2
}

[ -n "${BATON_COMMAND:-}" ] || refuse "The command is missing."
set -- baton guard
[ -z "${BATON_GROUP:-}" ] || set -- "$@" --group "$BATON_GROUP"
[ -z "${BATON_TIMEOUT:-}" ] || set -- "$@" --timeout "$BATON_TIMEOUT"
set -- "$@" -- /bin/sh -ec "$BATON_COMMAND"
case ${BATON_SUDO:-false} in
  true | 1) set -- sudo -n "$@" ;;
  false | 0) ;;
  *) refuse "sudo must be true or false, and not \"$BATON_SUDO\"." ;;
esac

# A job that also deploys has these variables. With BATON_REMOTE, baton refuses every command but deploy.
unset BATON_REMOTE BATON_KEY
[ -n "${BATON_HOST:-}" ] || exec "$@" </dev/null

# ssh passes one line to a shell on the server. Without quotes, a command after a semicolon would run outside of the guard.
line=
for word; do
  line="$line '$(printf '%s\n' "$word" | sed "s/'/'\\\\''/g")'"
done
set -- -n -o BatchMode=yes -o ServerAliveInterval=30
[ -z "${BATON_SSH_KEY:-}" ] || set -- "$@" -o IdentitiesOnly=yes -i "$BATON_SSH_KEY"
case $BATON_HOST in
  *@*) ;;
  *) [ -z "${BATON_SSH_USER:-}" ] || set -- "$@" -l "$BATON_SSH_USER" ;;
esac
exec ssh "$@" -- "$BATON_HOST" "$line"
