# Runs a server until it is powered off. Needs a mount namespace of its own.
# Arguments: control group $0, the switch's network namespace, its port, options for systemd-nspawn.
set -e
switch=$1 port=$2
shift 2

# systemd-nspawn gives a server the kind of control groups that it sees here.
mount -t cgroup2 cgroup2 /sys/fs/cgroup
# Its notes about running machines; two labs have servers of the same name.
mkdir -p /run/systemd
mount -t tmpfs tmpfs /run/systemd

# The kernel wants no processes in a control group whose children have limits.
cgroup=/sys/fs/cgroup/$0
mkdir -p "$cgroup/power"
echo $$ >"$cgroup/power/cgroup.procs"
# Limits of services work only where the host has these for version 2.
echo '+cpu +memory +pids' 2>/dev/null >"$cgroup/cgroup.subtree_control" || true

# A server may change the settings of its own network, as container engines do.
export SYSTEMD_NSPAWN_API_VFS_WRITABLE=network

ip -n "$switch" link set "$port" up
# A reboot ends systemd-nspawn with 133, so that whoever runs it starts it again.
status=133
while [ "$status" = 133 ]; do
  [ ! -d "$cgroup/machine" ] || find "$cgroup/machine" -depth -type d -exec rmdir {} +
  mkdir "$cgroup/machine"
  status=0
  sh -c 'echo $$ >"$0/cgroup.procs" && exec systemd-nspawn "$@"' "$cgroup/machine" "$@" || status=$?
done
# A server that is off answers nothing, not even with a reset.
ip -n "$switch" link set "$port" down
