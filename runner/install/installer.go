package install

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/lines"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
)

// Job is the installation of one host.
type Job struct {
	Host *host.Host
	// Dir is where the installer runs.
	Dir string
	// System is the store path of the system. Source is the same path, or its derivation if the installer builds it.
	System, Source string
	Config         nix.Installation
	// Log has the last lines of the installer.
	Log []string
}

// Layout returns a word that changes if the disks would be formatted in another way.
func (j *Job) Layout() string {
	if j.Config.Disko != "" {
		return j.Config.Disko
	}
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, *j.Host.Settings.Install, j.System)))
}

// Kexec starts the NixOS installer in the memory of the host.
func (j *Job) Kexec(ctx context.Context) error {
	return j.Host.AttendedStep(ctx, "install.kexec", j.Host.Limits.Install, func(ctx context.Context) error { return j.call(ctx, "kexec", Port) })
}

// Erase formats the disks and mounts them below /mnt. It first notes on the host which of them have no data, so that the next
// run does not take the remains of an interrupted one for data.
func (j *Job) Erase(ctx context.Context, disks Disks) error {
	var progress []byte
	for _, d := range disks.All {
		if d.Wiped && !d.HasData() {
			progress = fmt.Appendf(progress, "erasing %s\n", d.name)
		}
	}
	return j.Host.AttendedStep(ctx, "install.disko", j.Host.Limits.Install, func(ctx context.Context) error {
		if err := j.run(ctx, `cat >"$1.new" && mv "$1.new" "$1"`, progress, progressFile); err != nil {
			return err
		}
		if err := j.call(ctx, "disko", 0); err != nil {
			return err
		}
		return j.run(ctx, `grep -q '^[^ ]* /mnt ' /proc/mounts || { echo "the installer has mounted nothing at /mnt" >&2; exit 1; }
echo "layout $2" >"$1"`, nil, progressFile, j.Layout())
	})
}

// hostKeysScript copies the host keys below /mnt. Its arguments are pairs of a type and a further path for that key.
const hostKeysScript = `set -e
copy() { (umask 022 && mkdir -p "/mnt${2%/*}") && { cmp -s "$1" "/mnt$2" || cp -p "$1" "/mnt$2"; }; }
for key in /etc/ssh/ssh_host_*; do copy "$key" "$key"; done
while [ $# != 0 ]; do
	for end in '' .pub; do [ ! -e "/etc/ssh/ssh_host_$1_key$end" ] || copy "/etc/ssh/ssh_host_$1_key$end" "$2$end"; done
	shift 2
done`

// WriteKeys puts the host keys and the keys of the node below /mnt. Keys in /run follow after the boot, and so do the names of
// owners, because the new system has no users yet.
func (j *Job) WriteKeys(ctx context.Context) error {
	return j.Host.Step(ctx, "install.keys", j.Host.Limits.Copy, func(ctx context.Context) error {
		var args []string
		for _, key := range j.Config.HostKeys {
			args = append(args, key.Type, key.Path)
		}
		if err := j.run(ctx, hostKeysScript, nil, args...); err != nil {
			return fmt.Errorf("copying the host keys: %w", err)
		}
		script := steps.FileFunctions() + "set -e\npath=/mnt$1 mode=$2 owner=$3 group=$4 sum=$5 word=install.$$\nfill() { cat >&9; }\nwrite_file\n"
		for _, k := range j.Host.Keys {
			if slices.ContainsFunc([]string{"/run/", "/var/run/", "/dev/"}, func(dir string) bool { return strings.HasPrefix(k.Path, dir) }) {
				continue
			}
			if err := j.run(ctx, script, k.Content, k.Path, k.Mode, idOrRoot(k.Owner), idOrRoot(k.Group), fmt.Sprintf("%x", sha256.Sum256(k.Content))); err != nil {
				return fmt.Errorf("writing the key %q: %w", k.Name, err)
			}
		}
		return nil
	})
}

func idOrRoot(account string) string {
	id, _ := strconv.Atoi(account) // 0 for a name
	return strconv.Itoa(id)
}

// Install copies the system below /mnt and installs its boot loader.
func (j *Job) Install(ctx context.Context) error {
	return j.Host.AttendedStep(ctx, "install.system", j.Host.Limits.Install, func(ctx context.Context) error {
		if err := j.call(ctx, "install", 0); err != nil {
			return err
		}
		return j.run(ctx, `sync && echo "finished $2" >>"$1"`, nil, progressFile, j.System)
	})
}

// Reboot ends the boot of the installer. nixos-anywhere also exports ZFS pools.
func (j *Job) Reboot(ctx context.Context) error {
	return j.Host.Step(ctx, "install.reboot", j.Host.Limits.Reboot, func(ctx context.Context) error {
		if j.Host.Settings.Install.With != "" {
			return j.call(ctx, "reboot", 0)
		}
		return j.Host.Conn().Restart(ctx)
	})
}

func (j *Job) run(ctx context.Context, script string, stdin []byte, args ...string) error {
	_, err := j.Host.Ask(ctx, script, stdin, args...)
	return err
}

// leash runs a program, and ends all its processes when descriptor 3 is closed. Otherwise they would outlive a killed run.
const leash = `(read -r _ <&3; kill 0) >/dev/null 2>&1 & exec "$@" 3<&-`

// call runs one phase of the installer.
func (j *Job) call(ctx context.Context, phase string, otherPort int) error {
	h := j.Host
	conn := j.Host.Conn()
	user, err := j.login(ctx, phase)
	if err != nil {
		return err
	}
	in := h.Settings.Install
	j.Log = nil
	return conn.WithSSH(ctx, otherPort, func(dir string) (err error) {
		argv := in.Command
		if in.With != "" {
			if argv, dir, err = j.prepareAnywhere(dir, phase, user); err != nil {
				return err
			}
		}
		return j.execute(ctx, slices.Concat(argv, in.Args), "PATH="+dir+":"+os.Getenv("PATH"),
			"TF_HOSTS_INSTALL_PHASE="+phase, "TF_HOSTS_NODE="+h.Name, "TF_HOSTS_SYSTEM="+j.Source, "TF_HOSTS_DISKO="+j.Config.Disko,
			"nixos_conf="+h.Node.NixosConf, "username="+user, "host="+h.Node.Host, "key_file="+h.Node.KeyFile, "host_key="+conn.HostKey(), "ssh_opts="+h.Node.SSHOpts)
	})
}

// execute runs a program on this machine, and adds its output to the log.
func (j *Job) execute(ctx context.Context, argv []string, env ...string) error {
	output := lines.New(func(line []byte) error {
		for _, text := range tfhosts.LastLines(tfhosts.Printable(strings.ReplaceAll(string(line), "\r", "")), 1) { // it may be from the host
			j.Log = append(j.Log[max(0, len(j.Log)-19):], text)
			j.Host.Notice("install.log", text)
		}
		return nil
	})
	theirs, ours, err := os.Pipe()
	if err != nil {
		return err
	}
	defer theirs.Close()
	defer ours.Close()
	cmd := exec.CommandContext(ctx, "/bin/sh", append([]string{"-c", leash, "sh"}, argv...)...)
	cmd.Dir = j.Dir
	cmd.Stdout = output
	cmd.Stderr = output
	cmd.ExtraFiles = []*os.File{theirs}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = ours.Close
	cmd.WaitDelay = 2 * time.Second
	cmd.Env = append(cmd.Environ(), env...)
	if err = j.Host.Conn().RunAttended(ctx, cmd); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return errors.Join(fmt.Errorf("running %q: %w", argv[0], err), output.Flush())
	}
	return output.Flush()
}
