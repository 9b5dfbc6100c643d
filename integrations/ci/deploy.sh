#!/bin/sh
# Deploys a project or a directory from a CI job. The GitHub Action, the GitLab component, the Jenkins step and the CircleCI orb run this
# script. Three of them need a copy of it: after a change, run integrations/ci/copy.
#
# The script reads these variables:
#   BATON_REMOTE     server that takes the release: HOST or HOST:PORT. Separate several by commas
#   BATON_KEY        key that `baton key new` has printed
#   BATON_GROUP      group to deploy to
#   BATON_PROJECT    directory of a checkout with a baton.toml. A server runs its [build]
#   BATON_DIRECTORY  finished files to release instead. If the directory does not exist, the servers must know the version already
#   BATON_VERSION    version of the release [default: the commit]
#   BATON_SERVICE    service, instead of the one in baton.toml
#   BATON_TIMEOUT    how long to wait for the end of the rollout, such as 30m
#   BATON_WAIT       false: exit as soon as the rollout has started
#   BATON_QUEUE      true: wait for other deployments of the group, instead of ending with a conflict
#   BATON_APPROVAL   fail: an awaited approval fails the job [default]. pause: the job succeeds there.
#                    promote: deploy nothing, approve the rollout of this version, and go on as with pause
#   BATON_PROGRAM    version of baton to download, such as 0.8.0, or path or URL of the program, if it is not installed
#   BATON_SHA256     SHA-256 checksum of that program, or of the .tar.gz of that version [default: as the release lists it]
#   BATON_RELEASES   address of baton's releases, from which a version is downloaded
#   BATON_CACHE      directory for the last upload, if the CI system can keep one only in the checkout [default: below ~/.cache]
#   BATON_OUTPUT     file to which the result is appended, as lines of the form NAME=VALUE
#   BATON_SUMMARY    file to which a summary in Markdown is appended
#
# The exit code is that of `baton deploy`.
set -eu

newline='
'
: "${BATON_REMOTE:=}" "${BATON_KEY:=}" "${BATON_GROUP:=}" "${BATON_DIRECTORY:=}" "${BATON_SERVICE:=}" "${BATON_TIMEOUT:=}"
: "${BATON_WAIT:=true}" "${BATON_PROGRAM:=}" "${BATON_SHA256:=}" "${BATON_OUTPUT:=/dev/null}" "${BATON_SUMMARY:=/dev/null}"
: "${BATON_RELEASES:=}" "${BATON_PROJECT:=}" "${BATON_APPROVAL:=fail}" "${BATON_QUEUE:=false}"
# Names of the commit in GitHub Actions, GitLab, CircleCI and Jenkins.
: "${BATON_VERSION:=${GITHUB_SHA:-${CI_COMMIT_SHA:-${CIRCLE_SHA1:-${GIT_COMMIT:-}}}}}"
# A pasted version may have spaces around it.
BATON_VERSION=$(printf %s "$BATON_VERSION" | sed 's/^[[:space:]]*//; s/[[:space:]]*$//')
# A line end in these values would add lines of its own to the output file.
group=${BATON_GROUP%%"$newline"*}
version=${BATON_VERSION%%"$newline"*}
rollout=

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' HUP INT TERM

# In the checkout, the cache would become a part of the release.
if [ -n "${BATON_CACHE:-}" ]; then
  mkdir -p "$BATON_CACHE"
  cache=$(cd "$BATON_CACHE" && pwd)
  export XDG_CACHE_HOME="$work/cache"
  mv "$cache" "$XDG_CACHE_HOME"
  trap 'mv "$XDG_CACHE_HOME" "$cache" || :; rm -rf "$work"' EXIT
fi

# Prints a field of baton's answer, which is one line of JSON. The fields that are read here come before all nested ones.
field() {
  awk -v name="$1" '{
    start = index($0, "\"" name "\":")
    if (!start) exit
    rest = substr($0, start + length(name) + 3)
    if (rest !~ /^"/) {
      sub(/[,}].*/, "", rest)
      if (rest != "null") print rest
      exit
    }
    rest = substr(rest, 2)
    while (match(rest, /["\\]/)) {
      text = text substr(rest, 1, RSTART - 1)
      if (substr(rest, RSTART, 1) == "\"") break
      escaped = substr(rest, RSTART + 1, 1)
      rest = substr(rest, RSTART + (escaped == "u" ? 6 : 2))
      text = text (escaped == "n" ? "\n" : escaped == "t" ? "\t" : escaped ~ /["\\]/ ? escaped : "")
    }
    print text
  }' "$work/answer"
}

# Writes the result to the log, the output file and the summary, and exits.
# Usage: finish EXIT-CODE RESULT TITLE [REASON [ADVICE]]
finish() {
  reason=${4:-}
  advice=${5:-}
  first_line=${reason%%"$newline"*}
  {
    echo "BATON_RELEASE=$version"
    echo "BATON_ROLLOUT=$rollout"
    echo "BATON_RESULT=$2"
    echo "BATON_MESSAGE=$3${first_line:+: $first_line}"
  } >>"$BATON_OUTPUT"
  {
    printf '### %s\n\n' "$3"
    # Four spaces make a code block that no text can end.
    [ -z "$reason" ] || printf '%s\n\n' "$reason" | sed 's/^./    &/'
    [ -z "$advice" ] || printf '%s\n\n' "$advice"
  } >>"$BATON_SUMMARY"
  printf '\n%s\n' "$3"
  [ -z "$reason" ] || printf '%s\n' "$reason"
  [ -z "$advice" ] || printf '%s\n' "$advice"
  exit "$1"
}

refuse() {
  finish 2 refused "${version:-The release} was not deployed" "$1"
}

# Usage: download URL FILE
download() {
  if command -v curl >/dev/null; then
    curl -fsSL --retry 3 --max-time 900 -o "$2" "$1"
  else
    wget -q -O "$2" "$1"
  fi
}

# Usage: verify FILE
verify() {
  checksum=$(sha256sum <"$1")
  checksum=${checksum%% *}
  [ "$checksum" = "$BATON_SHA256" ] ||
    refuse "The checksum of the baton program is $checksum, and not $BATON_SHA256. Check program and sha256."
}

# Usage: download_release VERSION
download_release() {
  [ -n "$BATON_RELEASES" ] || refuse "To download baton $1, set the variable BATON_RELEASES to the address of its releases. Or name a path or URL in program."
  address=${BATON_RELEASES%/}/download/v$1
  archive=baton-$1-linux-$(uname -m).tar.gz
  download "$address/$archive" "$work/archive" || refuse "$address/$archive could not be downloaded. Check the version in program."
  if [ -z "$BATON_SHA256" ]; then
    download "$address/SHA256SUMS" "$work/checksums" || refuse "$address/SHA256SUMS could not be downloaded."
    BATON_SHA256=$(awk -v name="$archive" '$2 == name { print $1 }' "$work/checksums")
  fi
  verify "$work/archive"
  tar -xzOf "$work/archive" "${archive%.tar.gz}/baton" >"$program" || refuse "$archive could not be unpacked."
}

# Puts the baton program into $program.
find_program() {
  program=$work/baton
  if [ -z "$BATON_PROGRAM" ]; then
    program=$(command -v baton) ||
      refuse "baton is not installed on this machine. Set program to a version of baton, or to its path or URL."
    return
  elif [ ! -f "$BATON_PROGRAM" ] && expr "x$BATON_PROGRAM" : 'xv\{0,1\}[0-9][0-9]*\.[0-9][0-9]*\.[0-9][-.0-9A-Za-z]*$' >/dev/null; then
    download_release "${BATON_PROGRAM#v}"
  else
    case $BATON_PROGRAM in
      http://* | https://*)
        [ -n "$BATON_SHA256" ] ||
          refuse "sha256 is missing. A program from a URL needs a checksum. Or set program to a version of baton."
        download "$BATON_PROGRAM" "$program" || refuse "The baton program could not be downloaded. Check the URL in program."
        ;;
      *) cp "$BATON_PROGRAM" "$program" || refuse "The baton program could not be read. Check the path in program." ;;
    esac
    [ -z "$BATON_SHA256" ] || verify "$program"
  fi
  # Artifacts and downloads lose the permission to run.
  chmod +x "$program"
}

[ -n "$BATON_REMOTE" ] || refuse "The server is missing. Set BATON_REMOTE to the address of a server that runs baton."
[ -n "$BATON_KEY" ] ||
  refuse "The key is missing. Store what baton key new has printed as the secret BATON_KEY. Jobs for forks get no secrets."
[ -n "$group" ] || refuse "The group is missing."
case $version in
  '') refuse "The version is missing, and this job does not know its commit." ;;
  -*) refuse "A version cannot begin with a hyphen: baton would take it for an option." ;;
esac
case $BATON_APPROVAL in
  fail | pause | promote) ;;
  *) refuse "approval must be fail, pause or promote, and not \"$BATON_APPROVAL\"." ;;
esac
case $BATON_WAIT in
  # CircleCI passes a boolean parameter as 1 or 0.
  true | 1) BATON_WAIT=true ;;
  false | 0) BATON_WAIT=false ;;
  *) refuse "wait must be true or false, and not \"$BATON_WAIT\"." ;;
esac
case $BATON_QUEUE in
  true | 1) BATON_QUEUE=true ;;
  false | 0) BATON_QUEUE=false ;;
  *) refuse "queue must be true or false, and not \"$BATON_QUEUE\"." ;;
esac
find_program
export BATON_REMOTE BATON_KEY BATON_PROGRESS=text
no_directory=
place=.

# Runs baton in $place, and puts its exit code into $code. The last line of its standard output is the result, as JSON. Before
# version 0.7.0, baton also prints its progress there, as one line of JSON for each event.
# Usage: run_baton ARGUMENT...
run_baton() {
  : >"$work/answer"
  {
    {
      code=0
      (CDPATH='' cd -- "$place" && exec "$program" "$@" -g "$BATON_GROUP" -o json) 2>&3 || code=$?
      echo "$code" >"$work/code"
    } | while IFS= read -r line; do
      printf '%s\n' "$line" >"$work/answer"
      field event
    done
  } 3>&1 | tee "$work/messages"
  code=$(cat "$work/code")
}

deploy() {
  set -- --version "$BATON_VERSION"
  [ -z "$BATON_SERVICE" ] || set -- "$@" --service "$BATON_SERVICE"
  if [ -n "$BATON_PROJECT" ]; then
    [ -z "$BATON_DIRECTORY" ] || refuse "Set either project, which a server builds, or directory, which has finished files."
    [ -f "$BATON_PROJECT/baton.toml" ] || refuse "There is no $BATON_PROJECT/baton.toml. Does the job check out the repository?"
    place=$BATON_PROJECT
  elif [ -d "$BATON_DIRECTORY" ]; then
    set -- "$BATON_DIRECTORY" "$@"
  else
    # Jobs that go back to an earlier release may have no directory: the artifacts of its build have expired.
    no_directory="There is no directory \"$BATON_DIRECTORY\", so only a release that the servers have already can be deployed."
    # baton would take the version for a path if that exists, so it runs in an empty directory.
    place=$work/empty
    mkdir "$place"
    set -- "$(printf %s "$BATON_VERSION" | tr / -)"
  fi
  [ -z "$BATON_TIMEOUT" ] || set -- "$@" --timeout "$BATON_TIMEOUT"
  [ "$BATON_WAIT" = true ] || set -- "$@" --no-wait
  [ "$BATON_QUEUE" = false ] || set -- "$@" --queue
  echo "Deploying $version to $group through $BATON_REMOTE"
  run_baton deploy "$@"
}

# Waits until the group's last rollout ends or pauses. The button of an older pipeline must not approve a newer release.
await_own_rollout() {
  run_baton rollout show --wait --timeout "${BATON_TIMEOUT:-1h}"
  [ -z "$(field version)" ] || is_own_version "$(field version)" ||
    finish 5 conflict "$version was not promoted" "The last rollout of $group is that of $(field version)."
}

# Whether $version names this version: itself, a further build of its commit, or the commit that it abbreviates.
# Usage: is_own_version VERSION
is_own_version() {
  case $1 in
    "$version" | "$version"-build[0-9]*) ;;
    "$version"*) [ ${#version} -ge 7 ] && printf '%s\n' "$1" | grep -Eqx '[0-9a-f]+(-build[0-9]+)?' ;;
    *) return 1 ;;
  esac
}

promote() {
  [ "$BATON_WAIT" = true ] || refuse "A job that promotes always waits. Remove wait."
  echo "Promoting $version on $group through $BATON_REMOTE"
  await_own_rollout
  [ "$(field awaits_approval)" = true ] || return 0
  run_baton rollout promote
  [ "$code" != 0 ] || await_own_rollout
}

if [ "$BATON_APPROVAL" = promote ]; then promote; else deploy; fi

previous=$(field previous)
if is_own_version "$(field version)"; then
  version=$(field version)
elif [ "$code" = 0 ] && is_own_version "$previous"; then
  # The job has taken a canary back.
  version=$previous
fi
reason=$(field reason)
[ "$(field phase)" != aborted ] || : "${reason:=The rollout was aborted.}"
servers="$(field arrived) of $(field total) servers"
rollout=$(field id)
# Last error message, for results without an answer in JSON. That of a failed build quotes the errors of other programs.
error=$(awk '/^baton: / || /^error: / && found != "baton:" { text = ""; found = $1; sub(/^[a-z]*: /, "") }
  found { text = text $0 "\n" }
  END { printf "%s", text }' "$work/messages")
status="On a server, \`baton rollout show -g $group\` shows the state of each server."
choice="On a server, continue with \`baton rollout resume -g $group\`, or go back with \`baton rollback -g $group\`."
# Some pauses need another command, which their reason names.
case $reason in *"baton rollout promote"* | *"baton task"*) choice="Run one of these commands on a server." ;; esac
if [ "$code" = 4 ] && [ "$BATON_APPROVAL" != fail ] && [ "$(field awaits_approval)" = true ]; then
  finish 0 awaits-approval "$version awaits an approval on $group" "" "A job with approval: promote gives it, and a job that goes back to ${previous:-the previous version} declines it. Until then, $group takes no other release."
fi
case $code in
  0)
    [ "$BATON_WAIT" = true ] || {
      rollout=$(field rollout)
      finish 0 started "The rollout of $version on $group has started" "" "$status"
    }
    finish 0 "done" "$group runs $version" "" "Rollout $rollout is done: $servers."
    ;;
  2) finish 2 refused "$version was not deployed to $group" "${reason:-$error}" "$no_directory" ;;
  3) finish 3 rolled-back "$version failed${previous:+, and $group runs $previous again}" "${reason:-$error}" ;;
  4) finish 4 paused "The rollout of $version on $group waits for a person" "${reason:-$error}" "$choice" ;;
  5) finish 5 conflict "$version was not deployed to $group" "${reason:-$error}" ;;
  6) finish 6 no-quorum "$version is not on all servers of $group: too few voting servers are connected" "${reason:-$error}" ;;
  7) finish 7 timeout "The job has stopped waiting for $version on $group" "${reason:-$error}" ;;
  8) finish 8 frozen "$version was not deployed to $group" "${reason:-$error}" ;;
  9) finish 9 rollback-incomplete "$version failed, and not all servers of $group are back on $previous" "${reason:-$error}" "$status" ;;
  *) finish "$code" error "The deployment of $version to $group ended with an error" "${reason:-$error}" "$status" ;;
esac
