# shellcheck shell=sh
# Puts runtimes into the present directory, and runs the command of a build with them.
# Arguments: the installer; the directory; a name for all that follows; packages for that directory; npm's packages for it; packages that only
# build; pairs of a key and its package, whose versions are printed; the step, which is install or build; its command.
set -e
installer=$1 runtime=$PWD/$2 kept=$HOME/runtimes/$3 shipped=$4 of_npm=$5 tools=$6 named=$7 step=$8
shift 8

create() {
  prefix=$1
  shift
  echo "installing $*"
  "$installer" create --yes --root-prefix "$HOME/mamba" --prefix "$prefix" --override-channels --channel conda-forge "$@" >/dev/null || {
    echo "baton cannot install $*"
    exit 1
  }
}

# A person or a cleanup by age may have deleted some of the kept files.
count() { find "$kept/runtime" | wc -l; }

export PATH="$runtime/bin:$kept/tools/bin:$kept/compilers:$PATH"
# shellcheck disable=SC2086 # The lists have several words, without patterns.
if [ -e "$kept/whole" ] && { [ "$step" = build ] || [ "$(cat "$kept/whole")" = "$(count)" ]; }; then
  [ "$step" = build ] || cp -a "$kept/runtime" "$runtime"
else
  rm -rf "$kept" "$runtime"
  mkdir -p "$kept/compilers"
  [ -z "$tools" ] || create "$kept/tools" $tools
  if [ -n "$shipped" ]; then create "$runtime" $shipped; else mkdir "$runtime"; fi
  [ -z "$of_npm" ] || npm install --global --prefix "$runtime" --no-audit --no-fund --loglevel=error $of_npm
  # On other servers, the files have other times, by which Python would take its bytecode for old. Some files are no valid Python.
  [ ! -x "$runtime/bin/python3" ] || PYTHONWARNINGS=ignore python3 -m compileall -qq -f -j 0 --invalidation-mode unchecked-hash "$runtime/lib" || :
  rm -rf "$runtime/share/doc" "$runtime/share/man" "$runtime/man"
  # This program would hide that of the system, and look for its configuration at the place of this build. The library stays.
  rm -f "$runtime/bin/openssl"
  # Tools that look through all files of a project pass over these.
  echo '*' >"$runtime/.gitignore"
  # Ruby and Go call the compilers by the names with which they were built. Those of the system know its libraries.
  for name in cc gcc c++ g++ cpp ar gcc-ar ld nm gcc-nm ranlib gcc-ranlib strip objcopy objdump; do
    ln -s "/usr/bin/$name" "$kept/compilers/$(uname -m)-conda-linux-gnu-$name"
  done
  cp -a "$runtime" "$kept/runtime"
  rm -rf "$HOME/mamba"
  sync -f "$kept"
  count >"$kept/whole"
fi
touch "$kept"
# shellcheck disable=SC2012 # The names are hashes.
ls -t "$HOME/runtimes" | tail -n +3 | while read -r old; do rm -rf "$HOME/runtimes/${old:?}"; done

for pair in $named; do
  package=${pair#*=}
  for file in "$runtime/conda-meta/$package"-[0-9]*.json "$kept/tools/conda-meta/$package"-[0-9]*.json "$runtime/lib/node_modules/$package/package.json"; do
    [ -e "$file" ] || continue
    echo "runtime: ${pair%%=*} $(sed -n 's/^ *"version": "\(.*\)",\{0,1\}$/\1/p' "$file" | head -n 1)"
    break
  done
done

[ ! -d "$runtime/lib/jvm" ] || export JAVA_HOME="$runtime/lib/jvm"
if [ -d "$runtime/include/node" ]; then
  export npm_config_nodedir="$runtime"
  # Native modules expect these headers among those of Node.js. This build of it has its libraries as packages of their own.
  for header in uv.h uv openssl zlib.h zconf.h; do
    [ -e "$runtime/include/node/$header" ] || [ ! -e "$runtime/include/$header" ] || ln -s "../$header" "$runtime/include/node/$header"
  done
fi
# Go's own builds use a compiler for C wherever there is one.
[ ! -x "$kept/tools/bin/go" ] || [ ! -x /usr/bin/cc ] || export CGO_ENABLED="${CGO_ENABLED-1}" CC="${CC-cc}" CXX="${CXX-c++}"
[ ! -f /etc/ssl/certs/ca-certificates.crt ] || export SSL_CERT_FILE="${SSL_CERT_FILE-/etc/ssl/certs/ca-certificates.crt}"
"$@"
[ "$step" = build ] || exit 0

# Another group sees the same release at another place. Without the line, Python finds its runtime by the links.
find . -maxdepth 5 \( -name node_modules -o -name site-packages \) -prune -o -name pyvenv.cfg -exec sed -i "\\|^home = $runtime|d" {} +
# These lines run the Python beside a script, which takes them for a text without effect.
first="#!/bin/sh\\n'''exec' \"\$(dirname \"\$(readlink -f \"\$0\")\")/python3\" \"\$0\" \"\$@\"\\n' '''"
# shellcheck disable=SC2016
find . -maxdepth 6 \( -name node_modules -o -name site-packages \) -prune -o -path '*/bin/*' -type f -size -1024k -exec grep -lIZ "^#!$PWD/.*/bin/python[0-9.]*\$" {} + |
  xargs -0r sh -ec 'for file; do [ ! -e "${file%/*}/python3" ] || sed -i "$0" "$file"; done' "1s|^#!$PWD/.*|$first|"
