# Sets up the mounts and the cgroup of a host, and then becomes its systemd-nspawn. It runs in a
# mount namespace of its own, so that the mounts disappear when the host ends.
#
# $1 = the lower layers, $2 = the directory of the host, $3 = its cgroup; then the arguments of systemd-nspawn

# The files of a host need not survive a crash of this machine, so "volatile" ignores their syncs. It leaves a marker
# that would prevent the mount at the next boot of the host.
rm -rf "$2/work/work/incompat/volatile"
mount -t overlay overlay -o "volatile,lowerdir=$1,upperdir=$2/upper,workdir=$2/work" "$2/root"
if [ -d "$2/store" ]; then mount --bind "$2/store" "$2/root/nix/store"; fi
# systemd 257 refuses cgroup v1. The host gets only version 2, even if this machine uses version 1 or both.
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir -p "/sys/fs/cgroup/$3"
echo $$ >"/sys/fs/cgroup/$3/cgroup.procs"
export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 # otherwise it guesses from the files of the host, and fails to with NixOS
shift 3
exec systemd-nspawn "$@"
