#!/bin/sh
# Downloads baton for this machine, checks its checksum, and installs it.
#
# Usage: install.sh [VERSION]        Without a version: the latest one.
#
# As root on a machine with systemd, baton is installed with its units. Otherwise only the program is copied, to ~/.local/bin.
#   BATON_INSTALL_DIR   directory for the program alone, also for root
#   BATON_RELEASES      address of the releases, for example of a mirror
set -eu

: "${BATON_RELEASES:=}"

fail() {
  echo "install.sh: $1" >&2
  exit 1
}

download() {
  if command -v curl >/dev/null; then
    curl -fsSL --retry 3 --max-time 900 -o "$work/$1" "$address/$1"
  else
    wget -q --tries 4 --timeout 60 -O "$work/$1" "$address/$1"
  fi || fail "$address/$1 cannot be downloaded"
}

# All is in a function, so that a script that has arrived only in part does nothing.
main() {
  case $(uname -s) in
    Linux) system=linux-$(uname -m) ;;
    Darwin)
      system=macos-$(uname -m | sed s/arm64/aarch64/)
      sha256sum() { shasum -a 256; }
      ;;
    *) fail "baton runs only on Linux and macOS. On Windows, use WSL" ;;
  esac
  [ -n "$BATON_RELEASES" ] || fail "this copy is not from a release. Set BATON_RELEASES to the address of the releases"
  case ${1:-latest} in
    latest) address=${BATON_RELEASES%/}/latest/download ;;
    [0-9]* | v[0-9]*) address=${BATON_RELEASES%/}/download/v${1#v} ;;
    *) fail "usage: install.sh [VERSION]" ;;
  esac
  # Programs may be forbidden to run from /tmp.
  parent=${TMPDIR:-/tmp}
  [ "$(id -u)" != 0 ] || parent=/var/lib
  work=$(mktemp -d "$parent/baton-install.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  trap 'exit 130' HUP INT TERM

  download SHA256SUMS
  line=$(grep -m 1 " baton-[^ /]*-$system\.tar\.gz\$" "$work/SHA256SUMS") || fail "this release has no program for $system"
  archive=${line##* }
  download "$archive"
  [ "$(sha256sum <"$work/$archive")" = "${line%% *}  -" ] || fail "$archive does not have the checksum of its release. Nothing was installed"
  tar -xzf "$work/$archive" -C "$work" --strip-components=1 --no-same-owner

  if [ -z "${BATON_INSTALL_DIR:-}" ] && [ "$(id -u)" = 0 ] && [ -d /run/systemd/system ]; then
    "$work/baton" install
    return
  fi
  directory=${BATON_INSTALL_DIR:-$HOME/.local/bin}
  mkdir -p "$directory"
  install -m 755 "$work/baton" "$directory/.baton.new"
  version=$("$directory/.baton.new" --version) || { rm "$directory/.baton.new"; fail "the binary does not run here"; }
  mv "$directory/.baton.new" "$directory/baton"
  echo "$version is installed as $directory/baton"
  case :$PATH: in
    *":$directory:"*) ;;
    *) echo "Add $directory to your PATH, or log in again" ;;
  esac
}

main "$@"
