# shellcheck shell=bash
# The conformance test: cases that every integration must pass with the same exit codes. The tests source this file.

group=${BATON_GROUP:-web}
program=${BATON_PROGRAM:-}
own_release=${BATON_DIRECTORY:-}
work=$(mktemp -d)
children=()
finish() {
  [ ${#children[@]} = 0 ] || kill "${children[@]}" 2>/dev/null || true
  rm -rf "$work"
}
trap finish EXIT

passed=0
failed=0
check() { # name, expected, actual
  if [ "$2" = "$3" ]; then
    passed=$((passed + 1))
  else
    failed=$((failed + 1))
    printf 'FAILED %s\n  expected: %s\n  actual:   %s\n' "$1" "$2" "$3"
  fi
}
run() { # name, command…: the command must succeed
  local name=$1 code=0
  shift
  "$@" >"$work/log" 2>&1 || code=$?
  check "$name" 0 "$code"
  [ "$code" = 0 ] || cut -c 1-300 "$work/log" | tail -n 40
}
summarize() {
  echo "$passed passed, $failed failed"
  [ "$failed" = 0 ]
}

# Ends the test if a program is missing.
need() { # program…
  local tool
  for tool; do
    command -v "$tool" >/dev/null && continue
    echo "SKIPPED: $0 needs $tool, which ./check installs if it runs as root"
    [ -z "${BATON_SKIPS_NOTHING:-}" ] || exit 1
    exit 0
  done
}

# Prints the example in a README whose first line is a comment with the given file name. Placeholders get values.
example() { # README, file name
  awk -v name="$2" '/^```/ { inside = 0 } inside || $0 == "# " name || $0 == "// " name { inside = 1; print }' "$1" |
    sed "s/@COMMIT/@$(printf '%040d' 1)/"
}

# Runs baton on a node of the mesh on this machine.
on() { # node number, argument…
  env -u BATON_REMOTE -u BATON_KEY "$program" --data-dir "$MESH_DIRECTORY/n$1" "${@:2}"
}

# Prints the versions with which the services of that mesh answer, each once.
served() {
  sed -n 's/^vars = { port = "\(.*\)" }/\1/p' "$MESH_DIRECTORY"/n*/baton.toml | while read -r port; do
    curl -fsS --noproxy '*' "http://127.0.0.1:$port/version" 2>&1 || true
  done | sort -u
}

# Makes the directories good and broken in $work/project. The good service does not start while the file $work/hold exists.
make_releases() {
  mkdir "$work/project"
  if [ -n "$own_release" ]; then
    cp -r "$own_release" "$work/project/good"
  else
    mkdir "$work/project/good"
    cat >"$work/project/good/baton.toml" <<END
service = "shop"
[run]
command = ["sh", "-c", "while [ -e $work/hold ]; do sleep 0.2; done; exec python3 -m http.server \${port}"]
[ready]
http = "http://127.0.0.1:\${port}/"
deadline = "10m"
END
  fi
  cp -r "$work/project/good" "$work/project/broken"
  sed -i '/^\[run\]/,/^\[ready\]/ s/^command = .*/command = ["false"]/' "$work/project/broken/baton.toml"
}

# Waits for the end of a rollout that continues after its job. It would be in the way of the next one.
settle() { # directory, version
  local code=5
  while [ "$code" = 5 ]; do
    code=0
    "$program" deploy "$1" -g "$group" --version "$2" -o json >/dev/null 2>&1 || code=$?
    [ "$code" != 5 ] || sleep 1
  done
}

# Checks deployments, rollbacks and a bad version, in the directory $work/project. The first function deploys: it gets the group,
# directory, version and timeout, and returns the exit code of baton. The second one makes further checks after each case: it gets
# the name of the case, the version and the result.
check_deployments() { # function, function
  local prefix name wanted_group directory number timeout expected result running version code before
  prefix=$1-$(date +%s)
  while read -r name wanted_group directory number timeout expected result running; do
    version=$prefix-$number code=0 before=$failed
    rm -f "$work/output"
    [ -n "$own_release" ] || echo "$version" >good/version
    [ "$name" != timeout ] || touch "$work/hold"
    "$1" "$wanted_group" "$directory" "$version" "$timeout" >"$work/log" 2>&1 </dev/null || code=$?
    rm -f "$work/hold"
    check "$1: $name" "$expected" "$code"
    "$2" "$1: $name" "$version" "$result" </dev/null
    [ "$name" != timeout ] || settle "$directory" "$version"
    [ -z "${MESH_DIRECTORY:-}" ] || [ -n "$own_release" ] || check "$1: $name: services" "$prefix-$running" "$(served)"
    [ "$failed" = "$before" ] || tail -n 30 "$work/log"
  done <<END
first-release $group good 1 10m 0 done 1
second-release $group good 2 10m 0 done 2
back-to-the-first $group good 1 10m 0 done 1
back-after-the-artifacts-have-expired $group expired 2 10m 0 done 2
broken-release $group broken 3 10m 3 rolled-back 2
forbidden-group no-such-group good 4 10m 2 refused 2
timeout $group good 5 1s 7 timeout 5
END
}

# Checks guarded commands. The function gets the number of a node, the group, timeout and command, and returns the exit code of
# baton. The failed command keeps n2 out of service, so that the cap leaves no permit for n3.
check_guard() { # function
  local name number wanted_group timeout ending expected command code before
  while read -r name number wanted_group timeout ending expected; do
    code=0 before=$failed
    [ "$name" != success ] || run "$1: return" on 2 return n2
    : >"$work/permits"
    command="baton permit list >'$work/permits'; echo command >>'$work/permits'; exit $ending"
    "$1" "$number" "$wanted_group" "$timeout" "$command" >"$work/log" 2>&1 </dev/null || code=$?
    grep -qw "n$number" "$work/permits" && code+=" permit"
    grep -qx command "$work/permits" && code+=" command"
    check "$1: $name" "$expected" "$code"
    [ "$failed" = "$before" ] || tail -n 30 "$work/log"
  done <<END
other-group 2 no-such-group 10m 0 2
failure 2 $group 10m 42 42 permit command
cap-reached 3 $group 1s 0 7
success 3 $group 10m 0 0 permit command
END
}

# Prints the exit code of baton from a message of Puppet or Chef, or 99 if the file has none.
reported_code() { # file
  sed -nE "s/.*\(baton's exit code: ([0-9]+)\).*/\1/p" "$1" | tail -n 1 | grep . || echo 99
}

# Prints fields of the group's policy, as JSON.
policy() { # name…
  on 1 group list -o json | python3 -c 'import json, sys
group = next(one for one in json.load(sys.stdin) if one["name"] == sys.argv[1])
print(json.dumps([(group | group["policy"])[name] for name in sys.argv[2:]]))' "$group" "$@"
}

# Puts act on the PATH, and makes the copy that it takes for the repository which the workflows name. Call it in integrations/.
use_act() {
  local version=0.2.87 directory
  directory=${XDG_CACHE_HOME:-$HOME/.cache}/baton-integrations/act-$version
  PATH=$directory/bin:$PATH
  if ! command -v act >/dev/null; then
    need micromamba
    mkdir -p "${directory%/*}"
    flock "$directory.lock" sh -c 'command -v act >/dev/null || exec "$@"' sh micromamba create -qy -p "$directory" -c conda-forge "act=$version"
  fi
  mkdir -p "$work/action/integrations"
  cp -r github ci "$work/action/integrations"
}

# Runs workflows on this machine, without Docker.
run_act() { # event, option…
  mkdir -p "$work/no-cache"
  echo '{name: cache, description: Keeps nothing, runs: {using: composite, steps: []}}' >"$work/no-cache/action.yml"
  HOME=$work XDG_CACHE_HOME=$work/cache ACT_DISABLE_VERSION_CHECK=1 env -u BATON_KEY -u BATON_REMOTE -u BATON_PROGRAM \
    act "$@" --platform ubuntu-24.04=-self-hosted --no-cache-server --container-daemon-socket - \
    --local-repository "your-organization/baton@$(printf '%040d' 1)=$work/action" \
    --local-repository "$(grep -o 'actions/cache@[0-9a-f]*' "$work/action/integrations/github/action.yml")=$work/no-cache" \
    --secret "BATON_KEY=$BATON_KEY" --var "BATON_REMOTE=$BATON_REMOTE"
}
